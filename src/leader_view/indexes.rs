//! Decides whether a planned migration waits for its target's index, so that no search fails after the handover.
//!
//! The leader keeps a `promote` queued. For a `move`, the target itself withholds its report that it has copied everything. Both
//! are aborted by `phase_timeout_ms`, and the index's progress counts as that of the migration. Repairs never wait.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{FullHeartbeat, MigrationKind, Phase};

use super::{Fitness, LeaderView};
use crate::metadata::{Metadata, MigrationRow};

impl LeaderView {
    /// Records the index backlogs in a heartbeat that arrived at `boot_ms`.
    pub(crate) fn observe_indexes(
        &mut self,
        metadata: &Metadata,
        node: &NodeId,
        beat: &FullHeartbeat,
        boot_ms: u64,
    ) {
        for shard in self.liveness.observe_indexes(node, beat, metadata.shard_id_bound()) {
            let migration = metadata.shard(shard).and_then(|row| metadata.migration(row.migration?));
            let waiting = migration.filter(|row| target_that_may_index(row) == Some(node));
            if let Some(progress) = waiting.and_then(|row| self.progress.get_mut(&row.id)) {
                progress.changed_boot_ms = progress.changed_boot_ms.max(boot_ms);
            }
        }
    }

    /// Describes the index that the migration waits for, if any.
    pub(crate) fn awaited_index(&self, metadata: &Metadata, row: &MigrationRow) -> Option<String> {
        let (to, shard) =
            (target_that_may_index(row).filter(|to| self.liveness.needs_indexes(to))?, row.shard);
        let is_promotion = row.kind == MigrationKind::Promote;
        let is_unfit = |from: &NodeId| self.fitness(from, shard) == Fitness::Unfit;
        let replaces_primary =
            is_promotion && row.from.as_ref().is_some_and(is_unfit) && self.works(to, shard);
        if replaces_primary || replaces_lost_copy(metadata, row) {
            return None;
        }
        let state = match self.liveness.index_backlog(to, shard) {
            Some(1) => "it lacks 1 row".to_owned(),
            Some(rows) => format!("it lacks {rows} rows"),
            // The copy was added after the last heartbeat, which therefore says nothing about its index.
            None if is_promotion && self.held(to, shard).is_none_or(|held| held.filling) => {
                "it is not reported yet".to_owned()
            }
            None => return None,
        };
        let fault = self.fault(to, shard).map(|fault| format!(", and {to} {}", fault.sentence()));
        Some(format!("the index of shard {shard} on {to} is not ready: {state}{}", fault.unwrap_or_default()))
    }
}

/// Returns the shards in a heartbeat's index backlogs whose move is a repair. An assignment doesn't say which copy a move replaces.
pub(crate) fn repairing(metadata: &Metadata, beat: &FullHeartbeat) -> Vec<ShardId> {
    let shards = beat.index_backlogs.iter().flatten().filter_map(|backlog| metadata.shard(backlog.shard));
    let moves = shards.filter_map(|shard| metadata.migration(shard.migration?));
    moves.filter(|row| replaces_lost_copy(metadata, row)).map(|row| row.shard).collect()
}

fn replaces_lost_copy(metadata: &Metadata, row: &MigrationRow) -> bool {
    let counts = |from: &NodeId| {
        metadata.is_alive(from) && metadata.shard(row.shard).is_some_and(|shard| shard.in_sync.contains(from))
    };
    row.kind == MigrationKind::Move && !row.from.as_ref().is_some_and(counts)
}

/// Returns the target, if the migration is in the phase in which it would wait for an index.
fn target_that_may_index(row: &MigrationRow) -> Option<&NodeId> {
    let may_wait = matches!(
        (row.kind, row.phase),
        (MigrationKind::Move, Phase::Copying) | (MigrationKind::Promote, Phase::Queued)
    );
    row.to.as_ref().filter(|_| may_wait)
}
