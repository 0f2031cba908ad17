//! Turns the difference between a shard's initial and final copies into moves.
//!
//! For each shard, a node that loses a copy (a source) is paired with a node that gains one (a target). Pairs are formed within a
//! rack first, then within a zone, then across zones. So the moves may run in any order: the number of the shard's copies in a
//! rack never exceeds `max(initial number, final number)`. Each new copy arrives before the copy that it replaces is removed, so
//! no step reduces the number of in-sync copies.

use smallvec::SmallVec;

use super::problem::{Copy, NodeIndex, Places, Problem, outside_any_one};

/// Some of a shard's nodes.
pub(super) type Nodes = SmallVec<NodeIndex, 4>;

/// How one shard's copies change.
#[derive(Debug, Default)]
pub(super) struct Change {
    /// Moves, as source and target.
    pub(super) pairs: SmallVec<(NodeIndex, NodeIndex), 2>,
    /// Nodes that gain a copy without a paired source.
    pub(super) added: Nodes,
    /// Nodes that lose a copy without a paired target.
    pub(super) removed: Nodes,
}

impl Change {
    /// Computes the change from the shard's current copies to `after`. An idle copy is refilled in place, and is never the target
    /// of a move.
    pub(super) fn of(problem: &Problem, shard: usize, after: &[Copy]) -> Self {
        let spec = &problem.shards[shard];
        let before = &spec.copies;
        let beyond = |these: &[Copy], others: &[Copy]| -> Nodes {
            let is_other = |node: NodeIndex| others.iter().any(|copy| copy.node == node);
            let mut nodes: Nodes =
                these.iter().map(|copy| copy.node).filter(|node| !is_other(*node)).collect();
            nodes.sort_unstable();
            nodes
        };
        let (filled, added): (Nodes, Nodes) =
            beyond(after, before).into_iter().partition(|node| spec.idle.contains(node));
        let mut change = Self { pairs: SmallVec::new(), added, removed: beyond(before, after) };
        let rack = |node: NodeIndex| problem.nodes[node].rack;
        let zone = |node: NodeIndex| problem.zone_of_rack[rack(node)];
        let surplus = change.removed.len().saturating_sub(change.added.len());
        let unreplaced: Nodes =
            (0..surplus).filter_map(|_| change.take_least_needed(problem, before)).collect();
        // Copies on draining or dead nodes count towards no rack, so they are paired last.
        for keeps in [true, false] {
            let stays = |node: NodeIndex| problem.usage(shard, node).keeps() == keeps;
            let emptied: Nodes = change.removed.iter().copied().filter(|node| !stays(*node)).collect();
            change.pair(|from, to| stays(from) && rack(from) == rack(to));
            change.pair(|from, to| stays(from) && zone(from) == zone(to));
            change.pair(|from, to| stays(from) && emptied.iter().all(|other| rack(*other) != rack(to)));
            change.pair(|from, _| stays(from));
        }
        change.added.extend(filled);
        change.removed.extend(unreplaced);
        change
    }

    /// Picks a copy to remove without replacement. Prefers an unreachable one, then the one whose removal leaves the most copies
    /// outside any one zone and rack.
    fn take_least_needed(&mut self, problem: &Problem, before: &[Copy]) -> Option<NodeIndex> {
        let spec = |node: NodeIndex| &problem.nodes[node];
        let apart = |leaving: NodeIndex| {
            let left = || before.iter().map(|copy| copy.node).filter(|node| *node != leaving);
            let racks: Places =
                left().filter(|node| spec(*node).usage.is_up()).map(|node| spec(node).rack).collect();
            let zones: Places = racks.iter().map(|rack| problem.zone_of_rack[*rack]).collect();
            (outside_any_one(&zones), outside_any_one(&racks))
        };
        let rank = |node: &NodeIndex| (!spec(*node).usage.is_up(), apart(*node));
        let place = (0..self.removed.len()).max_by_key(|place| rank(&self.removed[*place]))?;
        Some(self.removed.remove(place))
    }

    fn pair(&mut self, fits: impl Fn(NodeIndex, NodeIndex) -> bool) {
        let mut left = Nodes::new();
        for from in std::mem::take(&mut self.removed) {
            match self.added.iter().position(|to| fits(from, *to)) {
                Some(place) => self.pairs.push((from, self.added.remove(place))),
                None => left.push(from),
            }
        }
        self.removed = left;
    }

    /// Returns the target to which the copy on `node` moves, if any.
    pub(super) fn target_of(&self, node: NodeIndex) -> Option<NodeIndex> {
        self.pairs.iter().find(|(from, _)| *from == node).map(|(_, to)| *to)
    }
}

/// Whether [`super::steps::settle_primaries`] would leave the role with the first of the copies `after`.
pub(crate) fn is_settled(problem: &Problem, shard: usize, after: &[Copy]) -> bool {
    let Some(primary) = problem.shards[shard].copies.first() else { return true };
    let change = Change::of(problem, shard, after);
    change.removed.contains(&primary.node)
        || change.target_of(primary.node).unwrap_or(primary.node) == after[0].node
}
