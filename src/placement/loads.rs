//! Computes the request load of shards and nodes for the planner.
//!
//! A shard's load is the read rate and the write rate that its primary reported, in thousandths of a request per second. Each
//! rate is the lower of two moving averages ([`crate::load`]). Every copy applies all writes, and only the primary serves reads.
//! So:
//!
//! - `load of a node = writes of all its copies + reads of its primaries`
//! - `factor of a node = (its load / total load) / (its capacity / total capacity)`
//!
//! The totals are over the nodes that take part in balancing. The factor is expressed in thousandths: it is 1,000 if the node's
//! load is exactly in proportion to its capacity, and higher if the node carries more.
//!
//! Balancing of stored bytes uses the same model: a shard's size takes the place of its writes, and there are no reads.
//!
//! `NodeLoads` stores each node's load as a fraction of the total load, and its capacity as a fraction of the total capacity.
//! These fractions are fixed-point numbers with 32 fractional bits. The method `NodeLoads::fraction` converts a measured load to
//! such a fraction.
//!
//! The arithmetic can't overflow. Its largest product is in `NodeLoads::gain`, which rates a move by multiplying three fractions:
//! two loads and a capacity. That product stays far below 2^127, the limit of `i128`.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::Phase;

use super::build::place_of;
use super::layout::Layout;
use super::problem::{NodeIndex, Problem, ShardSpec};
use crate::leader_view::LeaderView;
use crate::metadata::Metadata;

/// After a migration, automatic load balancing leaves the shard alone for this long. Its rates are measured again meanwhile,
/// which prevents oscillation.
pub const COOL_DOWN_MS: u64 = 300_000;

/// Fractional bits of a fraction of the load or of the capacity.
const PLACES: u32 = 32;

/// All of the load, or of the capacity.
pub(crate) const ALL: i128 = 1 << PLACES;

/// Load is not balanced while the mean per node is below this many thousandths of a request per second.
const LEAST_MEAN: u128 = 1_000;

/// Bytes are not balanced while the mean per node is below this. A disk that could fill up holds hundreds of times as much, and a
/// tenth of this takes a second or two to copy, so balancing would shuffle small clusters for no benefit.
const LEAST_MEAN_BYTES: u128 = 1 << 30;

/// The load of each shard, by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Loads {
    /// Served by the primary, in thousandths of a request per second.
    pub(crate) reads: Vec<u64>,
    /// Applied by every copy, in thousandths of a request per second.
    pub(crate) writes: Vec<u64>,
    /// Whether the shard is in its cool-down after a move or hand-over.
    pub(crate) rests: Vec<bool>,
}

impl Loads {
    /// Collects the reported load of the problem's shards. Returns `None` if no shard has any.
    pub(crate) fn of(
        problem: &Problem,
        nodes: &[NodeId],
        shards: &[ShardId],
        leader_view: &LeaderView,
    ) -> Option<Self> {
        if leader_view.nodes.values().all(|reported| reported.load.shards.is_empty()) {
            return None;
        }
        let none = || vec![0; shards.len()];
        let mut loads = Self { reads: none(), writes: none(), rests: vec![false; shards.len()] };
        let mut is_primarys = vec![false; shards.len()];
        for (id, reported) in &leader_view.nodes {
            let Ok(node) = nodes.binary_search(id) else { continue };
            for (shard, load) in &reported.load.shards {
                let Some(place) = place_of(shards, *shard) else { continue };
                let first = problem.shards[place].copies.first();
                let is_own = first.is_some_and(|copy| copy.node == node);
                // Use an old primary's averages until the new primary reports.
                if is_own || !is_primarys[place] {
                    loads.reads[place] = load.reads.sure();
                    loads.writes[place] = load.writes.sure();
                    is_primarys[place] |= is_own;
                }
            }
        }
        Some(loads)
    }

    /// Represents the shards' bytes as writes. Returns `None` if the nodes store too little to balance.
    pub(crate) fn of_bytes(problem: &Problem) -> Option<Self> {
        let is_counted: Vec<bool> = (0..problem.nodes.len()).map(|node| counts(problem, node)).collect();
        let nodes = is_counted.iter().filter(|is_counted| **is_counted).count() as u128;
        let held = |shard: &ShardSpec| {
            let copies = shard.copies.iter().filter(|copy| is_counted[copy.node]).count();
            u128::from(shard.bytes) * copies as u128
        };
        let (shards, all) = (problem.shards.len(), problem.shards.iter().map(held).sum::<u128>());
        (all >= LEAST_MEAN_BYTES * nodes).then(|| Self {
            reads: vec![0; shards],
            writes: problem.shards.iter().map(|shard| shard.bytes).collect(),
            rests: vec![false; shards],
        })
    }

    /// Marks the shards whose last migration ended less than [`COOL_DOWN_MS`] ago, so that they are left alone.
    pub(crate) fn resting(self, metadata: &Metadata, shards: &[ShardId], now_ms: u64) -> Self {
        let mut rests = self.rests;
        for row in metadata.migrations().filter(|row| row.phase == Phase::Done) {
            if now_ms < metadata.timeout_start_ms(row.updated_ms).saturating_add(COOL_DOWN_MS)
                && let Some(place) = place_of(shards, row.shard)
            {
                rests[place] = true;
            }
        }
        Self { rests, ..self }
    }

    /// Load of a shard's copy.
    pub(crate) fn of_copy(&self, shard: usize, leads: bool) -> u64 {
        self.writes[shard].saturating_add(if leads { self.reads[shard] } else { 0 })
    }
}

/// Whether the node takes part in load balancing.
pub(crate) fn counts(problem: &Problem, node: NodeIndex) -> bool {
    problem.overall_usage(node).gives() && problem.nodes[node].weight > 0
}

/// How loaded each node is, as fractions of the total.
#[derive(Clone, Debug)]
pub(crate) struct NodeLoads {
    /// By node; 0 where it does not count.
    pub(crate) load: Vec<i128>,
    /// By node; at least 1.
    pub(crate) weight: Vec<i128>,
    /// The total load of all nodes that count, in thousandths of a request per second.
    total: u128,
    /// The number of nodes that count.
    pub(crate) counted: u32,
}

impl NodeLoads {
    /// Computes the node loads of a layout. Returns `None` if fewer than two nodes count, or if there is too little load to
    /// balance.
    pub(crate) fn of(layout: &Layout<'_>, loads: &Loads) -> Option<Self> {
        let nodes = &layout.problem.nodes;
        let counted =
            u32::try_from((0..nodes.len()).filter(|node| counts(layout.problem, *node)).count()).ok()?;
        let mut raw_load = vec![0_u128; nodes.len()];
        for (shard, copies) in layout.copies.iter().enumerate() {
            for (place, copy) in copies.iter().enumerate() {
                raw_load[copy.node] += u128::from(loads.of_copy(shard, place == 0));
            }
        }
        let of_counted = |each: &dyn Fn(NodeIndex) -> u128| -> u128 {
            (0..nodes.len()).filter(|node| counts(layout.problem, *node)).map(each).sum()
        };
        let total = of_counted(&|node| raw_load[node]);
        if counted < 2 || total < LEAST_MEAN * u128::from(counted) {
            return None;
        }
        let capacity = of_counted(&|node| u128::from(nodes[node].weight));
        let part = |node: NodeIndex, value: u128, of: u128| {
            if counts(layout.problem, node) { scaled(value, of) } else { 0 }
        };
        let load = (0..nodes.len()).map(|node| part(node, raw_load[node], total)).collect();
        let weight = (0..nodes.len())
            .map(|node| part(node, u128::from(nodes[node].weight), capacity).max(1))
            .collect();
        Some(Self { load, weight, total, counted })
    }

    /// A shard's load as a fraction of the total.
    pub(crate) fn fraction(&self, thousandths: u64) -> i128 {
        scaled(u128::from(thousandths), self.total)
    }

    /// The node's load over the mean, both by capacity, in thousandths.
    pub(crate) fn factor(&self, node: NodeIndex) -> u64 {
        u64::try_from(self.load[node] * 1_000 / self.weight[node]).unwrap_or(u64::MAX)
    }

    /// Returns the node's load in thousandths of a request per second.
    pub(crate) fn raw_load(&self, node: NodeIndex) -> u64 {
        let load = u128::try_from(self.load[node]).unwrap_or(0);
        u64::try_from((load * self.total + (1 << (PLACES - 1))) >> PLACES).unwrap_or(u64::MAX)
    }

    /// Whether adding `more` keeps the node's load within `upto` thousandths of its share, or does not raise it.
    pub(crate) fn bears(&self, node: NodeIndex, more: i128, upto: u64) -> bool {
        more <= 0 || (self.load[node] + more) * 1_000 <= i128::from(upto) * self.weight[node]
    }

    /// Moves `amount` of load between two nodes.
    pub(crate) fn shift(&mut self, from: NodeIndex, to: NodeIndex, amount: i128) {
        self.load[from] -= amount;
        self.load[to] += amount;
    }

    /// Returns how much moving `amount` reduces the sum over all nodes of load squared over weight.
    pub(crate) fn gain(&self, from: NodeIndex, to: NodeIndex, amount: i128) -> i128 {
        let (of_from, of_to) = (self.weight[from], self.weight[to]);
        let falls = of_to * amount * (2 * self.load[from] - amount);
        let rises = of_from * amount * (2 * self.load[to] + amount);
        (falls - rises) / (of_from * of_to)
    }

    /// Returns the amount to move so that both nodes have equal load per capacity.
    pub(crate) fn ideal(&self, from: NodeIndex, to: NodeIndex) -> i128 {
        let (of_from, of_to) = (self.weight[from], self.weight[to]);
        (self.load[from] * of_to - self.load[to] * of_from) / (of_from + of_to)
    }

    /// Nodes that count, the most loaded for their capacity first.
    pub(crate) fn ranked(&self, layout: &Layout<'_>) -> Vec<NodeIndex> {
        let nodes = &layout.problem.nodes;
        let mut ranked: Vec<NodeIndex> =
            (0..nodes.len()).filter(|node| counts(layout.problem, *node)).collect();
        ranked.sort_by_key(|node| {
            (std::cmp::Reverse((self.load[*node] << PLACES) / self.weight[*node]), *node)
        });
        ranked
    }
}

fn scaled(value: u128, of: u128) -> i128 {
    let fraction = value.checked_shl(PLACES).unwrap_or(u128::MAX) / of.max(1);
    // A shard's fraction can exceed the total if its copies are on nodes that don't count.
    i128::try_from(fraction).unwrap_or(i128::MAX).min(4 * ALL)
}
