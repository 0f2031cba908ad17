//! Reports the splits in progress, and the shards that can't split without an operator. All findings are notices.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::wire::HealthStatus::Healthy;
use ruvector_cluster_protocol::wire::operator::Finding;

use super::Remedy;
use crate::coordinator::splits::{failed_splits, node_without_space, unable_nodes};
use crate::leader_view::{LeaderView, Now};
use crate::metadata::{Metadata, ShardRow};
use crate::placement::divisible_hot_shards;
use crate::text::{bytes, some};

/// The code of the notice for splits in progress. `status` and the dashboard list the splits only while health has it.
pub(crate) const SHARDS_SPLITTING: &str = "shards_splitting";

/// How long failed splits are reported after the next automatic attempt was due.
const FAILURE_SHOWN_MS: u64 = 3_600_000;

pub(crate) fn findings(state: &Metadata, view: &LeaderView, now: Now) -> impl Iterator<Item = Finding> {
    in_progress(state)
        .into_iter()
        .chain(blocked(state, view, now))
        .chain(failing(state, now))
        .chain(super::memory::blocked_splits(state, view, now))
}

/// Reports the shards whose last two or more splits failed. A single failure may have a passing cause.
fn failing(state: &Metadata, now: Now) -> Option<Finding> {
    let repeated = failed_splits(state).into_iter().filter_map(|(shard, failed)| {
        let [.., _, last] = failed[..] else { return None };
        let until_ms = state.next_automatic_split_ms(shard).saturating_add(FAILURE_SHOWN_MS);
        let text = format!("shard {shard} ({} times, last: {})", failed.len(), last.detail);
        (now.wall_ms < until_ms).then_some((shard, text))
    });
    let (shards, texts): (Vec<_>, Vec<_>) = repeated.unzip();
    let remedy = format!("shards explain {}", shards.first()?);
    let detail = format!("splits were cancelled repeatedly: {}", some(texts));
    let advice = "The shards keep serving. Fix the named cause; automatic splits are retried. To see when";
    Some(Finding::new(Healthy, "splits_failing", detail).remedy(advice, &remedy))
}

fn in_progress(state: &Metadata) -> Option<Finding> {
    state.active_splits().next()?;
    let detail =
        format!("splits in progress: {}", some(state.active_splits().map(|(id, _)| format!("shard {id}"))));
    let advice = "The shards keep serving. To see why each one splits, and what it waits for";
    Some(Finding::new(Healthy, SHARDS_SPLITTING, detail).remedy(advice, "shards list --splitting"))
}

/// Ignores the obstacles that pass by themselves or have their own finding, such as a migration or a down node.
fn blocked(state: &Metadata, view: &LeaderView, now: Now) -> Option<Finding> {
    let policy = state.split_policy();
    let hot = if policy.hot { divisible_hot_shards(state, view, now) } else { Vec::new() };
    let (limit, cause) = match (policy.bytes, hot.is_empty()) {
        (Some(limit), true) => (limit, format!("over split_bytes ({})", bytes(limit))),
        (Some(limit), false) => (limit, format!("hot or over split_bytes ({})", bytes(limit))),
        (None, false) => (u64::MAX, "hot".to_owned()),
        (None, true) => return None,
    };
    let size_bytes = |row: &ShardRow| Some(view.held(row.primary.as_ref()?, row.id)?.size_bytes);
    let mut large: Vec<_> = state
        .shards()
        .filter(|row| size_bytes(row) > Some(limit) || hot.contains(&row.id))
        .filter(|row| state.split_of(row.id).is_none())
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
        let short: BTreeMap<_, _> = large.iter().filter_map(|row| node_without_space(view, row)).collect();
        nodes.extend(short.keys().copied());
        let short = some(short.iter().map(|(node, amounts)| format!("{node} ({amounts})")));
        (
            format!("data nodes without the disk space: {short}"),
            "Free that space, or add data nodes. For details",
        )
    };
    let first = large.first()?.id;
    let remedy =
        if nodes.is_empty() { "rebalance resume".to_owned() } else { format!("shards explain {first}") };
    let ids = some(large.iter().map(|row| format!("shard {}", row.id)));
    let detail = format!("{cause}, but not splitting: {ids}; {why}");
    Some(Finding::new(Healthy, "splits_blocked", detail).about(nodes).remedy(advice, &remedy))
}
