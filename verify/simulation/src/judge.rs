//! Runs every checker on a run's history.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_check::key_set::KeySet;
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Revision, ShardId};

use crate::data::conditions;
use crate::data::record::{Record, Recorded, WriteOutcome, wrong_reads_of_own_keys};
use crate::record::History;
use ruvector_cluster_check::history::{DataAct, DataOp, DataRead, DataWriteOutcome, Span, WatchRecord};
use ruvector_cluster_check::wgl::Bounds;
use ruvector_cluster_check::{Violation, consensus, data, linearizable, watch, wgl};

/// Returns all violations. Data operations on `lost` keys are skipped, since their shards lost their last in-sync copy.
#[must_use]
pub fn judge(
    history: &History,
    records: &[Record],
    watches: &[WatchRecord],
    lost: &BTreeSet<KeySet>,
    cuts: &BTreeMap<ShardId, Cuts>,
    watchable: &[Revision],
) -> Vec<Violation> {
    let mut found = history.violations.clone();
    found.extend(consensus::check(&history.nodes));
    found.extend(linearizable::check(&history.metadata));
    found.extend(linearizable::check_read_back(&history.metadata));
    found.extend(wgl::check_metadata(&history.metadata, Bounds::default()));
    let checked: Vec<Record> =
        records.iter().filter(|record| !lost.iter().any(|keys| record.key.is_in(*keys))).cloned().collect();
    // Own keys are checked separately, because they can be deleted.
    let ops: Vec<DataOp> =
        checked.iter().filter(|record| record.key.owner.is_none()).filter_map(data_op).collect();
    found.extend(data::check_with_cuts(&ops, cuts));
    found.extend(data::check_read_back(&ops));
    found.extend(wgl::check_data(&ops, Bounds::default()));
    found.extend(conditions::check(&checked));
    let own = wrong_reads_of_own_keys(&checked).into_iter();
    found.extend(own.map(|detail| Violation { rule: "own keys hold what their owner wrote", detail }));
    let generation = watches.iter().map(|record| record.generation).max().unwrap_or(0);
    found.extend(watch::check(
        watches,
        generation,
        &watch::expected_changes(watches, watchable.iter().copied()),
    ));
    found
}

/// Returns the violations by stale reads. Their rule also holds for own keys, and for shards that lost their last in-sync copy.
#[must_use]
pub fn judge_stale_reads(records: &[Record], stale_reads: &[Record]) -> Vec<Violation> {
    let ops = |records: &[Record]| records.iter().filter_map(data_op).collect::<Vec<_>>();
    data::check_stale_reads(&ops(records), &ops(stale_reads))
}

/// Converts a record for the checkers. Returns `None` for a delete.
fn data_op(record: &Record) -> Option<DataOp> {
    let act = match &record.act {
        Recorded::Write { value, outcome } => DataAct::Write {
            value: value.clone()?,
            outcome: match outcome {
                WriteOutcome::Acknowledged { by, position } => {
                    DataWriteOutcome::Acknowledged { by: by.clone(), position: *position }
                }
                WriteOutcome::Unknown => DataWriteOutcome::Unknown,
                WriteOutcome::NotDone | WriteOutcome::ConditionFailed => DataWriteOutcome::NotDone,
            },
        },
        Recorded::Read(found) => DataAct::Read(found.as_ref().map(|found| DataRead {
            by: found.by.clone(),
            epoch: found.epoch,
            value: found.value.clone(),
            position: found.position,
        })),
    };
    Some(DataOp {
        process: record.client,
        span: Span::new(record.call, record.returned),
        shard: record.key.shard,
        key: record.key.key.to_string(),
        writer: record.writer,
        act,
    })
}
