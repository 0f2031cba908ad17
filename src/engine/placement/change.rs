//! Defines `Change`: one step or exchange that balances resources, and the rules that it must keep.

use super::count_limits::CountLimits;
use super::goal::Goal;
use super::layout::{Counting, Layout};
use super::problem::{NodeIndex, Why};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    HandOver,
    Move,
}

/// A handover or move, or an exchange of two.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) kind: ChangeKind,
    pub(crate) shard: usize,
    pub(crate) from: NodeIndex,
    pub(crate) to: NodeIndex,
    /// The shard that goes the other way.
    pub(crate) back: Option<usize>,
}

impl Change {
    /// Returns the number of its steps.
    pub(crate) fn steps(self) -> usize {
        if self.back.is_some() { 2 } else { 1 }
    }

    /// Whether both nodes have room for it, and the counts stay within `limits`.
    pub(crate) fn is_allowed(self, layout: &Layout<'_>, goal: &Goal<'_>, limits: &CountLimits) -> bool {
        let has_room = || {
            has_room(layout, goal, self.to, self.shard, self.back)
                && self.back.is_none_or(|back| has_room(layout, goal, self.from, back, Some(self.shard)))
        };
        (self.kind == ChangeKind::HandOver || has_room()) && limits.allow(layout, self)
    }

    /// Applies the change, and records `why` for its steps.
    pub(crate) fn make(self, layout: &mut Layout<'_>, why: Why) {
        let Self { kind, shard, from, to, back } = self;
        let mut halves = [Some((shard, from, to)), back.map(|back| (back, to, from))];
        // An exchange is later recognized as two adjacent steps in opposite directions. So after a single step, an exchange
        // between the same nodes starts with the half that has the same direction.
        if layout.went_alone == Some((to, from)) {
            halves.reverse();
        }
        layout.went_alone = back.is_none().then_some((from, to));
        for (shard, from, to) in halves.into_iter().flatten() {
            match kind {
                ChangeKind::HandOver => layout.promote(shard, to),
                ChangeKind::Move => layout.relocate(shard, from, to),
            }
            layout.for_resources.push((shard, why));
        }
    }
}

/// Whether `node` keeps its margin and stays below the ceiling, if it takes a copy of `taken` and gives up one of `given`.
pub(crate) fn has_room(
    layout: &Layout<'_>,
    goal: &Goal<'_>,
    node: NodeIndex,
    taken: usize,
    given: Option<usize>,
) -> bool {
    let size = |shard: usize| layout.problem.shards[shard].size;
    let is_below_ceiling = layout.objective.as_ref().is_none_or(|objective| {
        let amounts = |shard: usize| objective.of_copy(shard, false);
        objective.stays_below_ceiling(node, amounts(taken), given.map(amounts).unwrap_or_default())
    });
    is_below_ceiling
        && layout.keeps_margin(goal, node, size(taken).beyond(given.map(size).unwrap_or_default()))
}

/// Whether the placement rules allow the move.
pub(crate) fn may_move(layout: &Layout<'_>, shard: usize, from: NodeIndex, to: NodeIndex) -> bool {
    layout.is_spread(shard, to, Some(from), Counting::All)
        && layout.may_take(shard, to)
        && layout.may_inherit(shard, from, to)
}
