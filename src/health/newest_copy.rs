//! Ranks the remaining copies of an unavailable shard, for an operator who has to force a primary. The
//! forced primary overwrites all other copies, so any choice but the newest loses more than necessary.

use std::cmp::Reverse;

use ruvector_cluster_protocol::ids::{NodeId, Position};
use ruvector_cluster_protocol::wire::{Candidate, ShardDetails, ShardStatus};

use super::must_stop;
use crate::leader_view::LeaderView;
use crate::metadata::{Metadata, ShardRow};
use crate::text::{MAX_NAMED, some};

/// How many shards a summary examines. Each costs a look at every node, and health is polled.
const MAX_EXAMINED: usize = 256;

/// Whether an operator may force a primary. In a suspended cluster, the resume chooses the newest copies.
pub(crate) fn may_be_forced(state: &Metadata, row: &ShardRow) -> bool {
    state.shard_counts().unavailable > 0
        && !state.is_suspended()
        && state.shard_status(row) == ShardStatus::Unavailable
}

pub(super) fn position(copy: &Candidate) -> Position {
    Position { epoch: copy.epoch, n: copy.position }
}

/// Returns the complete copies on live nodes, assigned or not, newest first. Ties go to a replica.
pub(crate) fn candidates(state: &Metadata, view: &LeaderView, row: &ShardRow) -> Vec<Candidate> {
    let held = view.nodes.iter().filter_map(|(node, last)| Some((node, last.held.get(&row.id)?)));
    let usable = held.filter(|(node, held)| state.is_alive(node) && !held.filling);
    let mut copies: Vec<_> = usable.map(|(node, held)| Candidate::new(node.clone(), held)).collect();
    copies.sort_by_key(|copy| Reverse((position(copy), row.replicas.contains(&copy.node))));
    copies
}

/// Returns the nodes with an out-of-sync or damaged copy that can't be compared now.
pub(crate) fn unreported(state: &Metadata, view: &LeaderView, row: &ShardRow) -> Vec<NodeId> {
    let has_reported =
        |node: &NodeId| state.is_alive(node) && view.nodes.get(node).is_some_and(|last| last.complete);
    // What was salvaged of the last in-sync copy has no position, but may have the latest writes.
    let is_salvaged =
        |node: &NodeId| view.held(node, row.id).is_some_and(|held| held.filling && held.vectors > 0);
    let is_unknown =
        |node: &&NodeId| if row.in_sync.contains(node) { is_salvaged(node) } else { !has_reported(node) };
    row.copies().filter(is_unknown).cloned().collect()
}

/// Names the newest copies of the first unavailable shards among `shards`, as a noun phrase.
pub(crate) fn summary<'a>(
    state: &Metadata,
    view: &LeaderView,
    shards: impl Iterator<Item = &'a ShardRow>,
) -> Option<String> {
    let count = MAX_EXAMINED.min(state.shard_counts().unavailable as usize);
    let unavailable = shards.filter(|row| may_be_forced(state, row)).take(count);
    let newest = unavailable.filter_map(|row| {
        let node = candidates(state, view, row).into_iter().next()?.node;
        Some(match &unreported(state, view, row)[..] {
            [] => format!("{node} for shard {}", row.id),
            others => format!("{node} for shard {} (not compared with {})", row.id, some(others)),
        })
    });
    let named = some(newest.take(MAX_NAMED));
    (!named.is_empty()).then(|| format!("the newest copy on a live node: {named}"))
}

/// Returns sentences that compare the shard's copies. There are none unless the shard is unavailable.
pub(crate) fn comparison(shard: &ShardDetails) -> Vec<String> {
    let describe =
        |copy: &Candidate| format!("{} (epoch {}, write {})", copy.node, copy.epoch, copy.position);
    let mut sentences = Vec::new();
    if let [newest, others @ ..] = &shard.candidates[..] {
        sentences.push(format!("The newest copy on a live node is on {}.", describe(newest)));
        if !others.is_empty() {
            sentences.push(format!("Other copies: {}.", some(others.iter().map(describe))));
        }
    }
    if !shard.unreported.is_empty() {
        sentences.push(format!(
            "These nodes are down, starting or damaged, and may have a newer copy: {}.",
            some(&shard.unreported)
        ));
    }
    sentences
}

/// Returns the node of the newest copy, if forcing `chosen` would overwrite writes that this copy has.
pub(crate) fn newer_than<'a>(shard: &'a ShardDetails, chosen: &NodeId) -> Option<&'a NodeId> {
    if shard.unreported.contains(chosen) {
        return None;
    }
    let own = shard.candidates.iter().find(|copy| copy.node == *chosen).map(position).unwrap_or_default();
    shard.candidates.first().filter(|newest| position(newest) > own).map(|newest| &newest.node)
}

/// Extends the `detail` of a registration's `last_copy` error, which suggests accepting the loss of data. Adds the other copies
/// of the node's shards, and the process that must be stopped.
pub(crate) fn explain_loss(
    state: &Metadata,
    view: Option<&LeaderView>,
    node: &NodeId,
    mut detail: String,
) -> String {
    let shards = state.shards_of(node).filter_map(|shard| state.shard(shard));
    if let Some(copies) = view.and_then(|view| summary(state, view, shards)) {
        detail += &format!(". To keep more data, first run `shards force-primary` with {copies}");
    }
    let addr = state.node(node).and_then(|row| must_stop::for_new_store(state, row));
    let process = addr.map(|addr| format!("the node's previous process, which had the address {addr}"));
    must_stop::with_warning(&detail, process)
}
