//! Decides whether a planned migration waits for its target's index, so that no search fails after the handover.
//!
//! The leader keeps a `promote` queued. For a `move`, the target itself withholds its report that it has copied everything. Both
//! are aborted by `phase_timeout_ms`, and the index's progress counts as that of the migration. Repairs never wait.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{CopyFault, FullHeartbeat, MigrationKind, Phase};

use super::{Fault, Fitness, LeaderView};
use crate::metadata::{Metadata, MigrationRow};
use crate::node_report::NodeReport;

impl LeaderView {
    /// Counts the progress of the node's indexes between two reports as that of the migrations that wait for them.
    pub(crate) fn observe_indexes(
        &mut self,
        metadata: &Metadata,
        node: &NodeId,
        (previous, report): (&NodeReport, &NodeReport),
        boot_ms: u64,
    ) {
        let (Some(previous), Some(backlogs)) = (&previous.indexes, &report.indexes) else { return };
        for shard in backlogs.progressed_since(previous) {
            let migration = metadata.shard(shard).and_then(|row| metadata.migration(row.migration?));
            let waiting = migration.filter(|row| target_that_may_index(row) == Some(node));
            if let Some(progress) = waiting.and_then(|row| self.progress.get_mut(&row.id)) {
                progress.changed_boot_ms = progress.changed_boot_ms.max(boot_ms);
            }
        }
    }

    /// Describes the index that the migration waits for, if any.
    pub(crate) fn awaited_index(&self, metadata: &Metadata, row: &MigrationRow) -> Option<String> {
        let (to, shard) = (target_that_may_index(row).filter(|_| !self.is_urgent(metadata, row))?, row.shard);
        let is_promotion = row.kind == MigrationKind::Promote;
        let state = match self.report(to).index_backlog(shard) {
            Some(1) => "it lacks 1 row".to_owned(),
            Some(rows) => format!("it lacks {rows} rows"),
            // A new leader doesn't know yet which nodes have indexes.
            None if is_promotion && !self.nodes.contains_key(to) => {
                return Some(format!("{to} has yet to send this leader a heartbeat"));
            }
            // The copy was added after the last heartbeat, which therefore says nothing about its index.
            None if is_promotion
                && self.report(to).indexes.is_some()
                && self.held(to, shard).is_none_or(|held| held.filling) =>
            {
                "it is not reported yet".to_owned()
            }
            None => return None,
        };
        let fault = self.fault(to, shard).map(|fault| format!(", and {to} {}", fault.sentence()));
        Some(format!("the index of shard {shard} on {to} is not ready: {state}{}", fault.unwrap_or_default()))
    }

    /// Returns the shards in a heartbeat's index backlogs whose move must not wait. The target can't tell: its assignment doesn't
    /// say which copy a move replaces.
    pub(crate) fn urgent_moves(&self, metadata: &Metadata, beat: &FullHeartbeat) -> Vec<ShardId> {
        let shards = beat.index_backlogs.iter().flatten().filter_map(|backlog| metadata.shard(backlog.shard));
        let migrations = shards.filter_map(|shard| metadata.migration(shard.migration?));
        migrations
            .filter(|row| row.kind == MigrationKind::Move && self.is_urgent(metadata, row))
            .map(|row| row.shard)
            .collect()
    }

    /// Returns whether the migration is a repair, or waiting would protect no search.
    fn is_urgent(&self, metadata: &Metadata, row: &MigrationRow) -> bool {
        let (Some(shard), Some(from), Some(to)) = (metadata.shard(row.shard), &row.from, &row.to) else {
            return true;
        };
        if row.kind == MigrationKind::Promote {
            return self.fitness(from, shard.id) == Fitness::Unfit && self.works(to, shard.id);
        }
        // A row that breaks every index would otherwise block a drain.
        let fault = shard.primary.as_ref().and_then(|primary| self.fault(primary, shard.id));
        let fails_already = matches!(fault, Some(Fault::Failing(copy)) if copy.cause == CopyFault::Index && copy.is_certain());
        fails_already || !metadata.is_alive(from) || !shard.in_sync.contains(from)
    }
}

/// Returns the target, if the migration is in the phase in which it would wait for an index.
fn target_that_may_index(row: &MigrationRow) -> Option<&NodeId> {
    let may_wait = matches!(
        (row.kind, row.phase),
        (MigrationKind::Move, Phase::Copying) | (MigrationKind::Promote, Phase::Queued)
    );
    row.to.as_ref().filter(|_| may_wait)
}
