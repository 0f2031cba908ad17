//! Chooses a new primary for each shard in shared storage whose holders have all failed (`metadata/attached.rs`).
//!
//! A takeover copies nothing, and the shard doesn't serve until it happens. So it waits for no pause, grace period or maintenance.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::unstable::AttachedStorage;

use super::verdicts::{MAX_FAILOVERS, Verdicts};
use crate::engine::leader_view::{Effect, LeaderView, Need, Now, Scope};
use crate::engine::metadata::attached::TakeOver;
use crate::engine::metadata::{MAX_BATCH, Metadata, NodeRow, Op};

/// A live node. Better ones sort first: those in the best condition, then those with the fewest primaries for their capacity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    condition: (Effect, u32),
    load: u64,
    node: &'a NodeId,
    primaries: u64,
    capacity: u64,
}

impl<'a> Candidate<'a> {
    fn new(row: &'a NodeRow, condition: (Effect, u32), primaries: u64) -> Self {
        Self { condition, load: 0, node: &row.id, primaries, capacity: row.capacity.0 }.with(0)
    }

    /// Returns it with `more` primaries. Its load includes the one that it is a candidate for.
    fn with(self, more: u64) -> Self {
        let primaries = self.primaries + more;
        let load = ((primaries + 1) << 32).checked_div(self.capacity).unwrap_or(u64::MAX);
        Self { primaries, load, ..self }
    }
}

/// Returns the takeovers that are due once the pending verdicts are committed.
pub(super) fn due(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> Vec<Op> {
    if metadata.attached_storage() != Some(AttachedStorage::Shared) {
        return Vec::new();
    }
    let verdicts = Verdicts::due(metadata, leader_view, now);
    if verdicts.going_down.is_empty() && metadata.shard_counts().unavailable == 0 {
        return Vec::new();
    }
    let answering = verdicts.answering(metadata);
    let (conditions, is_alive) =
        (answering.conditions(leader_view), |node: &NodeId| answering.is_alive(node));
    let live = metadata.nodes_in_use().filter(|row| is_alive(&row.id)).map(|row| {
        // A node whose server fails to open shards would fail with this one too.
        let ranks =
            [Need::Promote, Need::Receive].map(|to| conditions.check(&row.id, Scope::Node, to).rank());
        Candidate::new(row, ranks[0].max(ranks[1]), metadata.primaries_of(&row.id))
    });
    let mut candidates: BTreeSet<Candidate<'_>> = live.collect();
    if candidates.is_empty() {
        return Vec::new();
    }
    let mut due = Vec::new();
    for shard in metadata
        .shards()
        .filter(|row| row.lost || (row.primary.is_some() && !row.in_sync.iter().any(is_alive)))
    {
        let mut allowed = candidates.iter().copied().filter(|one| shard.may_take_over(one.node, is_alive));
        // A holder has warmed its cache.
        let has_holder = shard.copies().any(is_alive);
        let holder = allowed.clone().take_while(|_| has_holder).find(|one| shard.role_of(one.node).is_some());
        let may_take_copy = |one: &Candidate<'_>| metadata.check_takes_copy(shard, one.node).is_ok();
        let Some(best) = holder.or_else(|| allowed.find(may_take_copy)) else { continue };
        candidates.remove(&best);
        candidates.insert(best.with(1));
        due.push(TakeOver { shard: shard.id, if_epoch: shard.epoch, to: best.node.clone() });
        if due.len() == MAX_FAILOVERS {
            break;
        }
    }
    due.chunks(MAX_BATCH).map(|batch| Op::TakeOver(batch.to_vec())).collect()
}
