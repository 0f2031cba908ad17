//! Determines whether the placement rules let a node take a copy of a shard, and if not, which rule forbids it.
//!
//! The checks call the same methods of `Layout` as the planner does, so a check can't contradict a plan. The checks ignore the
//! planner's goals, such as balance. So a node that is allowed to take a copy does not necessarily get one.

use super::layout::{Counting, Crowd, Layout};
use super::problem::{NodeIndex, NodeUse};

/// A node's eligibility for a shard's next copy. If several rules forbid it, the first variant in this order applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Eligibility {
    /// Has a full copy.
    Holds,
    /// Has a copy that was dropped from the shard.
    Idle,
    /// Takes no copy of the shard's collection, because of its state, its weight or the collection's rules.
    Closed,
    /// Has brought a copy along, is still deleting an earlier one, or has a condition that concerns only this shard.
    Barred,
    /// The copy does not fit.
    NoSpace,
    /// Its rack or zone is at its cap, and none of the copies there can be replaced by this one.
    Crowded(Crowd),
    /// No copy is missing, and none may leave its node.
    NoSource,
    /// May take one.
    Fits(Places),
}

/// The purposes that a new copy on a node could serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Places {
    /// The nodes whose copy it could replace.
    pub(crate) instead_of: Vec<NodeIndex>,
    /// Whether it could be one of the missing copies.
    pub(crate) is_missing: bool,
}

impl Places {
    pub(crate) fn is_none(&self) -> bool {
        self.instead_of.is_empty() && !self.is_missing
    }
}

/// Returns the eligibility of `node` for a copy of `shard`.
pub(crate) fn eligibility(layout: &Layout<'_>, shard: usize, node: NodeIndex) -> Eligibility {
    if layout.stands_on(shard, node) {
        return Eligibility::Holds;
    }
    if layout.has(shard, node) {
        return Eligibility::Idle;
    }
    if !layout.accepts(shard, node) {
        return Eligibility::Closed;
    }
    if !layout.may_take(shard, node) {
        return if layout.is_barred(shard, node) { Eligibility::Barred } else { Eligibility::NoSpace };
    }
    let places = places(layout, shard, node);
    if !places.is_none() {
        return Eligibility::Fits(places);
    }
    let rack = layout.problem.nodes[node].rack;
    let has_source = layout.copies[shard].iter().any(|copy| may_leave(layout, shard, copy.node));
    let lacks = layout.copies[shard].len() < layout.problem.factor(shard);
    let crowd = layout.crowd_in(shard, rack, None, Counting::Staying).filter(|_| has_source || lacks);
    crowd.map_or(Eligibility::NoSource, Eligibility::Crowded)
}

/// Returns the purposes that the zone and rack caps allow for a copy on `node`, ignoring the state of the node itself.
pub(crate) fn places(layout: &Layout<'_>, shard: usize, node: NodeIndex) -> Places {
    let fits = |from: NodeIndex| {
        may_leave(layout, shard, from)
            && is_spread_instead(layout, shard, from, node)
            && layout.may_inherit(shard, from, node)
    };
    let instead_of = layout.copies[shard].iter().map(|copy| copy.node).filter(|from| fits(*from)).collect();
    let lacks = layout.copies[shard].len() < layout.problem.factor(shard);
    Places { instead_of, is_missing: lacks && layout.is_spread(shard, node, None, Counting::Staying) }
}

/// Whether moving the copy from `from` to `node` respects the zone and rack caps.
pub(crate) fn is_spread_instead(layout: &Layout<'_>, shard: usize, from: NodeIndex, node: NodeIndex) -> bool {
    let counting = if must_leave(layout, shard, from) { Counting::Staying } else { Counting::All };
    layout.is_spread(shard, node, Some(from), counting)
}

/// Whether a plan may take the shard's copy away from `node`.
fn may_leave(layout: &Layout<'_>, shard: usize, node: NodeIndex) -> bool {
    let usage: NodeUse = layout.problem.usage(shard, node);
    usage.gives() || !usage.keeps()
}

/// Whether a rule requires the copy to leave `node`.
pub(crate) fn must_leave(layout: &Layout<'_>, shard: usize, node: NodeIndex) -> bool {
    let usage = layout.problem.usage(shard, node);
    !usage.keeps() || (usage.gives() && layout.crowding(shard, node) > 0)
}
