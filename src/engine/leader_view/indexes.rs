//! Decides whether a planned migration waits for its target's index, so that no search fails or slows down after the handover.
//!
//! The leader keeps a `promote` queued. For a `move`, the target itself withholds its report that it has copied everything. Both
//! are aborted by `phase_timeout_ms`, and the index's progress counts as that of the migration. Repairs never wait.
//!
//! A target that can scan is only slow without its index. Waiting for that must not keep a drain from finishing under heavy
//! writes. So such a migration goes ahead if the primary is about as cold, or after half of that timeout without progress.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{HeartbeatRequest, MigrationKind, Phase};

use super::{Cause, LeaderView, Need};
use crate::engine::metadata::{Metadata, MigrationRow, ShardRow};
use crate::engine::node_report::NodeReport;
use crate::engine::text;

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
        let backlog = self.report(to).indexes.as_ref().and_then(|backlogs| backlogs.get(shard));
        if let Some(received) = backlog.and_then(|backlog| backlog.received_bytes) {
            let total = self.index_bytes(metadata.shard(shard)?).max(received);
            let (received, total) = (text::bytes(received), text::bytes(total));
            return Some(format!("{to} is fetching the index of shard {shard}: {received} of {total}"));
        }
        let state = match backlog.map(|backlog| backlog.rows) {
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
        let fault = self.conditions(metadata).obstacle(to, shard, Need::Serve);
        let fault = fault.map(|fault| format!(", and {to} {}", fault.sentence()));
        Some(format!("the index of shard {shard} on {to} is not ready: {state}{}", fault.unwrap_or_default()))
    }

    /// Returns the shards in a heartbeat's index backlogs whose move must not wait. The target can't tell: its assignment doesn't
    /// say which copy a move replaces.
    pub(crate) fn urgent_moves(&self, metadata: &Metadata, beat: &HeartbeatRequest) -> Vec<ShardId> {
        let shards = beat.index_backlogs.iter().flatten().filter_map(|backlog| metadata.shard(backlog.shard));
        let migrations = shards.filter_map(|shard| metadata.migration(shard.migration?));
        migrations
            .filter(|row| row.kind == MigrationKind::Move && self.is_urgent(metadata, row))
            .map(|row| row.shard)
            .collect()
    }

    /// Returns the size of the index that a new copy of the shard fetches.
    pub(crate) fn index_bytes(&self, shard: &ShardRow) -> u64 {
        let sizes = shard.full_copies().filter_map(|node| self.report(node).index_bytes.get(shard.id));
        sizes.max().unwrap_or(0)
    }

    /// Returns whether the target can scan, and a longer wait for its index would gain little.
    fn may_stay_cold(&self, metadata: &Metadata, row: &MigrationRow, shard: &ShardRow) -> bool {
        let backlog = |node: &Option<NodeId>| self.report(node.as_ref()?).indexes.as_ref()?.get(shard.id);
        let Some(target) = backlog(&row.to).filter(|target| target.received_bytes.is_none()) else {
            return false;
        };
        let Some(reported_ms) = target.scans_at_ms else { return false };
        let idle_ms = self.progress.get(&row.id).map_or(0, |progress| progress.idle_ms(reported_ms));
        backlog(&shard.primary).is_some_and(|primary| primary.rows >= target.rows / 2)
            || idle_ms >= metadata.policy().phase_timeout_ms / 2
    }

    /// Returns whether the migration is a repair, or waiting would protect no search.
    fn is_urgent(&self, metadata: &Metadata, row: &MigrationRow) -> bool {
        let (Some(shard), Some(from), Some(to)) = (metadata.shard(row.shard), &row.from, &row.to) else {
            return true;
        };
        if self.may_stay_cold(metadata, row, shard) {
            return true;
        }
        let conditions = self.conditions(metadata);
        if row.kind == MigrationKind::Promote {
            return conditions.refuses(from, shard.id, Need::KeepPrimary)
                && conditions.allows(to, shard.id, Need::Promote);
        }
        // A row that breaks every index would otherwise block a drain.
        let fault =
            shard.primary.as_ref().and_then(|node| conditions.confirmed(node, shard.id, Cause::Index));
        fault.is_some() || !metadata.is_alive(from) || !shard.in_sync.contains(from)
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
