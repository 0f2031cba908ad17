//! Limits how far the balancing of resources (`relief.rs`) may unbalance the numbers of copies and primaries.
//!
//! Where the balancing of counts yields to the objective, only a loose cap applies. Elsewhere the counts must stay balanced, or the
//! two would undo each other.

use super::balance::Targets;
use super::bound::Marks;
use super::change::{Change, ChangeKind};
use super::goal::Goal;
use super::layout::{Layout, Unit};
use super::problem::NodeIndex;

pub(crate) enum CountLimits {
    /// A node takes at most twice its rounded-up share of a collection, so that an idle one doesn't gather there. This has each
    /// node's share of the memory or of the disks, whichever is larger, in millionths.
    Loose(Vec<u64>),
    /// The totals stay within these marks, and each collection within `upto` thousandths of its shares.
    Balanced { copies: Vec<Marks>, primaries: Vec<Marks>, upto: u64 },
}

impl CountLimits {
    pub(crate) fn of(layout: &mut Layout<'_>, goal: &Goal<'_>) -> Self {
        let (shares, nodes, upto) =
            (layout.shares(Unit::Copies), 0..layout.problem.nodes.len(), goal.counts_upto);
        if let Some(objective) = layout.objective.as_ref().filter(|_| layout.puts_resources_first(goal)) {
            return Self::Loose(objective.parts());
        }
        let marks = Targets::of(layout, &shares, upto).marks.into_iter().enumerate();
        // If a node that can't take copies went below its share, its share would fall and all others would rise.
        let least = |node| if layout.takes(node) { 0 } else { shares.ceil(node) };
        let copies = marks.map(|(node, marks)| Marks { low: marks.low.max(least(node)), ..marks }).collect();
        let shares = layout.shares(Unit::Primaries);
        let mark = |node| Marks { low: shares.low(node, upto), high: shares.high(node, upto) };
        Self::Balanced { copies, primaries: nodes.map(mark).collect(), upto }
    }

    pub(crate) fn allow(&self, layout: &Layout<'_>, change: Change) -> bool {
        let Change { kind, shard, from, to, back } = change;
        let moved = i64::from(kind == ChangeKind::Move);
        let led = |shard: usize, node: NodeIndex| i64::from(layout.leads(shard, node));
        // The copies and primaries that go from `from` to `to`.
        let there = (moved, led(shard, from));
        let returned = back.map_or((0, 0), |back| (-moved, -led(back, to)));
        let net = (there.0 + returned.0, there.1 + returned.1);
        let by_collection = match back.filter(|back| layout.scope_of(*back) != layout.scope_of(shard)) {
            Some(back) => [(shard, there), (back, returned)],
            None => [(shard, net); 2],
        };
        match self {
            Self::Loose(parts) => by_collection.into_iter().all(|(shard, (copies, _))| {
                let target = if copies > 0 { to } else { from };
                copies == 0 || layout.against_loose_cap(layout.scope_of(shard), target, parts[target]).is_lt()
            }),
            Self::Balanced { copies, primaries, upto } => {
                may_shift(copies, layout.count(), (from, to), net.0)
                    && may_shift(primaries, layout.primaries(), (from, to), net.1)
                    && by_collection
                        .into_iter()
                        .all(|(shard, moved)| layout.keeps_collection_within(*upto, shard, (from, to), moved))
            }
        }
    }
}

/// Whether moving `moved` units from one node to the other (negative: back) leaves both counts balanced, or no worse than now.
fn may_shift(marks: &[Marks], held: &[u64], (from, to): (NodeIndex, NodeIndex), moved: i64) -> bool {
    let is_fit = |node: NodeIndex, change: i64| {
        let (before, after) = (held[node], held[node].saturating_add_signed(change));
        (after <= marks[node].high || after <= before) && (after >= marks[node].low || after >= before)
    };
    is_fit(from, -moved) && is_fit(to, moved)
}
