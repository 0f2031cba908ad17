//! Reports the splits in progress, and the shards that can't split without an operator. Both findings are notices.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::wire::HealthStatus::Healthy;
use ruvector_cluster_protocol::wire::operator::Finding;

use super::Remedy;
use crate::coordinator::splits::{node_without_space, unable_nodes};
use crate::leader_view::LeaderView;
use crate::metadata::{Metadata, ShardRow};
use crate::text::{bytes, some};

/// The code of the notice for splits in progress. `status` and the dashboard list the splits only while health has it.
pub(crate) const SHARDS_SPLITTING: &str = "shards_splitting";

pub(crate) fn findings(state: &Metadata, view: &LeaderView) -> impl Iterator<Item = Finding> {
    in_progress(state).into_iter().chain(blocked(state, view))
}

fn in_progress(state: &Metadata) -> Option<Finding> {
    state.active_splits().next()?;
    let detail =
        format!("splits in progress: {}", some(state.active_splits().map(|(id, _)| format!("shard {id}"))));
    let advice = "The shards keep serving. To see why each one splits, and what it waits for";
    Some(Finding::new(Healthy, SHARDS_SPLITTING, detail).remedy(advice, "shards list --splitting"))
}

/// Ignores the obstacles that pass by themselves or have their own finding, such as a migration or a down node.
fn blocked(state: &Metadata, view: &LeaderView) -> Option<Finding> {
    let limit = state.split_policy().bytes?;
    let size_bytes = |row: &ShardRow| Some(view.held(row.primary.as_ref()?, row.id)?.size_bytes);
    let mut large: Vec<_> = state
        .shards()
        .filter(|row| size_bytes(row) > Some(limit) && state.split_of(row.id).is_none())
        .filter(|row| view.has_heard_primary(state, row, 0))
        .collect();
    // A new leader has not received every node's heartbeat yet.
    let mut nodes: BTreeSet<_> =
        unable_nodes(state, view).into_iter().filter(|node| view.nodes.contains_key(*node)).collect();
    let (why, advice) = if !nodes.is_empty() {
        (
            format!("data nodes that can't split: {}", some(&nodes)),
            "Upgrade or replace these nodes. For details",
        )
    } else if state.paused() {
        ("rebalancing is paused".to_owned(), "To resume automatic splits and migrations")
    } else {
        large.retain(|row| node_without_space(view, row).is_some());
        nodes.extend(large.iter().filter_map(|row| node_without_space(view, row)));
        let advice = "A split needs free space of 3 times the shard's size. Free some space, or add data nodes. For details";
        (format!("data nodes without the disk space: {}", some(&nodes)), advice)
    };
    let first = large.first()?.id;
    let remedy =
        if nodes.is_empty() { "rebalance resume".to_owned() } else { format!("shards explain {first}") };
    let ids = some(large.iter().map(|row| format!("shard {}", row.id)));
    let detail = format!("over split_bytes ({}), but not splitting: {ids}; {why}", bytes(limit));
    Some(Finding::new(Healthy, "splits_blocked", detail).about(nodes).remedy(advice, &remedy))
}
