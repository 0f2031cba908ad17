//! Decides which complete copy replaces the last in-sync copy of a shard (`metadata/min_in_sync.rs`).
//!
//! A complete copy has every acknowledged write, unless its disk was rolled back. It may lack an unacknowledged write that clients
//! have read from the primary. The leader can't tell these two apart. So a copy that is behind the primary's seal takes over only
//! once the primary's copy is known to be lost, since waiting would then save nothing.

use std::collections::BTreeMap;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{NodeId, Position};
use ruvector_cluster_protocol::wire::ShardStatus;

use super::verdicts::best_primary;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::versions::KNOWS_SHARD_MINIMUMS;
use crate::engine::metadata::{Change, Metadata, ShardRow};
use crate::engine::migration::Answering;

/// Returns up to `limit` failovers to complete copies. `primaries` counts this decision's promotions.
pub(super) fn failovers(
    answering: &Answering<'_>,
    leader_view: &LeaderView,
    primaries: &mut BTreeMap<NodeId, u64>,
    limit: usize,
) -> Vec<Change> {
    let metadata = answering.metadata;
    if metadata.command_version() < KNOWS_SHARD_MINIMUMS {
        return Vec::new();
    }
    // These statuses follow the committed verdicts. Until its verdict is committed, a primary can still raise its seal.
    let unavailable = metadata.shard_statuses().filter(|(_, status)| *status == ShardStatus::Unavailable);
    let count = usize::try_from(metadata.shard_counts().unavailable).unwrap_or(usize::MAX);
    let rows = unavailable.take(count).filter_map(|(id, _)| metadata.shard(id));
    let orphaned = rows.filter(|shard| shard.needs_complete_copy(|node| answering.is_alive(node)));
    let due = orphaned.filter_map(|shard| {
        let is_fit =
            |node: &&NodeId| answering.is_alive(node) && has_all_writes(metadata, leader_view, shard, node);
        let candidates = shard.complete_copies().iter().filter(is_fit);
        let to = best_primary(answering, leader_view, shard, candidates, primaries)?;
        Some(Change::Failover { shard: shard.id, if_epoch: shard.epoch, to })
    });
    due.take(limit).collect()
}

/// Returns whether the node's current incarnation has reported a full copy with all writes that the next primary must have.
fn has_all_writes(metadata: &Metadata, leader_view: &LeaderView, shard: &ShardRow, node: &NodeId) -> bool {
    let incarnation = metadata.node(node).map(|row| row.incarnation);
    let Some(last) = leader_view.nodes.get(node).filter(|last| Some(last.incarnation) == incarnation) else {
        return false;
    };
    let is_full = last.held.get(&shard.id).is_some_and(|held| !held.filling);
    is_full && last.position(shard.id) >= Some(required_position(metadata, shard))
}

fn required_position(metadata: &Metadata, shard: &ShardRow) -> Position {
    let checkpoint = Some(metadata.checkpoint(shard.id)).filter(|position| position.n > 0);
    if shard.lost || is_on(Mutant::SealIgnored) {
        return checkpoint.unwrap_or_default();
    }
    let read_upto = shard.complete.as_ref().and_then(|complete| complete.read_upto);
    checkpoint.max(read_upto).unwrap_or_default()
}
