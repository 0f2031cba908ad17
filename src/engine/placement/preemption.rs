//! Says which migrations must yield to a repair. The coordinator cancels them (`coordinator/dispatch.rs`).

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Intent, MigrationKind, Phase};

use super::build::{Built, Source};
use super::problem::Why;
use super::solve::solve;
use crate::engine::leader_view::{LeaderView, Need};
use crate::engine::metadata::{Metadata, MigrationRow};

/// Returns whether a plan of the coordinator has made the migration to restore a rule.
pub(crate) fn is_repair(row: &MigrationRow) -> bool {
    !row.by_operator && Why::of_balancing(row).is_none()
}

/// Returns whether the migration is a transfer that only balances, and has not reached `admitting`. From that phase on it ends within
/// moments, and a cancellation would waste the whole transfer.
pub(crate) fn may_yield(metadata: &Metadata, row: &MigrationRow) -> bool {
    // Once its source has to give up the copy, the same transfer is a repair.
    let source = row.from.as_ref().and_then(|node| metadata.node(node));
    row.kind == MigrationKind::Move
        && matches!(row.phase, Phase::Queued | Phase::Preparing | Phase::Copying)
        && Why::of_balancing(row).is_some()
        && source.is_some_and(|node| !node.is_down() && !node.is_leaving())
}

/// Returns whether a repair of the migration's own shard could start without it. A shard has one migration at a time.
pub(crate) fn blocks_repair(
    metadata: &Metadata,
    leader_view: &LeaderView,
    row: &MigrationRow,
    now_ms: u64,
) -> bool {
    let Some(mut shard) = metadata.shard(row.shard).cloned() else { return false };
    let is_sound = |node: &NodeId| {
        let is_kept = metadata.node(node).is_some_and(|node| {
            node.intent == Intent::Schedulable
                && metadata.exclusion(metadata.collection_of(row.shard), node).is_none()
        });
        is_kept && leader_view.conditions(metadata).allows(node, row.shard, Need::HoldRows)
    };
    // Most shards need no repair, and a plan for one takes time in proportion to the nodes.
    if shard.full_copies().filter(|node| is_sound(node)).count() >= metadata.replication_factor_of(row.shard)
    {
        return false;
    }
    shard.migration = None;
    shard.learners.retain(|node| Some(node) != row.to.as_ref());
    let source = Source { metadata, leader_view, policy: metadata.policy(), now_ms, assume_draining: None };
    let steps = solve(&Built::of_one(source, &shard, None).problem, None).steps;
    steps.iter().any(|step| step.why != Why::Surplus)
}
