//! Balances the number of copies per node with *chains* of moves. The planner uses a chain when no direct move can improve the
//! balance. In a chain, node A gives a copy to node B, B gives another copy to node C, and so on. A shortest-path search over the
//! nodes finds the cheapest chain.
//!
//! For each copy, an edge leads from the node that holds the copy to every node that may take the copy. An edge costs 1 if the
//! move adds a transfer to the plan, and 0 otherwise. A move adds no transfer in two cases:
//!
//! - The plan already creates or moves this copy, so the move only changes the copy's target.
//! - The target had a copy of the shard before the plan, and can simply keep that copy.
//!
//! Among the cheapest chains, the one with the fewest moves wins.
//!
//! Some nodes can gain or lose one copy and still be balanced. A chain may leave an extra copy on one such node, and continue by
//! taking a copy from another. The search models this jump as a path through a virtual node, the *hub*.
//!
//! A search examines each combination of a copy and a target rack at most once. The search stops at the first node that can
//! receive a copy without passing another copy on.
//!
//! Caveat: the search checks each move in isolation, so two moves of the same shard in one chain may conflict. After such a
//! conflict, the search is repeated without one of the two moves. There are at most [`MAX_RETRIES`] such repetitions, so the
//! planner may miss an existing chain.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::balance::Balancer;
use super::layout::Counting;
use super::problem::NodeIndex;

/// Maximum number of searches per balancing pass that are repeated after a conflict. Each may scan every copy.
const MAX_RETRIES: u32 = 64;

/// A chain's number of transfers, then its number of moves.
type Cost = (u32, u32);

/// How a node was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Via {
    /// The search began here.
    Start,
    /// By moving a copy from another node.
    Move { shard: usize, from: NodeIndex },
    /// Through the hub: it gives up a copy because another node took one.
    Hub,
}

/// A move of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Link {
    shard: usize,
    from: NodeIndex,
    to: NodeIndex,
}

/// What a search found.
enum Found {
    /// The chain's moves, from the start.
    Chain(Vec<Link>),
    /// No chain leads from these nodes to a target.
    Nothing(Vec<NodeIndex>),
}

/// Relieves nodes with too many copies, then fills nodes with too few, by chains of at most `most` transfers. A zero-cost chain
/// only redirects changes that the plan already makes.
pub(crate) fn balance_by_chains(balancer: &mut Balancer<'_, '_, '_>, most: u32) {
    let mut chains =
        Chains { closed: vec![false; balancer.layout.count().len()], most, retries: MAX_RETRIES };
    balancer.layout.allow_refusals();
    for start in balancer.too_full() {
        while balancer.is_over(start) && !chains.closed[start] && chains.follow(balancer, Some(start)) {}
    }
    while balancer.too_few > 0 && chains.follow(balancer, None) {}
}

/// State shared by the searches of one balancing pass.
struct Chains {
    /// Nodes from which no chain leads to a target.
    closed: Vec<bool>,
    most: u32,
    /// Remaining retries after conflicts.
    retries: u32,
}

impl Chains {
    /// Finds and applies one chain, from `start` or from any node that can spare a copy. Returns whether it found one.
    ///
    /// If two moves of the same shard conflict, nothing is moved, and the search is repeated without the conflicting link.
    fn follow(&mut self, balancer: &mut Balancer<'_, '_, '_>, start: Option<NodeIndex>) -> bool {
        let mut barred = Vec::new();
        loop {
            if balancer.layout.has_given_up() {
                return false;
            }
            match Search::new(balancer, &self.closed, &barred, self.most).run(start) {
                Found::Chain(links) => match shift_along(balancer, &links) {
                    Ok(()) => return true,
                    Err(link) if self.retries > 0 => {
                        self.retries -= 1;
                        barred.push(link);
                    }
                    Err(_) => {
                        start.into_iter().for_each(|start| self.closed[start] = true);
                        return false;
                    }
                },
                Found::Nothing(reached) => {
                    // Later searches can't reach a target from these nodes either, unless this search was restricted.
                    let is_whole = (self.most == 0 || self.most == u32::MAX) && barred.is_empty();
                    let reached = reached.into_iter().filter(|node| is_whole || Some(*node) == start);
                    reached.for_each(|node| self.closed[node] = true);
                    return false;
                }
            }
        }
    }
}

/// Applies the chain's moves. If a link does not fit, rolls back and returns that link.
fn shift_along(balancer: &mut Balancer<'_, '_, '_>, links: &[Link]) -> Result<(), Link> {
    let fits = |balancer: &Balancer<'_, '_, '_>, link: &Link| {
        (balancer.layout.may_take(link.shard, link.to) || balancer.layout.may_keep(link.shard, link.to))
            && balancer.layout.may_pass(link.shard, link.from, link.to)
            && balancer.layout.is_spread(link.shard, link.to, Some(link.from), Counting::All)
    };
    // Apply from the end, so that each move finds space on its target.
    for (place, link) in links.iter().enumerate().rev() {
        if !fits(balancer, link) {
            let moved = &links[place + 1..];
            moved.iter().for_each(|link| balancer.shift_shard(link.shard, link.to, link.from));
            return Err(*link);
        }
        balancer.shift_shard(link.shard, link.from, link.to);
    }
    Ok(())
}

struct Search<'c, 'v, 'l, 'a, 's> {
    balancer: &'v Balancer<'l, 'a, 's>,
    closed: &'c [bool],
    /// Links that no chain may have.
    barred: &'c [Link],
    most: u32,
    label: Vec<Option<(Cost, Via)>>,
    /// The cheapest node reached so far at which a chain may end.
    found: Option<(Cost, NodeIndex)>,
    /// The node that took the extra copy on entering the hub.
    hub: Option<NodeIndex>,
    is_hub_reached: bool,
    queue: BinaryHeap<Reverse<(Cost, NodeIndex)>>,
    /// Candidate targets per rack that no zero-cost edge has reached yet.
    free: Vec<Vec<NodeIndex>>,
    /// Candidate targets per rack that no edge with a transfer has reached yet.
    fresh: Vec<Vec<NodeIndex>>,
}

impl<'c, 'v, 'l, 'a, 's> Search<'c, 'v, 'l, 'a, 's> {
    fn new(balancer: &'v Balancer<'l, 'a, 's>, closed: &'c [bool], barred: &'c [Link], most: u32) -> Self {
        let nodes = balancer.layout.count().len();
        let mut candidates = vec![Vec::new(); balancer.layout.problem.zone_of_rack.len()];
        for node in (0..nodes).filter(|node| balancer.layout.takes(*node) && !closed[*node]) {
            candidates[balancer.layout.problem.nodes[node].rack].push(node);
        }
        Self {
            balancer,
            closed,
            barred,
            most,
            label: vec![None; nodes],
            found: None,
            hub: None,
            is_hub_reached: false,
            queue: BinaryHeap::new(),
            free: candidates.clone(),
            fresh: candidates,
        }
    }

    fn run(mut self, start: Option<NodeIndex>) -> Found {
        match start {
            Some(start) => self.reach(start, (0, 0), Via::Start),
            None => self.reach_by_hub((0, 0), None),
        }
        while let Some(Reverse((cost, node))) = self.queue.pop() {
            if self.label[node].is_none_or(|(best, _)| best != cost) {
                continue;
            }
            if let Some((_, end)) = self.found.filter(|(found, _)| *found <= cost) {
                return Found::Chain(self.chain(end));
            }
            if self.balancer.has_slack(node) && !self.is_hub_reached {
                // If the nodes with too few copies can absorb the whole surplus, nodes with slack are only a fallback.
                if start.is_some() && self.balancer.too_many > self.balancer.too_few {
                    return Found::Chain(self.chain(node));
                }
                self.reach_by_hub(cost, Some(node));
            }
            self.expand(node, cost);
        }
        if let Some((_, end)) = self.found {
            return Found::Chain(self.chain(end));
        }
        if let Some(target) = self.hub.filter(|_| start.is_some()) {
            return Found::Chain(self.chain(target));
        }
        let reached = (0..self.label.len()).filter(|node| self.label[*node].is_some());
        Found::Nothing(reached.collect())
    }

    /// Relaxes the node's label with `cost`.
    fn reach(&mut self, node: NodeIndex, cost: Cost, via: Via) {
        if cost.0 <= self.most && self.label[node].is_none_or(|(best, _)| cost < best) {
            self.label[node] = Some((cost, via));
            if self.balancer.is_under(node) && self.found.is_none_or(|(found, _)| cost < found) {
                self.found = Some((cost, node));
            }
            self.queue.push(Reverse((cost, node)));
        }
    }

    fn reach_by_hub(&mut self, cost: Cost, target: Option<NodeIndex>) {
        self.is_hub_reached = true;
        self.hub = target;
        for node in (0..self.label.len()).filter(|node| Some(*node) != target && !self.closed[*node]) {
            if self.balancer.is_spare(node) {
                self.reach(node, cost, Via::Hub);
            }
        }
    }

    /// Relaxes the edges of each copy on `node`.
    fn expand(&mut self, node: NodeIndex, (cost, moves): Cost) {
        let balancer = self.balancer;
        let layout = &*balancer.layout;
        if !layout.usage()[node].gives() || layout.has_given_up() {
            return;
        }
        // Skip paths that can't be cheaper than the chain already found.
        let most = self.found.map_or(self.most, |(found, _)| self.most.min(found.0.saturating_sub(1)));
        let held = if cost < most { &balancer.held } else { &balancer.changed };
        for shard in held[node].iter().copied().filter(|shard| layout.stands_on(*shard, node)) {
            let spec = &layout.problem.shards[shard];
            let is_free = layout.is_new(shard) || layout.is_fresh(shard, node);
            let price = if is_free { cost } else { cost + 1 };
            let racks = if price > self.most { 0 } else { self.free.len() };
            for rack in 0..racks {
                let open = if is_free { &self.free[rack] } else { &self.fresh[rack] };
                if open.is_empty() || !layout.is_spread_in(shard, rack, Some(node), Counting::All) {
                    continue;
                }
                let fits = |to: NodeIndex| {
                    layout.may_take(shard, to)
                        && layout.may_pass(shard, node, to)
                        && !self.barred.contains(&Link { shard, from: node, to })
                };
                let open = if is_free { &mut self.free[rack] } else { &mut self.fresh[rack] };
                let reached: Vec<NodeIndex> = open.extract_if(.., |to| fits(*to)).collect();
                for to in reached {
                    self.reach(to, (price, moves + 1), Via::Move { shard, from: node });
                }
            }
            // Returning to a node that had a copy before is free, whichever copy of the shard leaves instead.
            for to in spec.copies.iter().map(|copy| copy.node).filter(|_| !is_free) {
                if layout.may_keep(shard, to)
                    && layout.may_pass(shard, node, to)
                    && !self.closed[to]
                    && !self.barred.contains(&Link { shard, from: node, to })
                    && layout.is_spread(shard, to, Some(node), Counting::All)
                {
                    self.reach(to, (cost, moves + 1), Via::Move { shard, from: node });
                }
            }
        }
    }

    /// Reconstructs the moves from the start to `end`.
    fn chain(&self, end: NodeIndex) -> Vec<Link> {
        let mut links = Vec::new();
        let mut node = end;
        while let Some((_, via)) = self.label[node] {
            match via {
                Via::Start => break,
                Via::Move { shard, from } => {
                    links.push(Link { shard, from, to: node });
                    node = from;
                }
                Via::Hub => match self.hub {
                    Some(target) => node = target,
                    None => break,
                },
            }
        }
        links.reverse();
        links
    }
}
