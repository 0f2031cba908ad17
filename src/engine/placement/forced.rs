//! Plans the repair of shards. A shard needs repair if it violates a placement rule (`placement.rs`) or has the wrong number of
//! copies. Repairs are *forced*: the planner makes them whether or not the cluster is balanced. The planner:
//!
//! - removes copies beyond the replication factor;
//! - replaces the copies on draining nodes, on nodes that their collection excludes, and on nodes that have been down for too long;
//! - adds missing copies;
//! - spreads copies that needlessly share a rack.
//!
//! The planning time is proportional to the number of repairs. A healthy shard is checked once.
//!
//! Each new copy goes to the eligible node with the fewest copies for its weight. This greedy choice never leaves the shard's
//! remaining copies without an allowed zone and rack, because each rack lies within one zone (`caps.rs`). An impaired node gets a
//! copy only if no other node can take it. A node that has a read-only duplicate comes first.
//!
//! Caveat: the planner removes a shard's excess copies before it places new ones. So it may remove an out-of-sync copy from the
//! very node that would be the best target for a new copy of that shard.

use super::candidates::{Candidates, load, primary_load};
use super::layout::{Counting, Crowd, Layout};
use super::problem::{Blocked, Copy, NodeIndex, NodeUse, ShardUse};

/// The shards that could not be repaired, each with the reason.
pub(crate) type Unplaced = Vec<(usize, Blocked)>;

/// The [`safety`] of a shard with exactly its wanted copies. It is more than any replication factor.
pub(crate) const COMPLETE: usize = 1 << 16;

/// Ranks a shard by its in-sync copies on reachable nodes. The fewer, the more the shard is at risk. A shard that has all its
/// wanted copies ranks after every shard that lacks some, even if its collection wants only one.
pub(crate) fn safety(layout: &Layout<'_>, shard: usize) -> usize {
    let spec = &layout.problem.shards[shard];
    let answers = |copy: &&Copy| copy.in_sync && layout.problem.nodes[copy.node].usage.is_up();
    let working = spec.copies.iter().filter(answers).count();
    working.checked_sub(layout.problem.factor(shard)).map_or(working, |surplus| COMPLETE + surplus)
}

/// Restores the rules, starting with the shards that are most at risk. Among those, large ones go first, while there is room.
pub(crate) fn force(layout: &mut Layout<'_>) -> Unplaced {
    let wrong = (0..layout.problem.shards.len()).filter(|shard| is_wrong(layout, *shard)).collect();
    force_these(layout, wrong)
}

/// Like `force`, for the given shards only.
pub(crate) fn force_these(layout: &mut Layout<'_>, mut shards: Vec<usize>) -> Unplaced {
    let mut unplaced = Vec::new();
    shards.sort_by_cached_key(|shard| {
        let magnitude = layout.problem.shards[*shard].size.magnitude();
        (safety(layout, *shard), std::cmp::Reverse(magnitude), layout.scope_of(*shard), *shard)
    });
    let (specs, outer) = (&layout.problem.shards, layout.scope);
    for run in shards.chunk_by(|one, next| specs[*one].collection == specs[*next].collection) {
        layout.scope = layout.scope_of(run[0]);
        let mut candidates = Candidates::of(layout, run.len());
        for shard in run.iter().copied() {
            let mut force = Force { layout, candidates: &mut candidates, shard };
            let blocked = match specs[shard].usage {
                ShardUse::Initializing | ShardUse::Pinned => None,
                ShardUse::Unavailable => Some(Blocked::Unavailable),
                ShardUse::Unassigned => {
                    let added = force.add_missing();
                    force.lead();
                    added
                }
                ShardUse::Open => force.repair(),
            };
            unplaced.extend(blocked.map(|why| (shard, why)));
        }
    }
    layout.scope = outer;
    unplaced
}

/// Returns whether the shard violates a rule.
fn is_wrong(layout: &Layout<'_>, shard: usize) -> bool {
    let spec = &layout.problem.shards[shard];
    match spec.usage {
        ShardUse::Initializing | ShardUse::Pinned => return false,
        ShardUse::Unavailable | ShardUse::Unassigned => return true,
        ShardUse::Open => {}
    }
    if spec.copies.len() != layout.problem.factor(shard) || !spec.idle.is_empty() {
        return true;
    }
    let is_bad = |copy: &Copy| !layout.problem.usage(shard, copy.node).keeps();
    let is_crowded = || spec.copies.iter().any(|copy| is_crowded(layout, shard, copy.node));
    spec.copies.iter().any(is_bad) || (layout.may_be_crowded(shard) && is_crowded())
}

/// Returns whether this copy's zone or rack exceeds its cap.
fn is_crowded(layout: &Layout<'_>, shard: usize, node: NodeIndex) -> bool {
    let usage = layout.problem.usage(shard, node);
    usage.gives() && layout.crowding(shard, node) > 0
}

/// Removes idle copies if the shard has all wanted copies, or if they can't be refilled. Runs after all copies are placed,
/// because balancing may redirect a copy that was going to refill an idle one.
pub(crate) fn remove_idle(layout: &mut Layout<'_>) {
    let problem = layout.problem;
    for (shard, spec) in problem.shards.iter().enumerate() {
        let has_all = layout.copies[shard].len() >= problem.factor(shard);
        for node in spec.idle.iter().copied().filter(|_| spec.usage == ShardUse::Open) {
            // A collection's rules alone never remove a copy that has no replacement.
            let may_go = has_all || !problem.nodes[node].usage.keeps();
            if may_go && !layout.stands_on(shard, node) {
                layout.drop_idle(shard, node);
            }
        }
    }
}

/// Whether removing a surplus copy may reduce fault tolerance ([`Layout::narrows`]).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Narrowing {
    Forbidden,
    Allowed,
}

/// One shard whose rules are being restored.
struct Force<'f, 'a> {
    layout: &'f mut Layout<'a>,
    candidates: &'f mut Candidates,
    shard: usize,
}

impl Force<'_, '_> {
    fn usage(&self, node: NodeIndex) -> NodeUse {
        self.layout.problem.usage(self.shard, node)
    }

    fn copies(&self) -> impl Iterator<Item = NodeIndex> {
        self.layout.copies[self.shard].iter().map(|copy| copy.node)
    }

    fn relocate(&mut self, from: NodeIndex, to: NodeIndex) {
        self.layout.relocate(self.shard, from, to);
        self.candidates.update(self.layout, from);
        self.candidates.update(self.layout, to);
    }

    fn put(&mut self, to: NodeIndex) {
        self.layout.put(self.shard, to);
        self.candidates.update(self.layout, to);
    }

    /// Chooses a target. Respects the caps counting all copies if possible, else counting only those that stay.
    fn best_target(&self, leaving: Option<NodeIndex>) -> Option<NodeIndex> {
        self.target(leaving, Counting::All).or_else(|| self.target(leaving, Counting::Staying))
    }

    /// Chooses a node that has a duplicate of the shard, or else the least loaded one.
    fn target(&self, leaving: Option<NodeIndex>, counting: Counting) -> Option<NodeIndex> {
        let (layout, shard) = (&*self.layout, self.shard);
        let fits = |to: &NodeIndex| {
            let may_replace = |from: NodeIndex| {
                layout.may_inherit(shard, from, *to)
                    && !layout.narrows(shard, from, Some(layout.problem.nodes[*to].rack))
            };
            layout.may_take(shard, *to)
                && layout.is_spread(shard, *to, leaving, counting)
                && leaving.is_none_or(may_replace)
        };
        let duplicates = layout.problem.duplicates.get(&shard).into_iter().flatten().copied();
        let duplicate = duplicates.filter(fits).min_by_key(|node| (load(layout, *node), *node));
        duplicate.or_else(|| self.candidates.best_target(layout, shard, leaving, counting))
    }

    /// Chooses a target among the nodes that the plan avoids.
    fn last_resort(&self, leaving: Option<NodeIndex>) -> Option<NodeIndex> {
        self.retried_or(&self.layout.problem.last_resort, leaving)
    }

    /// Chooses a target among `impaired`, and the nodes whose only flaw is that transfers of this shard to them have failed.
    fn retried_or(&self, impaired: &[NodeIndex], leaving: Option<NodeIndex>) -> Option<NodeIndex> {
        let (layout, shard) = (&*self.layout, self.shard);
        let may_replace = |from: NodeIndex, to: NodeIndex| {
            layout.may_inherit(shard, from, to)
                && !layout.narrows(shard, from, Some(layout.problem.nodes[to].rack))
        };
        let fits = |to: &NodeIndex| {
            // A missing copy may refill an idle one.
            let has_copy =
                if leaving.is_some() { layout.has(shard, *to) } else { layout.stands_on(shard, *to) };
            !has_copy
                && layout.may_take_at_last(shard, *to)
                && layout.is_spread(shard, *to, leaving, Counting::Staying)
                && leaving.is_none_or(|from| may_replace(from, *to))
        };
        let failed =
            layout.problem.failed_targets.range((shard, 0)..(shard + 1, 0)).map(|((_, node), _)| *node);
        let avoided = impaired.iter().copied().chain(failed.filter(|node| layout.accepts(shard, *node)));
        let failures = |node: NodeIndex| layout.problem.failed_targets.get(&(shard, node));
        avoided.filter(fits).min_by_key(|node| (failures(*node), load(layout, *node), *node))
    }

    /// Returns why no node can take a copy.
    fn why_not(&self, leaving: Option<NodeIndex>) -> Blocked {
        let (layout, shard) = (&*self.layout, self.shard);
        let is_free = |node: &NodeIndex| {
            self.usage(*node).keeps() && layout.problem.nodes[*node].capacity > 0 && !layout.has(shard, *node)
        };
        let free: Vec<NodeIndex> = (0..layout.problem.nodes.len()).filter(is_free).collect();
        let is_full = |node: NodeIndex| self.usage(node) == NodeUse::Closed || !layout.has_space(shard, node);
        let is_spread = |node: NodeIndex| layout.is_spread(shard, node, leaving, Counting::Staying);
        if free.iter().any(|node| is_spread(*node) && is_full(*node)) {
            return Blocked::NoSpace;
        }
        if free.iter().any(|node| layout.takes(*node)) {
            return Blocked::SpreadRule;
        }
        Blocked::TooFewNodes
    }

    /// Restores all rules of an open shard, or returns why it can't.
    fn repair(&mut self) -> Option<Blocked> {
        // A surplus copy that is needed for spreading may be removable once the others have moved.
        for _ in 0..2 {
            self.remove_surplus(Narrowing::Forbidden);
            let blocked = self.settle();
            if !self.has_surplus() {
                return blocked;
            }
        }
        let blocked = self.shrink_and_spread(None)?;
        // The primary's copy is never removed, but it may be the one that has to go.
        let replicas = self.layout.copies[self.shard].iter().skip(1);
        let successors: Vec<NodeIndex> =
            replicas.filter(|copy| self.layout.may_lead(self.shard, copy)).map(|copy| copy.node).collect();
        let is_repaired = successors.into_iter().any(|node| self.shrink_and_spread(Some(node)).is_none());
        (!is_repaired).then_some(blocked)
    }

    /// Removes the surplus and spreads the remaining copies, or does neither. Each can block the other: with two copies in each
    /// of two racks and a factor of 3, any removal narrows, and any move exceeds the zone's cap of 3. The steps move copies
    /// before they remove any, so the shard is never in the narrow placement. `new_primary` is promoted as part of the attempt.
    fn shrink_and_spread(&mut self, new_primary: Option<NodeIndex>) -> Option<Blocked> {
        let before = self.layout.copies[self.shard].clone();
        if let Some(node) = new_primary {
            self.layout.promote(self.shard, node);
        }
        self.remove_surplus(Narrowing::Allowed);
        let blocked = self.settle();
        let is_placed = |copy: &Copy| {
            copy.in_sync && self.usage(copy.node).is_up() && self.layout.crowding(self.shard, copy.node) == 0
        };
        if blocked.is_none() && !self.has_surplus() && self.layout.copies[self.shard].iter().all(is_placed) {
            return None;
        }
        let changed: Vec<NodeIndex> = self.copies().chain(before.iter().map(|copy| copy.node)).collect();
        self.layout.restore(self.shard, before);
        for node in changed {
            self.candidates.update(self.layout, node);
        }
        blocked.or_else(|| Some(self.why_not(None)))
    }

    /// Replaces, adds and spreads copies as the rules require.
    fn settle(&mut self) -> Option<Blocked> {
        let replaced = self.replace_bad();
        let added = self.add_missing();
        let spread = self.spread();
        replaced.or(added).or(spread)
    }

    fn has_surplus(&self) -> bool {
        self.layout.copies[self.shard].len() > self.layout.problem.factor(self.shard).max(1)
    }

    /// Removes copies down to the replication factor. Removes a working copy only if enough working ones stay.
    fn remove_surplus(&mut self, narrowing: Narrowing) {
        while self.has_surplus() {
            let worth = |copy: &Copy| {
                let usage = self.usage(copy.node);
                let rack = self.layout.problem.nodes[copy.node].rack;
                // In a single-zone cluster with a surplus, every copy exceeds the zone cap, so rank by rack first.
                let apart = match self.layout.crowd_in(self.shard, rack, Some(copy.node), Counting::Staying) {
                    Some(Crowd::Rack) => 0,
                    Some(Crowd::Zone) => 1,
                    None => 2,
                };
                let load = std::cmp::Reverse(load(self.layout, copy.node));
                let is_needed_apart = self.layout.narrows(self.shard, copy.node, None);
                let is_there = !matches!(usage, NodeUse::Dead | NodeUse::CutOff | NodeUse::Stalled);
                // An absent copy can't move, so only its removal lets the shard spread.
                let is_stuck = !usage.is_up() && self.layout.crowding(self.shard, copy.node) > 0;
                (
                    is_there,
                    !is_stuck,
                    is_needed_apart,
                    usage.keeps(),
                    copy.in_sync,
                    usage.is_up(),
                    apart,
                    load,
                )
            };
            let successor = self.successor();
            let works = |copy: &&Copy| copy.in_sync && self.usage(copy.node).is_up();
            let has_spare = self.layout.copies[self.shard].iter().filter(works).count()
                > self.layout.problem.factor(self.shard);
            let may_go = |copy: &&Copy| {
                (has_spare || !works(copy))
                    && (!self.layout.leads(self.shard, copy.node) || successor.is_some())
            };
            let copies = self.layout.copies[self.shard].iter().filter(may_go);
            let Some(worst) = copies.min_by_key(|copy| worth(copy)).map(|copy| copy.node) else { return };
            if narrowing == Narrowing::Forbidden && self.layout.narrows(self.shard, worst, None) {
                return;
            }
            if let Some(successor) = successor.filter(|_| self.layout.leads(self.shard, worst)) {
                self.layout.promote(self.shard, successor);
            }
            self.layout.take(self.shard, worst);
            self.candidates.update(self.layout, worst);
        }
    }

    /// Returns a copy that can be promoted immediately, if the primary's copy has to leave.
    fn successor(&self) -> Option<NodeIndex> {
        let (primary, others) = self.layout.copies[self.shard].split_first()?;
        let successors =
            others.iter().filter(|copy| self.layout.may_lead(self.shard, copy)).map(|copy| copy.node);
        let least = successors.min_by_key(|node| (primary_load(self.layout, *node), *node));
        least.filter(|_| !self.usage(primary.node).keeps())
    }

    /// Replaces the copies on nodes that can't keep them. Those that find an unused rack go first, since each may free a rack for
    /// another copy.
    fn replace_bad(&mut self) -> Option<Blocked> {
        let mut bad: Vec<NodeIndex> = self.copies().filter(|node| !self.usage(*node).keeps()).collect();
        // If targets are scarce, the copy on a restarting node is the one to keep.
        bad.sort_by_key(|node| {
            self.layout.problem.nodes[*node].usage == NodeUse::Away
                && !self.layout.problem.excludes(self.shard, *node)
        });
        let next = |this: &Self, bad: &[NodeIndex]| {
            [Counting::All, Counting::Staying].into_iter().find_map(|counting| {
                let to = |from: &NodeIndex| this.target(Some(*from), counting);
                bad.iter().enumerate().find_map(|(place, from)| Some((place, to(from)?)))
            })
        };
        let at_last = |this: &Self, bad: &[NodeIndex]| {
            bad.iter().enumerate().find_map(|(place, from)| Some((place, this.last_resort(Some(*from))?)))
        };
        while let Some((place, to)) = next(self, &bad).or_else(|| at_last(self, &bad)) {
            let from = bad.remove(place);
            self.relocate(from, to);
        }
        bad.last().map(|from| self.why_not(Some(*from)))
    }

    fn add_missing(&mut self) -> Option<Blocked> {
        while self.layout.copies[self.shard].len() < self.layout.problem.factor(self.shard) {
            let may_be_filled = |node: &&NodeIndex| {
                let usage = self.usage(**node);
                let is_full_copy = self.copies().any(|copy| copy == **node);
                let is_spread = self.layout.is_spread(self.shard, **node, None, Counting::Staying);
                let fails = self.layout.is_barred(self.shard, **node);
                usage.keeps() && usage.is_up() && !fails && !is_full_copy && is_spread
            };
            let idle = self.layout.problem.shards[self.shard].idle.iter().find(may_be_filled).copied();
            let target = idle.or_else(|| self.best_target(None)).or_else(|| self.last_resort(None));
            let Some(to) = target else { return Some(self.why_not(None)) };
            self.put(to);
        }
        None
    }

    /// Moves copies out of zones and racks that hold more than the caps allow.
    fn spread(&mut self) -> Option<Blocked> {
        for _ in 0..self.layout.copies[self.shard].len() {
            let mut crowd: Vec<NodeIndex> =
                self.copies().filter(|node| is_crowded(self.layout, self.shard, *node)).collect();
            if crowd.is_empty() {
                return None;
            }
            // Prefer a copy that exceeds both the rack and the zone cap, then a replica (no hand-over), then the fullest node.
            let rank = |node: &NodeIndex| {
                let leads = self.layout.leads(self.shard, *node);
                (self.layout.crowding(self.shard, *node), !leads, load(self.layout, *node), *node)
            };
            crowd.sort_by_key(|node| std::cmp::Reverse(rank(node)));
            let to = |from: &NodeIndex| {
                let target =
                    self.candidates.best_target(self.layout, self.shard, Some(*from), Counting::Staying);
                target.map(|to| (*from, to))
            };
            // A working copy is better than a wider spread with an impaired one.
            let retried = |from: &NodeIndex| Some((*from, self.retried_or(&[], Some(*from))?));
            let Some((from, to)) = crowd.iter().find_map(to).or_else(|| crowd.iter().find_map(retried))
            else {
                return Some(self.why_not(crowd.first().copied()));
            };
            self.relocate(from, to);
        }
        None
    }

    /// Chooses a new shard's primary: the copy whose node has the fewest primaries for its capacity.
    fn lead(&mut self) {
        let leads = |node: &NodeIndex| self.usage(*node).leads();
        let least = self.copies().filter(leads).min_by_key(|node| (primary_load(self.layout, *node), *node));
        if let Some(node) = least.filter(|node| !self.layout.leads(self.shard, *node)) {
            self.layout.promote(self.shard, node);
        }
    }
}

/// Moves primary roles off nodes in maintenance, where another in-sync copy can be promoted.
pub(crate) fn leave_maintenance(layout: &mut Layout<'_>) {
    let is_away = |node: NodeIndex| layout.problem.nodes[node].usage == NodeUse::Maintenance;
    if !(0..layout.count().len()).any(is_away) {
        return;
    }
    let outer = layout.scope;
    for shard in 0..layout.copies.len() {
        let Some(primary) = layout.copies[shard].first().map(|copy| copy.node) else { continue };
        if layout.problem.shards[shard].usage != ShardUse::Open
            || layout.problem.nodes[primary].usage != NodeUse::Maintenance
        {
            continue;
        }
        layout.scope = layout.scope_of(shard);
        let serves = |copy: &&Copy| copy.in_sync && layout.problem.nodes[copy.node].usage.leads();
        let successors = layout.copies[shard].iter().filter(serves).map(|copy| copy.node);
        // A copy on an excluded node is the last resort. It is still there only if it can't be replaced.
        let order = |node: &NodeIndex| {
            let preference = (!layout.is_steady(shard, *node), layout.problem.rank(shard, *node));
            (layout.problem.excludes(shard, *node), preference, primary_load(layout, *node), *node)
        };
        if let Some(to) = successors.min_by_key(order) {
            layout.promote(shard, to);
        }
    }
    layout.scope = outer;
}
