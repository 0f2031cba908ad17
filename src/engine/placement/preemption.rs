//! Says which migrations must yield to a repair. The coordinator cancels them (`coordinator/dispatch.rs`).

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Intent, MigrationKind, Phase};

use super::build::{Built, Source};
use super::problem::Why;
use super::solve::solve;
use crate::engine::leader_view::{LeaderView, Need};
use crate::engine::metadata::{Metadata, MigrationRow};

/// Returns whether a plan of the coordinator has made the transfer to restore a rule.
pub(crate) fn is_repair(row: &MigrationRow) -> bool {
    matches!(row.kind, MigrationKind::Move | MigrationKind::Add)
        && !row.by_operator
        && Why::of_balancing(&row.reason).is_none()
}

/// Returns whether a transfer with this reason only balances. One that relieves a node at its watermark does more.
pub(crate) fn only_balances(reason: &str) -> bool {
    Why::of_balancing(reason).is_some_and(|why| !matches!(why, Why::ShedMemory | Why::ShedDisk))
}

/// Returns whether the migration is a transfer that only balances, and has not reached `admitting`. From that phase on it ends
/// within moments, and a cancellation would waste the whole transfer.
pub(crate) fn may_yield(metadata: &Metadata, leader_view: &LeaderView, row: &MigrationRow) -> bool {
    row.kind == MigrationKind::Move
        && matches!(row.phase, Phase::Queued | Phase::Preparing | Phase::Copying)
        && only_balances(&row.reason)
        // Once its source has to give up the copy, the same transfer is a repair.
        && row.from.as_ref().is_some_and(|from| !may_lose_copy(metadata, leader_view, from, row.shard))
}

/// Returns whether a repair may have to take the shard's copy off `node`, now or after a grace period.
fn may_lose_copy(metadata: &Metadata, leader_view: &LeaderView, node: &NodeId, shard: ShardId) -> bool {
    let is_unwanted = metadata.node(node).is_none_or(|row| {
        row.is_leaving() || metadata.exclusion(metadata.collection_of(shard), row).is_some()
    });
    is_unwanted || leader_view.conditions(metadata).refuses(node, shard, Need::HoldRows)
}

/// Returns whether a repair of the migration's own shard could start without it. A shard has one migration at a time.
pub(crate) fn blocks_repair(
    metadata: &Metadata,
    leader_view: &LeaderView,
    row: &MigrationRow,
    log_ms: u64,
) -> bool {
    let Some(shard) = metadata.shard(row.shard) else { return false };
    let is_sound = |node: &&NodeId| {
        metadata.node(node).is_some_and(|row| row.intent == Intent::Schedulable)
            && !may_lose_copy(metadata, leader_view, node, shard.id)
    };
    // Most shards need no repair, and a plan for one takes time in proportion to the nodes.
    if shard.full_copies().filter(is_sound).count() >= metadata.replication_factor_of(shard.id) {
        return false;
    }
    let mut without = shard.clone();
    without.migration = None;
    without.learners.retain(|node| Some(node) != row.to.as_ref());
    let source = Source { metadata, leader_view, policy: metadata.policy(), log_ms, assume_draining: None };
    let steps = solve(&Built::of_one(source, &without, None).problem, None).steps;
    steps.iter().any(|step| step.why != Why::Surplus)
}
