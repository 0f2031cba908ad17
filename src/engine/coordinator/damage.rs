//! Decides what to commit of the heartbeats' reports about stored data: new damage, repairs, and the
//! end of a verification. No lease waits for such a commit.
//!
//! Invariant: a verification ends only after the damage in the reports that complete it is committed.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{CopyIntegrity, IntegrityReport, NodeFiles};

use super::storage_reports::{DamagedFiles, StorageReports};
use crate::engine::leader_view::{LeaderView, Now};
use crate::engine::metadata::Metadata;
use crate::engine::metadata::integrity::{DamageCounts, DamageRecord, IntegrityChange};
use crate::engine::node_report::NodeReport;
use crate::engine::text::row_ids;

/// How long a verification waits for a node to replace a damaged file. The node does that in the background, after its
/// scrub, and needs seconds for a large copy.
const REPLACEMENT_WAIT_MS: u64 = 10_000;

/// The damage that data nodes have reported, and that is not committed yet.
#[derive(Debug, Default)]
pub(super) struct PendingDamage {
    /// The latest uncommitted record of each copy. The shard is `None` for a node's own files.
    unrecorded: BTreeMap<(NodeId, Incarnation), BTreeMap<Option<ShardId>, DamageRecord>>,
}

impl PendingDamage {
    /// Records what is new in `report`. Both reports are of one incarnation, since counters restart with the process.
    pub(super) fn observe(
        &mut self,
        state: &Metadata,
        (node, incarnation): (&NodeId, Incarnation),
        previous: &NodeReport,
        report: &NodeReport,
    ) {
        let Some(report) = &report.details.storage else { return };
        let (known_copies, known_files) = previous
            .details
            .storage
            .as_deref()
            .map_or((&[][..], None), |previous| (previous.copies(), previous.node_files()));
        let copies = report.copies().iter().filter(|copy| !known_copies.contains(copy)).map(record_of_copy);
        let files = report.node_files().filter(|files| known_files != Some(files)).map(record_of_files);
        for record in copies.chain(files) {
            self.unrecorded.entry((node.clone(), incarnation)).or_default().insert(record.shard, record);
        }
        // Bounds the map while nodes come and go, and while the command version allows no records.
        if self.unrecorded.len() > state.num_nodes() {
            self.unrecorded
                .retain(|(node, run), _| state.node(node).is_some_and(|row| row.incarnation <= *run));
        }
    }

    /// Returns the commands that are due. They must be proposed in order, and none after one that failed or was left out.
    pub(super) fn due(
        &self,
        state: &Metadata,
        view: &LeaderView,
        round: usize,
        now: Now,
    ) -> impl Iterator<Item = IntegrityChange> {
        let records = self.unrecorded.iter().flat_map(|((node, incarnation), records)| {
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
        records.chain(in_turn.into_iter().filter_map(move |row| {
            let reports = StorageReports::new(state, view);
            let (result, waiting_for) = reports.progress(state, row);
            let mut files = reports.damaged_files().filter(|files| files.are_covered_by(state, row));
            let is_done =
                waiting_for.is_empty() && !files.any(|files| self.is_awaited(state, &reports, files, now));
            is_done.then_some(IntegrityChange::Finish { id: row.id, result })
        }))
    }

    /// Returns whether the files were found only just now, and their node has the space to replace them.
    fn is_awaited(
        &self,
        state: &Metadata,
        reports: &StorageReports,
        files: DamagedFiles<'_>,
        now: Now,
    ) -> bool {
        let DamagedFiles { node, shard, .. } = files;
        let is_blocked = reports.0.get(node).is_some_and(|report| report.blocked_compaction.is_some());
        let is_unrecorded =
            self.unrecorded.iter().any(|((of, _), records)| of == node && records.contains_key(&shard));
        let recorded = state.recorded_damage().iter().find(|row| row.node == *node && row.shard == shard);
        let is_recent = recorded.is_some_and(|row| now.wall_ms.abs_diff(row.at_ms) < REPLACEMENT_WAIT_MS);
        !is_blocked && (is_unrecorded || is_recent)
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
