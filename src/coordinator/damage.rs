//! Collects the heartbeats' reports about stored data, and decides what to commit: new damage, repairs, and the
//! end of a verification. No lease waits for such a commit.
//!
//! Invariant: a verification ends only after the damage in the reports that complete it is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{CopyIntegrity, IntegrityReport, NodeFiles};

use super::storage_reports::{StorageReport, StorageReports};
use crate::metadata::Metadata;
use crate::metadata::integrity::{DamageCounts, DamageRecord, IntegrityChange, KNOWS_INTEGRITY};
use crate::text::row_ids;

/// The last report of each data node, and what is new in it.
#[derive(Debug, Default)]
pub(super) struct DamageReports {
    reports: BTreeMap<NodeId, Arc<StorageReport>>,
    /// The latest uncommitted record of each copy. The shard is `None` for a node's own files.
    unrecorded: BTreeMap<(NodeId, Incarnation), BTreeMap<Option<ShardId>, DamageRecord>>,
}

impl DamageReports {
    /// Stores the report of an accepted heartbeat.
    pub(super) fn observe(&mut self, state: &Metadata, node: &NodeId, report: StorageReport) {
        let report = Arc::new(report.bounded(state));
        let previous = self.reports.insert(node.clone(), report.clone());
        // A node's counters restart with its process.
        let previous = previous.filter(|previous| previous.incarnation == report.incarnation);
        let (known_copies, known_files) = previous
            .as_deref()
            .map_or((&[][..], None), |previous| (previous.copies(), previous.node_files()));
        let copies = report.copies().iter().filter(|copy| !known_copies.contains(copy)).map(record_of_copy);
        let files = report.node_files().filter(|files| known_files != Some(files)).map(record_of_files);
        for record in copies.chain(files) {
            self.unrecorded
                .entry((node.clone(), report.incarnation))
                .or_default()
                .insert(record.shard, record);
        }
        // Bounds both maps while nodes come and go, and while the command version allows no records.
        if self.reports.len().max(self.unrecorded.len()) > state.num_nodes() {
            self.reports.retain(|node, _| state.node(node).is_some());
            self.unrecorded
                .retain(|(node, run), _| state.node(node).is_some_and(|row| row.incarnation <= *run));
        }
    }

    /// Returns the reports of the nodes that are alive, and have not restarted since.
    pub(super) fn current(&self, state: &Metadata) -> StorageReports {
        let current = self.reports.iter().filter(|(node, report)| {
            state.node(node).is_some_and(|row| !row.is_down() && row.incarnation <= report.incarnation)
        });
        StorageReports(current.map(|(node, report)| (node.clone(), report.clone())).collect())
    }

    /// Returns the commands that are due. They must be proposed in order, and none after one that failed or was left out.
    pub(super) fn due(&self, state: &Metadata, round: usize) -> impl Iterator<Item = IntegrityChange> {
        let unrecorded = self.unrecorded.iter().filter(|_| state.command_version() >= KNOWS_INTEGRITY);
        let records = unrecorded.flat_map(|((node, incarnation), records)| {
            let records: Vec<DamageRecord> = records.values().cloned().collect();
            let record = |copies: &[DamageRecord]| IntegrityChange::Record {
                node: node.clone(),
                incarnation: *incarnation,
                copies: copies.to_vec(),
            };
            records.chunks(IntegrityReport::MAX_COPIES).map(record).collect::<Vec<_>>()
        });
        // Checking a verification visits every node, so they take turns.
        let running = state.running_verifications().count();
        let in_turn = round.checked_rem(running).and_then(|turn| state.running_verifications().nth(turn));
        records.chain(in_turn.into_iter().filter_map(|row| {
            let (result, waiting_for) = self.current(state).progress(state, row);
            waiting_for.is_empty().then_some(IntegrityChange::Finish { id: row.id, result })
        }))
    }

    /// Forgets the records that were applied, unless a heartbeat has replaced them since.
    pub(super) fn observe_recorded(&mut self, node: &NodeId, run: Incarnation, applied: &[DamageRecord]) {
        let key = (node.clone(), run);
        let Some(records) = self.unrecorded.get_mut(&key) else { return };
        records.retain(|_, record| !applied.contains(record));
        if records.is_empty() {
            self.unrecorded.remove(&key);
        }
    }
}

fn record_of_copy(copy: &CopyIntegrity) -> DamageRecord {
    let CopyIntegrity { found_rows, repaired_rows, found_files, repaired_files, .. } = *copy;
    // An event retains no more than this.
    let short = |text: String| text[..text.floor_char_boundary(CopyIntegrity::MAX_TEXT_BYTES)].to_owned();
    DamageRecord {
        shard: Some(copy.shard),
        counts: DamageCounts { found_rows, repaired_rows, found_files, repaired_files },
        lost_rows: copy.lost_rows,
        differing_rows: copy.differing_rows,
        detail: copy.detail.clone(),
        lost_ids: short(row_ids(copy.lost_rows, &copy.lost_ids)),
        differing_ids: short(row_ids(copy.differing_rows, &copy.differing_ids)),
    }
}

fn record_of_files(files: &NodeFiles) -> DamageRecord {
    let NodeFiles { found_files, repaired_files, .. } = *files;
    let counts = DamageCounts { found_files, repaired_files, ..DamageCounts::default() };
    DamageRecord { counts, detail: files.detail.clone(), ..DamageRecord::default() }
}
