//! Chooses the target node for a required copy, such as the replacement of a lost copy. The plan must place such a copy
//! regardless of balance. The planner prefers the node with the lowest `(copies + 1) / capacity`.
//!
//! Ties are broken by a deterministic hash of the node and its current number of copies. This tie-breaking scatters copies: if
//! several shards share one node, their other copies end up spread over all racks and nodes. The scattering has two benefits:
//!
//! - If a node is lost, all other nodes share the work of rebuilding its copies.
//! - If a node joins, it can take copies directly from every existing node. Without the scattering, all shards of an existing
//!   node might already have a copy in the new node's rack. The new node could then take none of those shards, because a shard's
//!   copies are kept in different racks.

use std::collections::BTreeSet;

use super::layout::{Counting, Layout};
use super::problem::NodeIndex;

/// The fixed-point scale of a node's load, which is its copies per thousandth of weight.
const LOAD_SCALE: u128 = 1 << 60;

/// The sort key of a target: load, then tie-breaker.
type Rank = (u128, u64);

/// The candidate targets of a layout. Call `update` after each change of a node's count.
#[derive(Debug)]
pub(crate) struct Candidates {
    /// By rack, the least loaded first.
    nodes: Vec<BTreeSet<(Rank, NodeIndex)>>,
    /// The best rank in each rack that has candidates.
    racks: BTreeSet<(Rank, usize)>,
    /// Each node's current key in `nodes`.
    rank: Vec<Rank>,
}

/// Returns the copies per weight that `node` would have with one more copy.
pub(crate) fn load(layout: &Layout<'_>, node: NodeIndex) -> u128 {
    scaled(layout.count[node] + 1, layout.problem.nodes[node].weight)
}

/// Returns the primaries per weight that `node` would have with one more primary.
pub(crate) fn primary_load(layout: &Layout<'_>, node: NodeIndex) -> u128 {
    scaled(layout.primaries[node] + 1, layout.problem.nodes[node].weight)
}

/// Returns a deterministic tie-breaker that differs by node and round (the finalizer of splitmix64).
fn turn(node: NodeIndex, copies: u64) -> u64 {
    let seed = (node as u64).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ copies;
    let mixed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

fn scaled(copies: u64, weight: u64) -> u128 {
    u128::from(copies) * LOAD_SCALE / u128::from(weight.max(1))
}

impl Candidates {
    pub(crate) fn of(layout: &Layout<'_>) -> Self {
        let mut candidates = Self {
            nodes: vec![BTreeSet::new(); layout.problem.zone_of_rack.len()],
            racks: BTreeSet::new(),
            rank: vec![(0, 0); layout.count.len()],
        };
        for node in 0..layout.count.len() {
            candidates.update(layout, node);
        }
        candidates
    }

    /// Updates the node's rank after its count changed.
    pub(crate) fn update(&mut self, layout: &Layout<'_>, node: NodeIndex) {
        if !layout.takes(node) {
            return;
        }
        let rack = layout.problem.nodes[node].rack;
        let first = |candidates: &Self| candidates.nodes[rack].first().map(|(rank, _)| (*rank, rack));
        let before = first(self);
        self.nodes[rack].remove(&(self.rank[node], node));
        self.rank[node] = (load(layout, node), turn(node, layout.count[node]));
        self.nodes[rack].insert((self.rank[node], node));
        let now = first(self);
        if before != now {
            if let Some(key) = before {
                self.racks.remove(&key);
            }
            self.racks.extend(now);
        }
    }

    /// The least loaded node that may take a copy of `shard`, once `leaving` has left.
    pub(crate) fn best_target(
        &self,
        layout: &Layout<'_>,
        shard: usize,
        leaving: Option<NodeIndex>,
        counting: Counting,
    ) -> Option<NodeIndex> {
        self.racks.iter().find_map(|(_, rack)| {
            let narrows =
                |leaving| counting == Counting::Staying && layout.narrows(shard, leaving, Some(*rack));
            if !layout.is_spread_in(shard, *rack, leaving, counting) || leaving.is_some_and(narrows) {
                return None;
            }
            let inherits = |node: NodeIndex| leaving.is_none_or(|from| layout.may_inherit(shard, from, node));
            let may = |node: &NodeIndex| {
                !layout.has(shard, *node) && layout.has_space(shard, *node) && inherits(*node)
            };
            self.nodes[*rack].iter().map(|(_, node)| *node).find(may)
        })
    }
}
