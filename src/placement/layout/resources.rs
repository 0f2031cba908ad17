//! Keeps the balancing of counts from undoing that of resources.
//!
//! Above the floor, resources come first: a move or handover for counts must not raise the objective, and its target must keep its
//! margin. Counts may then stay unbalanced for good. So each pass gives up after a number of refusals that is proportional to its
//! copies, instead of trying each copy on each node in every plan.

use std::cell::Cell;

use super::{Layout, Unit};
use crate::placement::objective::{Doubt, FLOOR_BYTES, Loads, Objective, counts};
use crate::placement::problem::NodeIndex;
use crate::placement::solve::Goal;
use crate::placement::space::{Machine, Size, Space};

/// The refusals that a pass may have beyond one for each copy.
const EXTRA_REFUSALS: u64 = 256;

/// The conditions for a step that balances counts.
#[derive(Debug)]
pub(super) struct Guard {
    doubt: Doubt,
    /// By node.
    margins: Vec<Size>,
    refusals_left: Cell<u64>,
}

impl Layout<'_> {
    /// Rates the current placement. `stop` is in thousandths.
    pub(crate) fn rate(&self, machines: &[Machine], loads: Option<&Loads>, stop: u64) -> Option<Objective> {
        Objective::of((self.problem, &self.copies, &self.class_caps), machines, loads, stop)
    }

    /// Starts to keep track of the objective.
    pub(crate) fn measure(&mut self, goal: &Goal<'_>) {
        self.objective = self.rate(goal.machines, goal.loads, goal.stop);
        self.guard = self.is_above(goal, FLOOR_BYTES / 2).then(|| Guard {
            doubt: goal.doubt_of_counts,
            margins: goal.machines.iter().map(|machine| machine.total.margin()).collect(),
            refusals_left: Cell::new(0),
        });
    }

    fn is_above(&self, goal: &Goal<'_>, mean_bytes: u64) -> bool {
        goal.may_unbalance_counts && self.objective.as_ref().is_some_and(|it| it.mean_bytes >= mean_bytes)
    }

    /// Whether steps for resources may unbalance the counts.
    pub(crate) fn puts_resources_first(&self, goal: &Goal<'_>) -> bool {
        self.is_above(goal, FLOOR_BYTES)
    }

    /// Whether the node has its margin after taking `size`, or needs none.
    pub(crate) fn keeps_margin(&self, goal: &Goal<'_>, node: NodeIndex, size: Size) -> bool {
        let machine = goal.machines.get(node).filter(|_| self.guard.is_some());
        machine.is_none_or(|machine| self.space[node].fits_with(size, machine.total.margin()))
    }

    /// Begins a pass over the current scope.
    pub(crate) fn allow_refusals(&self) {
        if let Some(guard) = &self.guard {
            guard.refusals_left.set(self.count().iter().sum::<u64>() + EXTRA_REFUSALS);
        }
    }

    /// Whether this pass has had too many refusals.
    pub(crate) fn has_given_up(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.refusals_left.get() == 0)
    }

    /// Whether the balancing of counts may pass the shard's copy, or its primary role, between these nodes.
    pub(crate) fn spares_resources(&self, unit: Unit, shard: usize, from: NodeIndex, to: NodeIndex) -> bool {
        let (Some(guard), Some(objective)) = (&self.guard, &self.objective) else { return true };
        let (amounts, size) = match unit {
            Unit::Copies => {
                (objective.of_copy(shard, self.leads(shard, from)), self.problem.shards[shard].size)
            }
            Unit::Primaries => (objective.of_role(shard), Size::default()),
        };
        let gain: i128 = objective.gains((from, to), (amounts, [0; 3]), guard.doubt).iter().sum();
        let has_margin = |node: NodeIndex, space: Space| {
            guard.margins.get(node).is_none_or(|margin| space.fits_with(size, *margin))
        };
        // Rebuilds may use up the margins, and such nodes still even out. No copy that was shed returns this way.
        let has_room =
            has_margin(to, self.space[to]) || !has_margin(from, self.space[from].after_removing(size));
        // An operator wants a node without capacity to be empty.
        let is_spared = has_room && (gain >= 0 || !counts(self.problem, from));
        guard.refusals_left.set(guard.refusals_left.get().saturating_sub(u64::from(!is_spared)));
        is_spared
    }
}
