//! Computes each node's *share*: how many copies it should hold. Shares are proportional to the nodes' weights (`weights.rs`), but
//! limited by what each node, rack and zone can hold.
//!
//! A share is fractional. A node is balanced if it holds `floor(share)` or `ceil(share)` copies. If a node can't take copies, its
//! share is at most the number of copies that it holds now. That also holds for a node that is away for a while. It gives its
//! surplus after its return, so the others don't make up for it, which would have to be undone then.
//!
//! The algorithm is water-filling. All nodes have one common *level*, and a node's share is `level * weight`, clamped to the
//! node's lower and upper bounds. The level rises until the shares add up to the total number of copies. The level stops rising
//! in a rack or zone that is full, so the remaining copies go to the other racks and zones. Shares are fixed-point integers with
//! 20 fractional bits.
//!
//! If the class prefers some primaries, its [`Anchors`] are shared out first, each among the nodes of its rank. Those shares are the
//! nodes' lower bounds.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::caps::Caps;
use super::problem::{NodeIndex, NodeUse, Problem};
use crate::engine::metadata::collections::PrimaryRank;

/// Fractional bits of a share.
const PLACES: u32 = 20;

/// Additional fractional bits of the water level, which keep its product with a weight (below 2^50) precise.
const LEVEL_PLACES: u32 = 60;

/// The level at which every basin is full.
const TOP_LEVEL: u128 = (1 << 127) - 1;

/// A node is merged with an equal one among this many of the latest kinds in its rack. Most racks have only one or two kinds.
const MAX_COMPARED: usize = 8;

/// A node's weight, and its bounds in copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Basin {
    weight: u64,
    low: u64,
    high: u64,
    /// What it has already of other classes, which raises its floor.
    others: u64,
    /// Its share of the anchors, in the unit of shares.
    anchored: u64,
}

/// What a preference keeps on the nodes of each rank: the primaries, or each shard's best ranked copy. No balancing takes those to
/// another rank (`layout/ranks.rs`).
#[derive(Clone, Debug, Default)]
pub(crate) struct Anchors {
    class: usize,
    /// Their number, or what they take of a resource. Empty if the class has no preference.
    by_rank: BTreeMap<PrimaryRank, u64>,
}

impl Anchors {
    pub(crate) fn new(class: usize) -> Self {
        Self { class, by_rank: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, rank: PrimaryRank, amount: u64) {
        *self.by_rank.entry(rank).or_default() += amount;
    }

    /// Returns each node's share of the anchors, or nothing if there are none. No zone or rack limits these, since a shard has
    /// only one anchor.
    fn shares(&self, problem: &Problem, basin: &impl Fn(NodeIndex) -> Basin) -> Vec<u64> {
        let mut shares = Vec::new();
        for (rank, amount) in &self.by_rank {
            shares.resize(problem.nodes.len(), 0);
            let nodes = (0..problem.nodes.len()).filter(|node| problem.rank_in(self.class, *node) == *rank);
            let mut peers = Rack::default();
            nodes.clone().for_each(|node| peers.add(basin(node)));
            let level = level_for(fixed(*amount), TOP_LEVEL, |level| peers.at(level));
            for node in nodes {
                shares[node] = u64::try_from(basin(node).at(level)).unwrap_or(u64::MAX);
            }
        }
        shares
    }
}

/// The nodes of a rack: each kind of basin, and how many there are of it.
#[derive(Clone, Debug, Default)]
struct Rack {
    basins: Vec<(Basin, u64)>,
    /// The sum of their lower bounds, in copies.
    low: u64,
}

/// Some shards of one class, whose copies or primaries are to be shared out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group<'a> {
    /// How each node may be used for them.
    pub(crate) usage: &'a [NodeUse],
    /// Their number.
    pub(crate) shards: u64,
    /// Their copies on each node.
    pub(crate) copies: &'a [u64],
    /// Those of the copies or primaries that are bound to a rank.
    pub(crate) anchors: &'a Anchors,
}

/// What moves a resource from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carrier {
    /// Memory and disk space go with copies, and an absent node gives up its surplus later.
    Bytes,
    /// Writes go with copies too, but are balanced only among the nodes that are there.
    Writes,
    /// Reads go with primary roles.
    Reads,
}

/// A node's part in the sharing out of a resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Amount {
    pub(crate) weight: u64,
    /// What its copies of the class take now.
    pub(crate) held: u64,
    /// Its share of the classes that came before.
    pub(crate) others: u64,
}

/// Each node's share, in units of 2^-20 copies. Cloning copies a pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares(Arc<[u64]>);

impl Shares {
    /// Computes the shares of copies.
    pub(crate) fn of_copies(problem: &Problem, group: Group<'_>, caps: Caps) -> Self {
        let basin = |node: NodeIndex| {
            let (usage, weight, held) = (group.usage[node], problem.weight(node), group.copies[node]);
            let low = if usage.keeps() { 0 } else { held };
            let high = if usage.takes() && weight > 0 { group.shards.max(low) } else { held };
            Basin::new(weight, low, high)
        };
        let (rack_cap, zone_cap) = (caps.rack as u64 * group.shards, caps.zone as u64 * group.shards);
        Self::filled(problem, basin, group.anchors, (rack_cap, zone_cap), group.copies.iter().sum())
    }

    /// Whether [`Shares::of_copies`] gives the same result if the group had `copies` instead, unless it has anchors. Only the
    /// copies of a node that can't take or keep them are part of its bounds.
    pub(crate) fn are_equal_for_copies(problem: &Problem, group: Group<'_>, copies: &[u64]) -> bool {
        let is_free = |node: NodeIndex| {
            group.usage[node].keeps() && group.usage[node].takes() && problem.weight(node) > 0
        };
        group.copies.iter().sum::<u64>() == copies.iter().sum::<u64>()
            && (0..copies.len()).all(|node| group.copies[node] == copies[node] || is_free(node))
    }

    /// Computes the shares of primaries. A node's share is at most its number of copies, and stays at its current count if it
    /// can't take primaries.
    pub(crate) fn of_primaries(problem: &Problem, group: Group<'_>, primaries: &[u64]) -> Self {
        let basin = |node: NodeIndex| {
            let held = primaries[node];
            let (low, high) = if group.usage[node].leads() { (0, group.copies[node]) } else { (held, held) };
            Basin::new(problem.nodes[node].capacity, low, high)
        };
        Self::filled(problem, basin, group.anchors, (group.shards, group.shards), primaries.iter().sum())
    }

    /// Computes the shares of a resource, of which one copy of each of the class's shards takes `one`. The amounts take the
    /// place of copies. Unlike a share of copies, this doesn't depend on what a full node holds.
    pub(crate) fn of_amounts(
        problem: &Problem,
        (class, caps): (usize, Caps),
        carrier: Carrier,
        one: u64,
        anchors: &Anchors,
        of_node: impl Fn(NodeIndex) -> Amount,
    ) -> Self {
        let basin = |node: NodeIndex| {
            let Amount { weight, held, others } = of_node(node);
            let usage = problem.usage_in(class, node);
            if usage.gives() || (usage.leads() && carrier == Carrier::Reads) {
                Basin { others, ..Basin::new(weight, 0, if weight > 0 { one } else { 0 }) }
            } else if usage.keeps() && carrier == Carrier::Bytes {
                Basin { others, ..Basin::new(weight, 0, held) }
            } else {
                Basin::new(0, held, held)
            }
        };
        let all = (0..problem.nodes.len()).map(|node| of_node(node).held).sum();
        Self::filled(problem, basin, anchors, (caps.rack as u64 * one, caps.zone as u64 * one), all)
    }

    /// Adds up each node's shares.
    pub(crate) fn sum(all: impl Iterator<Item = Self>) -> Self {
        let add =
            |sum: Self, more: Self| Self(sum.0.iter().zip(&*more.0).map(|(sum, more)| sum + more).collect());
        all.reduce(add).unwrap_or_default()
    }

    fn filled(
        problem: &Problem,
        basin: impl Fn(NodeIndex) -> Basin,
        anchors: &Anchors,
        (rack_cap, zone_cap): (u64, u64),
        target: u64,
    ) -> Self {
        let anchored = anchors.shares(problem, &basin);
        let basin =
            |node: NodeIndex| Basin { anchored: anchored.get(node).copied().unwrap_or(0), ..basin(node) };
        // No cap matters if one rack may hold everything, which is always so for primaries.
        if target <= rack_cap.min(zone_cap)
            && let Some(shares) = Self::at_one_level(problem, &basin, target)
        {
            return shares;
        }
        Self::within_caps(problem, &basin, rack_cap, zone_cap, target)
    }

    /// Fills all nodes as if they were one rack, so that the search for the level visits only the kinds of basins. Returns `None`
    /// if the lower bounds exceed `target`.
    fn at_one_level(problem: &Problem, basin: &impl Fn(NodeIndex) -> Basin, target: u64) -> Option<Self> {
        let nodes = 0..problem.nodes.len();
        let mut all = Rack::default();
        for node in nodes.clone() {
            all.add(basin(node));
        }
        if all.at(0) > fixed(target) {
            return None;
        }
        let level = level_for(fixed(target), TOP_LEVEL, |level| all.at(level));
        let share = |node: NodeIndex| u64::try_from(basin(node).at(level)).unwrap_or(u64::MAX);
        Some(Self(nodes.map(share).collect()))
    }

    fn within_caps(
        problem: &Problem,
        basin: &impl Fn(NodeIndex) -> Basin,
        rack_cap: u64,
        zone_cap: u64,
        target: u64,
    ) -> Self {
        let mut racks = vec![Rack::default(); problem.zone_of_rack.len()];
        for (node, spec) in problem.nodes.iter().enumerate() {
            racks[spec.rack].add(basin(node));
        }
        let mut zones: Vec<Vec<usize>> = vec![Vec::new(); problem.zones];
        for (rack, zone) in problem.zone_of_rack.iter().enumerate() {
            zones[*zone].push(rack);
        }
        let in_rack =
            |rack: usize, level: u128| racks[rack].at(level).min(fixed(rack_cap.max(racks[rack].low)));
        let in_racks =
            |zone: usize, level: u128| zones[zone].iter().map(|rack| in_rack(*rack, level)).sum::<u128>();
        let in_zone = |zone: usize, level: u128| in_racks(zone, level).min(fixed(zone_cap));
        let everywhere = |level: u128| (0..zones.len()).map(|zone| in_zone(zone, level)).sum::<u128>();
        let total = level_for(fixed(target), TOP_LEVEL, everywhere);
        // A full zone or rack settles at its own level, below the common one.
        let mut rack_level = vec![0; racks.len()];
        for (zone, its_racks) in zones.iter().enumerate() {
            let level = level_for(in_zone(zone, total), total, |level| in_racks(zone, level));
            for rack in its_racks.iter().copied() {
                rack_level[rack] = level_for(in_rack(rack, level), level, |level| racks[rack].at(level));
            }
        }
        let share = |node: NodeIndex| {
            u64::try_from(basin(node).at(rack_level[problem.nodes[node].rack])).unwrap_or(u64::MAX)
        };
        Self((0..problem.nodes.len()).map(share).collect())
    }

    /// Returns the lowest count at which the node is balanced, with a tolerance of `upto_thousandths` (1,000: none).
    pub(crate) fn low(&self, node: usize, upto_thousandths: u64) -> u64 {
        let loose = self.0[node].saturating_mul(2_000_u64.saturating_sub(upto_thousandths)) / 1_000;
        // A share within rounding error of an integer counts as that integer.
        ((loose + SLACK) >> PLACES).min(self.floor(node))
    }

    /// Returns the highest count at which the node is balanced.
    pub(crate) fn high(&self, node: usize, upto_thousandths: u64) -> u64 {
        let loose = self.0[node].saturating_mul(upto_thousandths) / 1_000;
        (loose >> PLACES).max(self.ceil(node))
    }

    /// Whether `held` is below [`Shares::low`]. Most nodes are within rounding of their share, which is faster to check.
    #[inline]
    pub(crate) fn is_below(&self, node: usize, held: u64, upto_thousandths: u64) -> bool {
        held < self.floor(node) && held < self.low(node, upto_thousandths)
    }

    /// Whether `held` is above [`Shares::high`].
    #[inline]
    pub(crate) fn is_above(&self, node: usize, held: u64, upto_thousandths: u64) -> bool {
        held > self.ceil(node) && held > self.high(node, upto_thousandths)
    }

    /// Returns the share rounded down.
    pub(crate) fn floor(&self, node: usize) -> u64 {
        self.0[node].saturating_add(SLACK) >> PLACES
    }

    /// Returns the share rounded up.
    pub(crate) fn ceil(&self, node: usize) -> u64 {
        self.0[node].saturating_sub(SLACK).div_ceil(1 << PLACES)
    }

    /// Returns `held` minus the share, in units of 2^-20 copies.
    pub(crate) fn excess(&self, node: usize, held: u64) -> i128 {
        (i128::from(held) << PLACES) - i128::from(self.0[node])
    }
}

/// About a thousandth of a copy: the allowance for rounding errors across the levels.
const SLACK: u64 = 1 << (PLACES - 10);

/// Converts copies to the unit of shares.
fn fixed(copies: u64) -> u128 {
    u128::from(copies) << PLACES
}

impl Basin {
    fn new(weight: u64, low: u64, high: u64) -> Self {
        Self { weight, low, high, others: 0, anchored: 0 }
    }

    #[inline]
    fn at(&self, level: u128) -> u128 {
        if self.high == 0 {
            return self.anchored.into();
        }
        let content = u128::from(self.weight).saturating_mul(level) >> LEVEL_PLACES;
        let own = content.saturating_sub(fixed(self.others)).clamp(fixed(self.low), fixed(self.high));
        own.max(self.anchored.into())
    }
}

impl Rack {
    fn add(&mut self, basin: Basin) {
        // In a small collection, most nodes have no copy, and so can have no primary.
        if basin.high == 0 && basin.anchored == 0 {
            return;
        }
        self.low += basin.low;
        match self.basins.iter_mut().rev().take(MAX_COMPARED).find(|(other, _)| *other == basin) {
            Some((_, nodes)) => *nodes += 1,
            None => self.basins.push((basin, 1)),
        }
    }

    /// Returns the rack's content at `level`, ignoring its cap.
    fn at(&self, level: u128) -> u128 {
        self.basins.iter().map(|(basin, nodes)| basin.at(level) * u128::from(*nodes)).sum()
    }
}

/// The highest level up to `most` at which `content` is not above `target`. `content` rises with the level.
fn level_for(target: u128, most: u128, content: impl Fn(u128) -> u128) -> u128 {
    if content(most) <= target {
        return most;
    }
    let (mut low, mut high) = (0, most);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if content(middle) <= target {
            low = middle;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::super::problem::{Class, NodeSpec, ShardSpec, ShardUse};
    use super::*;

    fn problem(shards: usize, nodes: &[(u64, usize, NodeUse)]) -> Problem {
        let racks = nodes.iter().map(|node| node.1 + 1).max().unwrap_or(0);
        let node = |(weight, rack, usage): &(u64, usize, NodeUse)| NodeSpec {
            capacity: *weight,
            rack: *rack,
            usage: *usage,
            space: Default::default(),
        };
        let shard = ShardSpec {
            collection: 0,
            usage: ShardUse::Open,
            copies: Default::default(),
            has_primary: false,
            idle: Vec::new(),
            barred: Vec::new(),
            size: Default::default(),
        };
        Problem {
            nodes: nodes.iter().map(node).collect(),
            zone_of_rack: vec![0; racks],
            zones: 1,
            shards: vec![shard; shards],
            collections: vec![0],
            urgent: [].into(),
            last_resort: vec![],
            weights: vec![],
            failed_targets: [].into(),
            duplicates: [].into(),
            classes: vec![Class::unrestricted(3)],
        }
    }

    fn bounds(problem: &Problem, held: &[u64]) -> Vec<(u64, u64)> {
        let usage: Vec<NodeUse> = problem.nodes.iter().map(|node| node.usage).collect();
        let anchors = Anchors::default();
        let group =
            Group { usage: &usage, shards: problem.shards.len() as u64, copies: held, anchors: &anchors };
        let shares = Shares::of_copies(problem, group, Caps::of(problem, 0));
        (0..held.len()).map(|node| (shares.floor(node), shares.ceil(node))).collect()
    }

    proptest::proptest! {
        #[test]
        fn caps_that_hold_everything_do_not_change_the_shares(
            nodes in proptest::collection::vec((0_u64..3, 0_usize..4, 0_u64..3, 0_u64..6), 1..12),
            target in 0_u64..12,
            spare in 0_u64..2,
        ) {
            let specs: Vec<_> = nodes.iter().map(|node| (node.0 * 1_000, node.1, NodeUse::Open)).collect();
            let mut problem = problem(0, &specs);
            problem.zones = 2;
            problem.zone_of_rack = (0..problem.zone_of_rack.len()).map(|rack| rack % 2).collect();
            let basin = |node: NodeIndex| {
                let (weight, _, low, more) = nodes[node];
                Basin::new(weight * 1_000, low / 2, low / 2 + more)
            };
            let cap = target + spare;
            if let Some(shares) = Shares::at_one_level(&problem, &basin, target) {
                assert_eq!(shares, Shares::within_caps(&problem, &basin, cap, cap, target));
            }
        }
    }

    #[test]
    fn shares_follow_the_weights() {
        let equal = problem(64, &[(1_000, 0, NodeUse::Open); 5]);
        assert_eq!(bounds(&equal, &[192, 0, 0, 0, 0]), [(38, 39); 5]);
        let open = NodeUse::Open;
        let double = problem(64, &[(2_000, 0, open), (1_000, 0, open), (1_000, 0, open), (2_000, 0, open)]);
        assert_eq!(bounds(&double, &[192, 0, 0, 0]), [(64, 64), (32, 32), (32, 32), (64, 64)]);
    }

    #[test]
    fn overflow_of_a_full_rack_goes_to_the_others() {
        let open = NodeUse::Open;
        let uneven = problem(
            60,
            &[(1_000, 0, open), (1_000, 0, open), (1_000, 0, open), (1_000, 1, open), (1_000, 2, open)],
        );
        assert_eq!(bounds(&uneven, &[180, 0, 0, 0, 0]), [(20, 20), (20, 20), (20, 20), (60, 60), (60, 60)]);
    }

    #[test]
    fn unavailable_or_full_node_keeps_its_count() {
        let open = NodeUse::Open;
        let away = problem(
            40,
            &[(1_000, 0, NodeUse::Away), (1_000, 0, open), (1_000, 0, open), (1_000, 0, NodeUse::Closed)],
        );
        assert_eq!(
            bounds(&away, &[10, 40, 50, 20]),
            [(10, 10), (40, 40), (40, 40), (20, 20)].map(|pair| pair)
        );
    }

    #[test]
    fn the_weight_of_one_node_may_dwarf_the_others() {
        let open = NodeUse::Open;
        let dwarfed = problem(10, &[(1 << 49, 0, open), (1, 0, open), (1, 0, open), (1, 0, open)]);
        assert_eq!(bounds(&dwarfed, &[30, 0, 0, 0]), [(10, 10), (6, 7), (6, 7), (6, 7)]);
    }
}
