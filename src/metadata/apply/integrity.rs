//! Applies the commands that record damaged data, and that start and end verifications.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, ShardId};

use super::tx::{About, Tx};
use super::{MAX_BATCH, bounded, reject};
use crate::metadata::integrity::{
    DamageCounts, DamageRecord, DamageRow, IntegrityChange, IntegrityRow, UnresolvedRows, VerificationResult,
    VerificationRow,
};
use crate::metadata::{Rejection, RejectionCode, RowKey};

/// The number of requests to verify that a data node accepts at once.
const MAX_RUNNING: usize = 16;

/// The numbers of retained verifications and damaged copies. They keep the row at tens of KiB.
const MAX_VERIFICATIONS: usize = 32;
const MAX_DAMAGED_COPIES: usize = 128;

impl Tx<'_> {
    pub(super) fn change_integrity(&mut self, change: &IntegrityChange) -> Result<(), Rejection> {
        match change {
            IntegrityChange::Verify { shard } => self.start_verification(*shard)?,
            IntegrityChange::Finish { id, result } => self.finish_verification(*id, result),
            IntegrityChange::Record { node, incarnation, copies } => {
                bounded(copies.len(), MAX_BATCH, "copies")?;
                self.node_at_incarnation(node, *incarnation)?;
                copies.iter().for_each(|record| self.record_damage(node, *incarnation, record));
            }
        }
        Ok(())
    }

    /// Returns the row, and marks it as changed.
    fn integrity_mut(&mut self) -> &mut IntegrityRow {
        self.secured.insert(RowKey::Policy);
        Arc::make_mut(Arc::make_mut(&mut self.state.policy).integrity.get_or_insert_default())
    }

    fn start_verification(&mut self, shard: Option<ShardId>) -> Result<(), Rejection> {
        self.require_serving()?;
        shard.map(|id| self.shard(id)).transpose()?;
        if self.state.running_verifications().count() >= MAX_RUNNING {
            let detail = format!("{MAX_RUNNING} verifications are running, which is the limit");
            return Err(reject(RejectionCode::Conflict, detail));
        }
        let (id, created_ms) = (self.revision, self.now_ms());
        let all = &mut self.integrity_mut().verifications;
        if all.len() >= MAX_VERIFICATIONS
            && let Some(oldest) = all.iter().position(|row| row.result.is_some())
        {
            all.remove(oldest);
        }
        all.push(VerificationRow { id, shard, created_ms, counts: DamageCounts::default(), result: None });
        self.event("verification_started", About { shard, ..About::default() }, format!("verification {id}"));
        Ok(())
    }

    fn finish_verification(&mut self, id: Revision, result: &VerificationResult) {
        let is_running = |row: &VerificationRow| row.id == id && row.result.is_none();
        let Some(at) = self.state.verifications().iter().position(is_running) else { return };
        let row = &mut self.integrity_mut().verifications[at];
        row.result = Some(result.clone());
        let (shard, UnresolvedRows { damaged, lost, differing }) = (row.shard, result.unresolved);
        let detail = format!(
            "verification {id}; copies verified: {} of {}; rows: {} repaired, {damaged} still damaged, \
             {lost} lost, {differing} differing",
            result.verified_copies, result.copies, row.counts.repaired_rows
        );
        self.event("verification_done", About { shard, ..About::default() }, detail);
    }

    /// Does nothing if the numbers are known, since each new leader proposes them again.
    fn record_damage(&mut self, node: &NodeId, incarnation: Incarnation, record: &DamageRecord) {
        let DamageRecord { shard, lost_rows, differing_rows, .. } = *record;
        let is_same_copy = |row: &DamageRow| row.node == *node && row.shard == shard;
        let known = self.state.recorded_damage().iter().find(|row| is_same_copy(row));
        // A node's counters restart with its process, but its lost rows stay lost.
        let counted =
            known.filter(|row| row.incarnation == incarnation).map(|row| row.counts).unwrap_or_default();
        let (were_lost, differed) = known.map_or((0, 0), |row| (row.lost_rows, row.differing_rows));
        let new = record.counts.combine(counted, u64::saturating_sub);
        if new == DamageCounts::default() && (were_lost, differed) == (lost_rows, differing_rows) {
            return;
        }
        let about = || About { node: Some(node), shard, migration: None };
        if new.found_rows > 0 || new.found_files > 0 {
            let detail = format!("rows: {}, files: {}; {}", new.found_rows, new.found_files, record.detail);
            self.event("damage_found", about(), detail);
        }
        if new.repaired_rows > 0 || new.repaired_files > 0 {
            self.event(
                "damage_repaired",
                about(),
                format!("rows: {}, files: {}", new.repaired_rows, new.repaired_files),
            );
        }
        if lost_rows > were_lost {
            self.event("rows_lost", about(), format!("rows: {lost_rows}; ids: {}", record.lost_ids));
        }
        if differing_rows > differed {
            self.event(
                "rows_differ",
                about(),
                format!("rows: {differing_rows}; ids: {}", record.differing_ids),
            );
        }
        // Every change of the row needs an event, or the revision would rise without a visible change.
        if lost_rows < were_lost || differing_rows < differed {
            let detail = format!("rows left: {lost_rows} lost, {differing_rows} differing");
            self.event("rows_resolved", about(), detail);
        }
        let (counts, at_ms) = (record.counts.combine(counted, u64::max), self.now_ms());
        let IntegrityRow { verifications, damage, total } = self.integrity_mut();
        let covers = |row: &VerificationRow| shard.is_none_or(|shard| row.covers(shard));
        let running = verifications.iter_mut().filter(|row| row.result.is_none() && covers(row));
        for sum in running.map(|row| &mut row.counts).chain([total]) {
            *sum = sum.combine(new, u64::saturating_add);
        }
        damage.retain(|row| !is_same_copy(row));
        damage.push(DamageRow {
            node: node.clone(),
            shard,
            incarnation,
            counts,
            lost_rows,
            differing_rows,
            at_ms,
        });
        damage.drain(..damage.len().saturating_sub(MAX_DAMAGED_COPIES));
    }
}
