//! Balances the number of primaries per node, by planning handovers to in-sync copies.
//!
//! If no direct handover helps, the planner uses the shortest chain: node A hands one shard over to node B, B hands another shard
//! over to node C, and so on.
//!
//! A search for a chain starts at a node with too many primaries, and looks for a node that can take one more. A search can also
//! start at a node with too few primaries, and look for a node that can spare one.
//!
//! A search may find no chain. A later search from any of the visited nodes would then fail too. So the visited nodes are marked
//! as *closed*, and the rest of this balancing pass skips them.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use smallvec::SmallVec;

use super::layout::{Layout, Unit};
use super::problem::{Copy, NodeIndex};
use super::shares::Shares;

/// Which way a chain of hand-overs is searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// From a node that has too many primaries.
    Giving,
    /// To a node that has too few.
    Taking,
}

/// A hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Link {
    shard: usize,
    from: NodeIndex,
    to: NodeIndex,
}

/// Whether a node's number of primaries is outside of `upto_thousandths` of its share.
pub(crate) fn are_uneven(layout: &Layout<'_>, shares: &Shares, upto_thousandths: u64) -> bool {
    let nodes = layout.primaries().iter().zip(layout.usage()).enumerate();
    nodes.filter(|(_, (_, usage))| usage.leads()).any(|(node, (held, _))| {
        shares.is_above(node, *held, upto_thousandths) || shares.is_below(node, *held, upto_thousandths)
    })
}

/// Hands primaries over until all nodes are within `upto_thousandths`, or no further improvement is possible.
pub(crate) fn balance_primaries(layout: &mut Layout<'_>, shares: &Shares, upto_thousandths: u64) {
    let mut balancer = Balancer::of(layout, shares, upto_thousandths);
    for way in [Way::Giving, Way::Taking] {
        // Each round improves the balance or closes a node, so the loop terminates.
        while let Some(node) = balancer.worst(way) {
            match balancer.chain(node, way) {
                Ok(links) => balancer.hand_over(&links),
                Err(reached) => balancer.close(reached),
            }
        }
    }
}

struct Balancer<'l, 'a, 's> {
    layout: &'l mut Layout<'a>,
    shares: &'s Shares,
    upto: u64,
    /// Each node's shards whose primary may change. In a large cluster, a node has only a few of each collection.
    held: Vec<SmallVec<usize, 4>>,
    over: BTreeSet<(Reverse<i128>, NodeIndex)>,
    under: BTreeSet<(i128, NodeIndex)>,
    is_closed: Vec<bool>,
}

impl<'l, 'a, 's> Balancer<'l, 'a, 's> {
    fn of(layout: &'l mut Layout<'a>, shares: &'s Shares, upto: u64) -> Self {
        let nodes = layout.count().len();
        let mut held = vec![SmallVec::new(); nodes];
        for shard in layout.shards().filter(|shard| layout.is_movable(*shard)) {
            layout.copies[shard].iter().for_each(|copy| held[copy.node].push(shard));
        }
        let (over, under, is_closed) = (BTreeSet::new(), BTreeSet::new(), vec![false; nodes]);
        let mut balancer = Self { layout, shares, upto, held, over, under, is_closed };
        (0..nodes).for_each(|node| balancer.enter(node));
        balancer
    }

    fn leads(&self, node: NodeIndex) -> bool {
        self.layout.usage()[node].leads()
    }

    fn excess(&self, node: NodeIndex) -> i128 {
        self.layout.fullness(Unit::Primaries, self.shares, node)
    }

    fn enter(&mut self, node: NodeIndex) {
        if !self.leads(node) || self.is_closed[node] {
            return;
        }
        if self.layout.primaries()[node] > self.shares.high(node, self.upto) {
            self.over.insert((Reverse(self.excess(node)), node));
        }
        if self.layout.primaries()[node] < self.shares.low(node, self.upto) {
            self.under.insert((self.excess(node), node));
        }
    }

    fn leave(&mut self, node: NodeIndex) {
        self.over.remove(&(Reverse(self.excess(node)), node));
        self.under.remove(&(self.excess(node), node));
    }

    /// The fullest of those that have too many, or the emptiest of those that have too few.
    fn worst(&self, way: Way) -> Option<NodeIndex> {
        match way {
            Way::Giving => self.over.first().map(|(_, node)| *node),
            Way::Taking => self.under.first().map(|(_, node)| *node),
        }
    }

    fn close(&mut self, reached: Vec<NodeIndex>) {
        for node in reached {
            self.leave(node);
            self.is_closed[node] = true;
        }
    }

    fn hand_over(&mut self, links: &[Link]) {
        for link in links {
            self.leave(link.from);
            self.leave(link.to);
            self.layout.promote(link.shard, link.to);
            self.enter(link.from);
            self.enter(link.to);
        }
    }

    /// Finds the shortest chain from `start` to a node that can take a primary or, for `Taking`, to `start` from one that can
    /// give one. Returns all reached nodes as the error if there is none.
    fn chain(&self, start: NodeIndex, way: Way) -> Result<Vec<Link>, Vec<NodeIndex>> {
        // Per node: the shard by which it was reached, and its predecessor.
        let mut reached: Vec<Option<(usize, NodeIndex)>> = vec![None; self.layout.count().len()];
        let mut queue = VecDeque::from([start]);
        let mut seen = vec![start];
        while let Some(node) = queue.pop_front() {
            let mut best: Option<(i128, NodeIndex)> = None;
            for shard in self.held[node].iter().copied() {
                self.each_neighbour(shard, node, way, |next| {
                    if next == start || reached[next].is_some() || self.is_closed[next] {
                        return;
                    }
                    reached[next] = Some((shard, node));
                    seen.push(next);
                    queue.push_back(next);
                    let (is_end, worth) = match way {
                        Way::Giving => {
                            (self.layout.primaries()[next] < self.shares.ceil(next), self.excess(next))
                        }
                        Way::Taking => {
                            (self.layout.primaries()[next] > self.shares.floor(next), -self.excess(next))
                        }
                    };
                    if is_end && best.is_none_or(|best| (worth, next) < best) {
                        best = Some((worth, next));
                    }
                });
            }
            if let Some((_, end)) = best {
                return Ok(links(&reached, start, end, way));
            }
        }
        Err(seen)
    }

    /// Visits the nodes that can receive the primary role of `shard` from `node` (`Giving`), or pass it to `node` (`Taking`).
    fn each_neighbour(&self, shard: usize, node: NodeIndex, way: Way, mut each: impl FnMut(NodeIndex)) {
        let Some((primary, others)) = self.layout.copies[shard].split_first() else { return };
        let may_pass = |to: &Copy| {
            self.layout.may_lead(shard, to)
                && self.layout.spares_preference(Unit::Primaries, shard, primary.node, to.node)
                && self.layout.spares_collection(Unit::Primaries, shard, primary.node, to.node)
                && self.layout.spares_resources(Unit::Primaries, shard, primary.node, to.node)
        };
        match way {
            Way::Giving if primary.node == node => {
                others.iter().filter(|copy| may_pass(copy)).for_each(|copy| each(copy.node));
            }
            Way::Taking if primary.node != node && self.leads(primary.node) => {
                if others.iter().any(|copy| copy.node == node && may_pass(copy)) {
                    each(primary.node);
                }
            }
            Way::Giving | Way::Taking => {}
        }
    }
}

fn links(reached: &[Option<(usize, NodeIndex)>], start: NodeIndex, end: NodeIndex, way: Way) -> Vec<Link> {
    let mut links = Vec::new();
    let mut node = end;
    // Each step goes one node back, and no node is reached from a later one.
    while let Some((shard, before)) = reached[node].filter(|_| node != start) {
        links.push(match way {
            Way::Giving => Link { shard, from: before, to: node },
            Way::Taking => Link { shard, from: node, to: before },
        });
        node = before;
    }
    links
}
