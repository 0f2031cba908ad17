//! Balances the request load across data nodes, and then the stored bytes. The numbers of copies and primaries stay balanced.
//!
//! A node's *share* of the load is proportional to the node's `weight`, which is its configured capacity. A node is overloaded if
//! `load > share * stop_imbalance`, where `stop_imbalance` is a threshold in the rebalance policy. The planner takes load off the
//! most loaded node for as long as that node is overloaded:
//!
//! - It tries to hand over primary roles before it tries to move copies, because a handover transfers no data.
//! - A shard with unusually high load is *hot*. The planner prefers to move the node's other shards, because that is less
//!   disruptive. The hot shard moves first only if moving it reduces the imbalance several times as much as moving another shard.
//! - Moving a copy may unbalance the numbers of copies per node. In that case the two nodes swap copies: the overloaded node gets
//!   a less loaded copy from the target. Primary roles are swapped in the same way.
//! - Loads are totals over all collections, and the two shards of a swap may belong to different ones. Each collection's numbers
//!   of copies and primaries stay balanced too.
//!
//! The imbalance is `sum over nodes of load^2 / weight`, which is minimal when load is proportional to weight. The planner makes
//! a change only if it reduces that sum by more than a fixed cost ([`HAND_OVER_COST`], [`COPY_COST`]). So balancing terminates,
//! no change undoes an earlier one, and noise in the measured load moves nothing. In addition, a plan has at most [`MAX_STEPS`]
//! steps for load and bytes. These steps change each shard at most once. They skip a shard if the plan already changes it for
//! another reason, such as a repair.
//!
//! Bytes are balanced by the same code. A shard's size is treated like a write rate, because both burden every copy of the shard.
//! So only moving a copy can balance bytes, and a handover can't.
//!
//! A change that balances bytes never overloads a node with requests, and never adds load to a node that is already overloaded.
//! So balancing load and balancing bytes can't undo each other indefinitely. To see why for nodes of equal weight, consider
//! `sum over nodes of max(0, load - share * stop_imbalance)^2`. Each change that balances load lowers this sum, and no change
//! that balances bytes raises it.
//!
//! Measured loads are noisy, so a step must improve the balance by a clear margin. If two nodes of equal weight have loads of 100
//! and 20, moving the whole difference of 80 would merely reverse the imbalance. A step therefore moves at most 7/8 of the
//! difference, here 70, so that 10% noise can't make such a useless move look worthwhile. For the same reason, when two nodes
//! swap copies or primary roles, the overloaded node gets back at most 4/5 of the load that it gives away.
//!
//! Caveats: the algorithm is greedy, and may miss the optimum. It considers only the least loaded nodes as targets for copies. A
//! node stays overloaded if one of its shards alone has more load than the node's share.

use super::balance::Targets;
use super::bound::Marks;
use super::layout::{Counting, Layout, Unit};
use super::loads::{ALL, Loads, NodeLoads};
use super::problem::{NodeIndex, ShardUse, Why};

/// Maximum number of load and byte steps per plan. The next plan continues the work.
pub(crate) const MAX_STEPS: usize = 64;

/// Maximum number of nodes examined without finding a change.
const MAX_CLOSED: usize = 64;

/// A hand-over must gain at least a node's mean share divided by this. The share is that of the load over that of the capacity.
const HAND_OVER_COST: i128 = 10_000;

/// The same divisor for a transfer.
const COPY_COST: i128 = 1_000;

/// A hot shard moves before its neighbours if that gains more than this many times as much. Otherwise all neighbours would have
/// to move.
const HOT_WORTH: i128 = 4;

/// The net effect of a swap must be at least a fifth of the outgoing load.
const LEAST_NET: i128 = 5;

/// Number of a node's most loaded copies per class that are candidates for a move.
const GIVEN: usize = 48;

/// Number of least loaded candidate targets: overall, and in the source's rack, where the rack cap never blocks a move.
const MAX_TARGETS: (usize, usize) = (20, 8);

/// Number of copies examined on each side of the best fit for a swap.
const LOOKED_AT: usize = 6;

/// The same for bytes. It is higher because many shards have equal sizes, so the first few candidates say little about the
/// others.
const LOOKED_AT_FOR_BYTES: usize = 4 * LOOKED_AT;

/// The quantity to balance.
#[derive(Clone, Copy, Debug)]
pub(crate) enum What<'a> {
    /// Requests.
    Load,
    /// Bytes, represented as in [`Loads::of_bytes`].
    Bytes {
        /// The request load, which must stay balanced. `None` if there is no load.
        beside: Option<&'a Loads>,
    },
}

impl What<'_> {
    fn why(self) -> Why {
        match self {
            Self::Load => Why::BalanceLoad,
            Self::Bytes { .. } => Why::BalanceBytes,
        }
    }

    fn looked_at(self) -> usize {
        match self {
            Self::Load => LOOKED_AT,
            Self::Bytes { .. } => LOOKED_AT_FOR_BYTES,
        }
    }
}

/// What to balance, and the thresholds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadBalancing<'a> {
    /// The quantity to balance.
    pub(crate) what: What<'a>,
    /// The load of each shard.
    pub(crate) loads: &'a Loads,
    /// Balancing starts when a node exceeds this many thousandths of its share.
    pub(crate) start: u64,
    /// Balancing stops when no node exceeds this many thousandths of its share.
    pub(crate) stop: u64,
    /// A shard is hot at this many thousandths of the mean, or more.
    pub(crate) hot_factor: u64,
    /// The tolerance that the numbers of copies and primaries must stay within, in thousandths.
    pub(crate) upto: u64,
}

/// A shard's load as a fraction of the total, and the shard's index.
type Amount = (i128, usize);

/// A candidate change, and its gain minus its cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    worth: i128,
    shard: usize,
    to: NodeIndex,
    /// The shard that moves the other way, in a swap.
    back: Option<usize>,
}

/// How a change is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Means {
    HandOver,
    Copy,
}

/// Which of a node's shards go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Neighbours,
    Hot,
}

/// Whether some node carries more than `start` of its share.
pub(crate) fn is_uneven(layout: &Layout<'_>, balancing: &LoadBalancing<'_>) -> bool {
    let nodes = 0..layout.problem.nodes.len();
    NodeLoads::of(layout, balancing.loads)
        .is_some_and(|of| nodes.clone().any(|node| of.factor(node) > balancing.start))
}

/// Balances load if it exceeds the start threshold. Returns whether it does.
pub(crate) fn balance_load(layout: &mut Layout<'_>, balancing: &LoadBalancing<'_>) -> bool {
    let begins = is_uneven(layout, balancing);
    if begins && let Some(mut balancer) = LoadBalancer::of(layout, balancing) {
        match balancing.what {
            What::Load => balancer.run(Means::HandOver),
            What::Bytes { .. } => {}
        }
        balancer.run(Means::Copy);
    }
    begins
}

struct LoadBalancer<'l, 'a, 'o> {
    layout: &'l mut Layout<'a>,
    balancing: &'o LoadBalancing<'o>,
    nodes: NodeLoads,
    /// The load that must stay balanced while bytes are moved.
    beside: Option<(&'o Loads, NodeLoads)>,
    /// Shards of each node that may be changed, ascending.
    held: Vec<Vec<usize>>,
    copies: Vec<Marks>,
    primaries: Vec<Marks>,
    /// The load at which a shard is hot, in thousandths of a request per second.
    hot_from: u128,
}

impl<'l, 'a, 'o> LoadBalancer<'l, 'a, 'o> {
    fn of(layout: &'l mut Layout<'a>, balancing: &'o LoadBalancing<'o>) -> Option<Self> {
        let problem = layout.problem;
        let nodes = NodeLoads::of(layout, balancing.loads)?;
        let beside = match balancing.what {
            What::Bytes { beside: Some(loads) } => NodeLoads::of(layout, loads).map(|nodes| (loads, nodes)),
            What::Bytes { beside: None } | What::Load => None,
        };
        let shares = layout.shares(Unit::Copies);
        let marks = Targets::of(layout, &shares, balancing.upto).marks.into_iter().enumerate();
        // If a node that can't take copies went below its share, its share would fall and all others would rise.
        let least = |node| if layout.takes(node) { 0 } else { shares.ceil(node) };
        let copies = marks.map(|(node, marks)| Marks { low: marks.low.max(least(node)), ..marks }).collect();
        let shares = layout.shares(Unit::Primaries);
        let mark =
            |node| Marks { low: shares.low(node, balancing.upto), high: shares.high(node, balancing.upto) };
        let primaries = (0..problem.nodes.len()).map(mark).collect();
        let all: u128 =
            (0..problem.shards.len()).map(|shard| u128::from(balancing.loads.of_copy(shard, true))).sum();
        let hot_from =
            all.saturating_mul(balancing.hot_factor.into()) / (1_000 * problem.shards.len().max(1) as u128);
        let mut held = vec![Vec::new(); problem.nodes.len()];
        for (shard, copies) in
            layout.copies.iter().enumerate().filter(|(id, _)| is_free(layout, balancing, *id))
        {
            copies.iter().for_each(|copy| held[copy.node].push(shard));
        }
        Some(Self { layout, balancing, nodes, beside, held, copies, primaries, hot_from })
    }

    /// Relieves the most loaded nodes until none can be relieved further.
    fn run(&mut self, means: Means) {
        let mut is_closed = vec![false; self.layout.problem.nodes.len()];
        let mut closed = 0;
        while closed < MAX_CLOSED {
            let ranked = self.nodes.ranked(self.layout);
            let Some(from) = ranked.iter().copied().find(|node| !is_closed[*node]) else { return };
            if self.nodes.factor(from) <= self.balancing.stop {
                return;
            }
            let best = |class| match means {
                Means::HandOver => self.best_hand_over(from, class),
                Means::Copy => self.best_copy(from, class, &ranked),
            };
            let (neighbour, hot) = (best(Class::Neighbours), best(Class::Hot));
            let is_too_slow =
                |hot: &Change| neighbour.is_none_or(|other| hot.worth > HOT_WORTH * other.worth);
            match hot.filter(is_too_slow).or(neighbour) {
                Some(change)
                    if self.layout.for_load.len() + usize::from(change.back.is_some()) < MAX_STEPS =>
                {
                    self.make(from, change, means);
                }
                Some(_) => return,
                None => {
                    is_closed[from] = true;
                    closed += 1;
                }
            }
        }
    }

    /// Applies a change. A swap is later recognized as two adjacent steps in opposite directions. So after a single step, a swap
    /// between the same nodes starts with the half that has the same direction.
    fn make(&mut self, from: NodeIndex, change: Change, means: Means) {
        let there = (change.shard, from, change.to);
        let back = change.back.map(|shard| (shard, change.to, from));
        let is_misleading = self.layout.went_alone == Some((change.to, from));
        self.layout.went_alone = back.is_none().then_some((from, change.to));
        let halves = if is_misleading { [back, Some(there)] } else { [Some(there), back] };
        for (shard, from, to) in halves.into_iter().flatten() {
            let amount = self.amount(shard, from, means);
            if let Some((loads, nodes)) = &mut self.beside {
                let amount = nodes.fraction(loads.of_copy(shard, self.layout.leads(shard, from)));
                nodes.shift(from, to, amount);
            }
            match means {
                Means::HandOver => self.layout.promote(shard, to),
                Means::Copy => self.layout.relocate(shard, from, to),
            }
            self.layout.for_load.push((shard, self.balancing.what.why()));
            self.nodes.shift(from, to, amount);
        }
    }

    /// Returns the load, as a fraction of the total, that leaves `node` with the shard's primary role or copy.
    fn amount(&self, shard: usize, node: NodeIndex, means: Means) -> i128 {
        self.nodes.fraction(match means {
            Means::HandOver => self.balancing.loads.reads[shard],
            Means::Copy => self.balancing.loads.of_copy(shard, self.layout.leads(shard, node)),
        })
    }

    /// Returns the minimum gain for `steps` steps.
    fn cost(&self, means: Means, steps: i128) -> i128 {
        let part = match means {
            Means::HandOver => HAND_OVER_COST,
            Means::Copy => COPY_COST,
        };
        steps * ALL / (i128::from(self.nodes.counted) * part)
    }

    /// Returns the gain minus the cost of moving `given` one way and `returned`, if any, the other.
    fn worth(
        &self,
        (from, to): (NodeIndex, NodeIndex),
        given: i128,
        returned: Option<i128>,
        means: Means,
    ) -> Option<i128> {
        let (amount, steps) = (given - returned.unwrap_or(0), 1 + i128::from(returned.is_some()));
        // Moving twice the ideal amount only swaps the nodes' loads. 10% noise must not make that look worthwhile.
        let is_swap = 4 * amount > 7 * self.nodes.ideal(from, to);
        // 10% noise can make two equally loaded shards differ by this much.
        let is_noise = returned.is_some() && LEAST_NET * amount < given;
        let worth = self.nodes.gain(from, to, amount) - self.cost(means, steps);
        (amount > 0 && !is_swap && !is_noise && worth > 0).then_some(worth)
    }

    /// Returns the movable shards of `node` that the plan has not changed yet.
    fn free(&self, node: NodeIndex) -> impl Iterator<Item = usize> {
        self.held[node].iter().copied().filter(|shard| !self.layout.is_touched(*shard))
    }

    fn class(&self, shard: usize) -> Class {
        let load = u128::from(self.balancing.loads.of_copy(shard, true));
        if load >= self.hot_from { Class::Hot } else { Class::Neighbours }
    }

    /// Returns the hand-over from `from`, or swap of two, with the highest gain.
    fn best_hand_over(&self, from: NodeIndex, class: Class) -> Option<Change> {
        // Per target: the primaries that it could hand over to `from`, with the fewest reads first.
        let mut backs: Vec<Vec<Amount>> = vec![Vec::new(); self.held.len()];
        for shard in self.free(from) {
            let copies = &self.layout.copies[shard];
            if copies.iter().skip(1).any(|copy| copy.node == from && self.layout.may_lead(shard, copy)) {
                let primary = copies[0].node;
                backs[primary].push((self.amount(shard, primary, Means::HandOver), shard));
            }
        }
        backs.iter_mut().for_each(|backs| backs.sort_unstable());
        // The nearest fit is the best, unless it would unbalance a collection.
        let looked_at = if self.layout.has_collections() { LOOKED_AT } else { 1 };
        let goes = |shard: &usize| self.layout.leads(*shard, from) && self.class(*shard) == class;
        let mut best: Option<Change> = None;
        for shard in self.free(from).filter(goes) {
            let amount = self.amount(shard, from, Means::HandOver);
            for copy in
                self.layout.copies[shard].iter().skip(1).filter(|copy| self.layout.may_lead(shard, copy))
            {
                let to = copy.node;
                let (below, above) = near(&backs[to], amount - self.nodes.ideal(from, to), looked_at);
                let backs = below.iter().chain(above).map(|(amount, back)| (*amount, Some(*back)));
                let alone = self.may_shift(&self.primaries, self.layout.primaries(), from, to, 1);
                for (returned, back) in backs.chain(alone.then_some((0, None))) {
                    let returned = back.map(|_| returned);
                    let worth = self.worth((from, to), amount, returned, Means::HandOver);
                    let worth =
                        worth.filter(|_| self.keeps_collections((from, to), shard, back, Means::HandOver));
                    best = best.max(worth.map(|worth| Change { worth, shard, to, back }));
                }
            }
        }
        best
    }

    /// Whether moving `moved` units from one node to the other (negative: back) leaves both counts balanced, or no worse than
    /// now.
    fn may_shift(&self, marks: &[Marks], held: &[u64], from: NodeIndex, to: NodeIndex, moved: i64) -> bool {
        let is_fit = |node: NodeIndex, change: i64| {
            let (before, after) = (held[node], held[node].saturating_add_signed(change));
            (after <= marks[node].high || after <= before) && (after >= marks[node].low || after >= before)
        };
        is_fit(from, -moved) && is_fit(to, moved)
    }

    /// Returns the move of a copy from `from`, or swap of two, with the highest gain.
    fn best_copy(&self, from: NodeIndex, class: Class, ranked: &[NodeIndex]) -> Option<Change> {
        let mut given: Vec<Amount> = self
            .free(from)
            .filter(|shard| self.class(*shard) == class)
            .map(|shard| (self.amount(shard, from, Means::Copy), shard))
            .collect();
        given.sort_unstable_by_key(|(amount, shard)| (std::cmp::Reverse(*amount), *shard));
        given.truncate(GIVEN);
        let rack = |node: NodeIndex| self.layout.problem.nodes[node].rack;
        let coolest =
            || ranked.iter().rev().copied().filter(|node| *node != from && self.layout.takes(*node));
        let mut candidates: Vec<NodeIndex> = coolest().take(MAX_TARGETS.0).collect();
        candidates.extend(coolest().filter(|node| rack(*node) == rack(from)).take(MAX_TARGETS.1));
        candidates.sort_unstable();
        candidates.dedup();
        let of_target = |to| self.best_copy_to(from, to, &given);
        candidates.into_iter().filter_map(of_target).max()
    }

    fn best_copy_to(&self, from: NodeIndex, to: NodeIndex, given: &[Amount]) -> Option<Change> {
        let mut backs: Vec<Amount> = match self.layout.takes(from) {
            true => self.free(to).map(|shard| (self.amount(shard, to, Means::Copy), shard)).collect(),
            false => Vec::new(),
        };
        backs.sort_unstable();
        // Search primaries separately: if their counts are tight, only a primary can be swapped for a primary.
        let (led, others): (Vec<_>, Vec<_>) =
            backs.into_iter().partition(|(_, back)| self.layout.leads(*back, to));
        let mut best: Option<Change> = None;
        for (amount, shard) in given.iter().copied().filter(|(_, shard)| self.may_go(*shard, from, to)) {
            let change = |returned: i128, back: Option<usize>| {
                let worth = self.worth((from, to), amount, back.map(|_| returned), Means::Copy)?;
                let fits = back.is_none_or(|back| self.may_go(back, to, from))
                    && self.keeps_counts(from, to, shard, back)
                    && self.keeps_collections((from, to), shard, back, Means::Copy)
                    && self.keeps_load(from, to, shard, back);
                fits.then_some(Change { worth, shard, to, back })
            };
            let exchange = |(returned, back): &Amount| change(*returned, Some(*back));
            best = best.max(change(0, None));
            for backs in [&led, &others] {
                let wanted = amount - self.nodes.ideal(from, to);
                let (below, above) = near(backs, wanted, self.balancing.what.looked_at());
                // The gain falls with the distance from `wanted`, so the first fit on each side is the best one there.
                best = best.max(below.iter().rev().find_map(exchange)).max(above.iter().find_map(exchange));
            }
        }
        best
    }

    /// Whether the hard rules allow the move.
    fn may_go(&self, shard: usize, from: NodeIndex, to: NodeIndex) -> bool {
        self.layout.may_take(shard, to)
            && self.layout.may_inherit(shard, from, to)
            && self.layout.is_spread(shard, to, Some(from), Counting::All)
    }

    fn keeps_counts(&self, from: NodeIndex, to: NodeIndex, shard: usize, back: Option<usize>) -> bool {
        let copies = i64::from(back.is_none());
        let led = |shard: usize, node: NodeIndex| i64::from(self.layout.leads(shard, node));
        let primaries = led(shard, from) - back.map_or(0, |back| led(back, to));
        self.may_shift(&self.copies, self.layout.count(), from, to, copies)
            && self.may_shift(&self.primaries, self.layout.primaries(), from, to, primaries)
    }

    /// Whether the change keeps the collections of both shards balanced.
    fn keeps_collections(
        &self,
        (from, to): (NodeIndex, NodeIndex),
        shard: usize,
        back: Option<usize>,
        means: Means,
    ) -> bool {
        let layout = &*self.layout;
        let copies = i64::from(means == Means::Copy);
        let led = |shard: usize, node: NodeIndex| i64::from(layout.leads(shard, node));
        let fits =
            |shard, moved| layout.keeps_collection_within(self.balancing.upto, shard, (from, to), moved);
        match back {
            Some(back) if layout.scope_of(back) == layout.scope_of(shard) => {
                fits(shard, (0, led(shard, from) - led(back, to)))
            }
            Some(back) => fits(shard, (copies, led(shard, from))) && fits(back, (-copies, -led(back, to))),
            None => fits(shard, (copies, led(shard, from))),
        }
    }

    /// Whether a change for bytes keeps the request load balanced.
    fn keeps_load(&self, from: NodeIndex, to: NodeIndex, shard: usize, back: Option<usize>) -> bool {
        self.beside.as_ref().is_none_or(|(loads, nodes)| {
            let load = |shard, node| nodes.fraction(loads.of_copy(shard, self.layout.leads(shard, node)));
            let amount = load(shard, from) - back.map_or(0, |back| load(back, to));
            let upto = self.balancing.stop;
            nodes.bears(to, amount, upto) && nodes.bears(from, -amount, upto)
        })
    }
}

/// Whether the plan may change the shard for its load, or its bytes.
fn is_free(layout: &Layout<'_>, balancing: &LoadBalancing<'_>, shard: usize) -> bool {
    let spec = &layout.problem.shards[shard];
    spec.usage == ShardUse::Open
        && spec.has_primary
        && !balancing.loads.rests[shard]
        && !layout.is_touched(shard)
}

/// Returns up to `each` entries below `wanted`, and up to `each` at or above it.
fn near(sorted: &[Amount], wanted: i128, each: usize) -> (&[Amount], &[Amount]) {
    let middle = sorted.partition_point(|(amount, _)| *amount < wanted);
    let first = middle.saturating_sub(each);
    let last = middle.saturating_add(each).min(sorted.len());
    (&sorted[first..middle], &sorted[middle..last])
}
