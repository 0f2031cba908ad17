//! Balances the number of copies per node, with the fewest moves.
//!
//! Each node has a *share*: the fractional number of copies that it should hold (`shares.rs`). The planner derives a range of
//! acceptable numbers from that share. The node counts as balanced if its number of copies is in that range, from the *low mark*
//! to the *high mark* inclusive. A node above its high mark has a *surplus*, and a node below its low mark has a *deficit*. A
//! balanced node may have *slack*: it may take copies until it holds `ceil(share)`, or give copies away until it holds
//! `floor(share)`.
//!
//! Balancing is a min-cost flow problem. For each copy, an edge leads from the node that holds the copy to every node that may
//! take the copy. A plan is a flow from surplus to deficit, possibly through nodes with slack. The cost of a plan is the number
//! of copies that end up on a different node.
//!
//! Balancing tries changes in this order:
//!
//! 1. Changes that add no transfer. If the plan already creates or moves a copy (a *fresh* copy), that copy can get a different
//!    target. The plan can also leave a moved copy in place, and move another copy of the same shard instead.
//! 2. Direct moves, first out of the fullest nodes, and then into the emptiest.
//! 3. The cheapest chain of moves through other nodes ([`super::chain`]), if the rules for zones, racks or free space forbid a
//!    direct move.
//!
//! If an unrestricted search finds no chain, none of the nodes that it visited has a path to a node that can take another copy. No
//! later chain can pass through the visited nodes, so a second search from them would fail too. That doesn't hold for a search that
//! is limited to one transfer, so the searches are repeated until they improve nothing.
//!
//! Each move or chain reduces a surplus or a deficit by one, and unbalances no other node, so balancing terminates.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::bound::Marks;
use super::layout::{Counting, Layout, Unit};
use super::problem::NodeIndex;
use super::shares::Shares;

/// The most moves that [`balance_by_scans`] makes. Beyond that, an index is faster.
const MAX_SCANS: u64 = 4;

/// Each node's limits on its number of copies, derived from the shares.
#[derive(Debug)]
pub(crate) struct Targets<'s> {
    pub(crate) shares: &'s Shares,
    /// A node outside of these is unbalanced.
    pub(crate) marks: Vec<Marks>,
    /// A balanced node may give copies down to this number.
    keep: Vec<u64>,
    /// A balanced node may take copies up to this number.
    fill: Vec<u64>,
}

impl<'s> Targets<'s> {
    pub(crate) fn of(layout: &Layout<'_>, shares: &'s Shares, upto_thousandths: u64) -> Self {
        // This runs several times for each collection, so it visits the nodes only once.
        let nodes = layout.usage().iter().zip(&layout.problem.nodes).enumerate();
        let (marks, keep, fill) = nodes
            .map(|(node, (usage, spec))| {
                let high = if usage.gives() { shares.high(node, upto_thousandths) } else { u64::MAX };
                let (floor, ceil) = (shares.floor(node), shares.ceil(node));
                if usage.takes() && spec.capacity > 0 {
                    (Marks { low: shares.low(node, upto_thousandths), high }, floor, ceil)
                } else {
                    // Its share is capped by its count, so going below the share would lower it.
                    (Marks { low: 0, high }, ceil, 0)
                }
            })
            .collect();
        Self { shares, marks, keep, fill }
    }

    /// Whether any node is outside of its marks.
    pub(crate) fn are_missed(&self, layout: &Layout<'_>) -> bool {
        let nodes = layout.count().iter().zip(&self.marks);
        nodes.into_iter().any(|(count, marks)| *count > marks.high || *count < marks.low)
    }
}

/// Returns what [`Targets::are_missed`] would, without storing the marks of each node. Most collections need none.
pub(crate) fn are_copies_uneven(layout: &Layout<'_>, shares: &Shares, upto_thousandths: u64) -> bool {
    layout.count().iter().enumerate().any(|(node, held)| {
        (shares.is_above(node, *held, upto_thousandths) && layout.usage()[node].gives())
            || (shares.is_below(node, *held, upto_thousandths) && layout.takes(node))
    })
}

/// Makes the direct moves that balance a collection, if it needs only a few. Each costs a scan of the nodes and of the collection's
/// shards. That is cheaper than indexing them for a [`Balancer`], which matters when a new node affects every collection.
pub(crate) fn balance_by_scans(layout: &mut Layout<'_>, targets: &Targets<'_>) {
    let nodes = 0..layout.count().len();
    let marked = || layout.count().iter().zip(&targets.marks);
    let too_many: u64 = marked().map(|(count, marks)| count.saturating_sub(marks.high)).sum();
    let too_few: u64 = marked().map(|(count, marks)| marks.low.saturating_sub(*count)).sum();
    // Redirecting a fresh copy would be free, and only a `Balancer` does that.
    if too_many.max(too_few) > MAX_SCANS || !layout.touched().is_empty() {
        return;
    }
    for _ in 0..too_many.max(too_few) {
        let (count, usage) = (layout.count(), layout.usage());
        let fullness = |node: NodeIndex| layout.fullness(Unit::Copies, targets.shares, node);
        let is_spare = |node: &NodeIndex| count[*node] > targets.keep[*node] && usage[*node].gives();
        let sources = nodes.clone().filter(is_spare);
        let from = sources.max_by_key(|node| (count[*node] > targets.marks[*node].high, fullness(*node)));
        let sinks = nodes.clone().filter(|node| count[*node] < targets.fill[*node]);
        let to = sinks.min_by_key(|node| (count[*node] >= targets.marks[*node].low, fullness(*node)));
        let Some((from, to)) = from.zip(to) else { return };
        let fits = |shard: &usize| {
            layout.stands_on(*shard, from)
                && layout.is_movable(*shard)
                && layout.may_take(*shard, to)
                && layout.may_pass(*shard, from, to)
                && layout.is_spread(*shard, to, Some(from), Counting::All)
        };
        let Some(shard) = layout.shards().filter(fits).min_by_key(|shard| layout.leads(*shard, from)) else {
            return;
        };
        layout.relocate(shard, from, to);
    }
}

/// Candidate targets per rack, ordered by how far they are below their share.
#[derive(Debug, Default)]
struct Sinks {
    nodes: Vec<BTreeSet<(i128, NodeIndex)>>,
    racks: BTreeSet<(i128, usize)>,
}

impl Sinks {
    fn change(&mut self, rack: usize, change: impl FnOnce(&mut BTreeSet<(i128, NodeIndex)>) -> bool) {
        let before = self.nodes[rack].first().map(|(excess, _)| (*excess, rack));
        change(&mut self.nodes[rack]);
        let now = self.nodes[rack].first().map(|(excess, _)| (*excess, rack));
        if before != now {
            if let Some(key) = before {
                self.racks.remove(&key);
            }
            self.racks.extend(now);
        }
    }

    /// Returns the emptiest node that may take the copy of `shard` from `from`.
    fn sink(&self, layout: &Layout<'_>, shard: usize, from: NodeIndex) -> Option<NodeIndex> {
        self.racks.iter().find_map(|(_, rack)| {
            if !layout.is_spread_in(shard, *rack, Some(from), Counting::All) {
                return None;
            }
            self.nodes[*rack]
                .iter()
                .map(|(_, node)| *node)
                .find(|node| layout.may_take(shard, *node) && layout.may_pass(shard, from, *node))
        })
    }
}

/// The state of a balancing pass.
#[derive(Debug)]
pub(crate) struct Balancer<'l, 'a, 's> {
    pub(crate) layout: &'l mut Layout<'a>,
    pub(crate) targets: &'s Targets<'s>,
    /// The movable shards of each node.
    pub(crate) held: Vec<Vec<usize>>,
    /// Those among them that the plan already changes. May contain duplicates, and shards that have left the node.
    pub(crate) changed: Vec<Vec<usize>>,
    /// The moves so far, as `(shard, from, to)`.
    pub(crate) moved: Vec<(usize, NodeIndex, NodeIndex)>,
    /// The total surplus above high marks, and the total deficit below low marks.
    pub(crate) too_many: u64,
    pub(crate) too_few: u64,
    over: BTreeSet<(Reverse<i128>, NodeIndex)>,
    under: Sinks,
    slack: Sinks,
    /// Nodes that can spare a copy, the fullest first.
    spare: BTreeSet<(Reverse<i128>, NodeIndex)>,
}

impl<'l, 'a, 's> Balancer<'l, 'a, 's> {
    pub(crate) fn of(layout: &'l mut Layout<'a>, targets: &'s Targets<'s>) -> Self {
        let nodes = layout.count().len();
        let racks = layout.problem.zone_of_rack.len();
        let mut held = vec![Vec::new(); nodes];
        for shard in layout.shards().filter(|shard| layout.is_movable(*shard)) {
            layout.copies[shard].iter().for_each(|copy| held[copy.node].push(shard));
        }
        let sinks = || Sinks { nodes: vec![BTreeSet::new(); racks], racks: BTreeSet::new() };
        let mut balancer = Self {
            layout,
            targets,
            held,
            changed: vec![Vec::new(); nodes],
            moved: Vec::new(),
            too_many: 0,
            too_few: 0,
            over: BTreeSet::new(),
            under: sinks(),
            slack: sinks(),
            spare: BTreeSet::new(),
        };
        (0..nodes).for_each(|node| balancer.enter(node));
        for place in 0..balancer.layout.touched().len() {
            balancer.note_changed(balancer.layout.touched()[place]);
        }
        balancer
    }

    fn note_changed(&mut self, shard: usize) {
        if self.layout.is_movable(shard) {
            self.layout.copies[shard].iter().for_each(|copy| self.changed[copy.node].push(shard));
        }
    }

    pub(super) fn is_uneven(&self) -> bool {
        self.too_many > 0 || self.too_few > 0
    }

    /// Returns the nodes with a surplus, the fullest first.
    pub(crate) fn too_full(&self) -> Vec<NodeIndex> {
        let mut full: Vec<NodeIndex> =
            (0..self.layout.count().len()).filter(|node| self.is_over(*node)).collect();
        full.sort_by_key(|node| (Reverse(self.excess(*node)), *node));
        full
    }

    fn excess(&self, node: NodeIndex) -> i128 {
        self.layout.fullness(Unit::Copies, self.targets.shares, node)
    }

    pub(crate) fn is_over(&self, node: NodeIndex) -> bool {
        self.layout.count()[node] > self.targets.marks[node].high
    }

    pub(crate) fn is_under(&self, node: NodeIndex) -> bool {
        self.layout.count()[node] < self.targets.marks[node].low
    }

    /// Whether the node can take another copy and stay balanced.
    pub(crate) fn has_slack(&self, node: NodeIndex) -> bool {
        self.layout.count()[node] < self.targets.fill[node]
    }

    /// Whether the node can give up a copy and stay balanced.
    pub(crate) fn is_spare(&self, node: NodeIndex) -> bool {
        self.layout.usage()[node].gives() && self.layout.count()[node] > self.targets.keep[node]
    }

    fn enter(&mut self, node: NodeIndex) {
        let (count, marks, excess) = (self.layout.count()[node], self.targets.marks[node], self.excess(node));
        self.too_many += count.saturating_sub(marks.high);
        self.too_few += marks.low.saturating_sub(count);
        let rack = self.layout.problem.nodes[node].rack;
        if self.is_over(node) {
            self.over.insert((Reverse(excess), node));
        }
        if self.is_spare(node) {
            self.spare.insert((Reverse(excess), node));
        }
        if self.is_under(node) {
            self.under.change(rack, |nodes| nodes.insert((excess, node)));
        } else if self.has_slack(node) {
            self.slack.change(rack, |nodes| nodes.insert((excess, node)));
        }
    }

    fn leave(&mut self, node: NodeIndex) {
        let (count, marks, excess) = (self.layout.count()[node], self.targets.marks[node], self.excess(node));
        self.too_many -= count.saturating_sub(marks.high);
        self.too_few -= marks.low.saturating_sub(count);
        let rack = self.layout.problem.nodes[node].rack;
        self.over.remove(&(Reverse(excess), node));
        self.spare.remove(&(Reverse(excess), node));
        if self.is_under(node) {
            self.under.change(rack, |nodes| nodes.remove(&(excess, node)));
        } else if self.has_slack(node) {
            self.slack.change(rack, |nodes| nodes.remove(&(excess, node)));
        }
    }

    /// Moves the copy at index `place` of `held[from]` to `to`.
    fn shift(&mut self, from: NodeIndex, place: usize, to: NodeIndex) {
        let shard = self.held[from].swap_remove(place);
        let is_news = !self.layout.is_touched(shard);
        self.leave(from);
        self.leave(to);
        self.layout.relocate(shard, from, to);
        self.enter(from);
        self.enter(to);
        self.held[to].push(shard);
        self.moved.push((shard, from, to));
        if is_news {
            self.note_changed(shard);
        } else {
            self.changed[to].push(shard);
        }
    }

    /// Moves the copy of `shard` from one node to another.
    pub(crate) fn shift_shard(&mut self, shard: usize, from: NodeIndex, to: NodeIndex) {
        if let Some(place) = self.held[from].iter().position(|held| *held == shard) {
            self.shift(from, place, to);
        }
    }

    /// Chooses a target for a surplus copy of `from`: a node with a deficit or, if the total surplus exceeds the total deficit,
    /// one with slack.
    fn sink(&self, shard: usize, from: NodeIndex) -> Option<NodeIndex> {
        let under = self.under.sink(self.layout, shard, from);
        let may_rest = self.too_many > self.too_few;
        under.or_else(|| self.slack.sink(self.layout, shard, from).filter(|_| may_rest))
    }

    /// Redirects fresh copies where that improves the balance, which costs nothing.
    pub(super) fn redirect_fresh(&mut self) {
        for place in 0..self.layout.touched().len() {
            let shard = self.layout.touched()[place];
            if self.too_many == 0 && self.too_few == 0 {
                return;
            }
            if !self.layout.is_movable(shard) {
                continue;
            }
            let nodes = self.layout.copies[shard].iter().map(|copy| copy.node);
            let sources: Vec<NodeIndex> = nodes.filter(|node| self.layout.usage()[*node].gives()).collect();
            for from in sources {
                let to = match (self.layout.is_fresh(shard, from), self.is_over(from), self.is_spare(from)) {
                    (true, true, _) => self.sink(shard, from),
                    (true, false, true) => self.under.sink(self.layout, shard, from),
                    _ => None,
                };
                if let Some(to) = to {
                    self.shift_shard(shard, from, to);
                }
            }
        }
    }

    /// Moves copies off the nodes with a surplus, the fullest first.
    pub(super) fn give(&mut self) {
        self.layout.allow_refusals();
        while let Some((_, from)) = self.over.first().copied().filter(|_| !self.layout.has_given_up()) {
            // A copy that does not fit now won't fit later, because targets only fill up. Replicas go first: they need no
            // hand-over.
            for leads in [false, true] {
                let mut place = 0;
                while self.is_over(from) && place < self.held[from].len() {
                    let shard = self.held[from][place];
                    let may_go = self.layout.leads(shard, from) == leads;
                    match self.sink(shard, from).filter(|_| may_go) {
                        Some(to) => self.shift(from, place, to),
                        None => place += 1,
                    }
                }
            }
            if self.is_over(from) {
                self.over.remove(&(Reverse(self.excess(from)), from));
            }
        }
    }

    /// Fills the nodes with a deficit, the emptiest first, from the fullest nodes.
    pub(super) fn receive(&mut self) {
        self.layout.allow_refusals();
        let mut lacking: Vec<(i128, NodeIndex)> = self.under.nodes.iter().flatten().copied().collect();
        lacking.sort_unstable();
        // Per source: the scan cursor in its shards for the current target.
        let mut looked = vec![(false, 0); self.layout.count().len()];
        for (_, to) in lacking {
            let mut asked = Vec::new();
            let mut exhausted = Vec::new();
            while self.is_under(to)
                && !self.layout.has_given_up()
                && let Some(key @ (_, from)) = self.spare.first().copied()
            {
                asked.push(from);
                match self.next_for(to, from, &mut looked[from]) {
                    Some(place) => self.shift(from, place, to),
                    None => {
                        self.spare.remove(&key);
                        exhausted.push(from);
                    }
                }
            }
            asked.into_iter().for_each(|from| looked[from] = (false, 0));
            let spare = exhausted.into_iter().filter(|from| self.is_spare(*from));
            let spare: Vec<_> = spare.map(|from| (Reverse(self.excess(from)), from)).collect();
            self.spare.extend(spare);
        }
    }

    /// Returns the index of the next shard of `from` that fits on `to`. Tries replicas before primaries.
    fn next_for(&self, to: NodeIndex, from: NodeIndex, looked: &mut (bool, usize)) -> Option<usize> {
        let rack = self.layout.problem.nodes[to].rack;
        loop {
            let (leads, place) = *looked;
            let Some(shard) = self.held[from].get(place).copied() else {
                if leads {
                    return None;
                }
                *looked = (true, 0);
                continue;
            };
            let fits = self.layout.leads(shard, from) == leads
                && self.layout.may_take(shard, to)
                && self.layout.may_pass(shard, from, to)
                && self.layout.is_spread_in(shard, rack, Some(from), Counting::All);
            if fits {
                return Some(place);
            }
            looked.1 += 1;
        }
    }
}
