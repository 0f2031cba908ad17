//! Runs the phases of the planner in order:
//!
//! 1. Repair the shards that have the wrong number of copies, or violate a placement rule (`placement.rs`).
//! 2. Move copies to the preferred nodes (`preference.rs`), and balance the number of copies per node. Then choose the transfers so
//!    far by size (`steer.rs`), and spread those of the repairs over the nodes (`parallel.rs`).
//! 3. Hand primary roles to the preferred nodes, and balance the number of primaries per node.
//! 4. Move copies off the nodes that are over a watermark (`shed.rs`), and balance memory, disk and load (`relief.rs`).
//!
//! In a cluster that stores enough, phases 2 and 3 yield to phase 4 (`layout/resources.rs`). Each step then either lowers the
//! objective, or balances counts without raising it. So a series of plans ends with an empty one.
//!
//! If there are several collections, phases 2 and 3 run for each collection, and then for the nodes' totals (`layout/scope.rs`).
//!
//! With `c` copies, `n` nodes, `r` racks and `m` moves, reading the state costs O(c), and each move costs O(r + log n). A search
//! for a chain of moves through several nodes (`chain.rs`) costs O(c r), and ordering the steps costs O(m log m).

use super::balance::{Balancer, Targets, are_copies_uneven, balance_by_scans};
use super::bound::lower_bound;
use super::cancel;
use super::chain;
use super::forced::{self, Unplaced};
use super::goal::{Goal, Means, Stage};
use super::hashed::{self, Orders};
use super::layout::{CountScope, Layout, Unit};
use super::objective::{FLOOR_BYTES, NoiseMargin, Objective, Resource};
use super::parallel::parallelize;
use super::preference::{Movable, attract_copies, attract_primaries};
use super::primaries::{self, balance_primaries};
use super::problem::{Blocked, Problem, Step, Tolerance};
use super::relief::{Relief, Search};
use super::shares::Shares;
use super::shed::shed;
use super::space::Space;
use super::steer::{Repaired, steer};
use super::steps::{settle_primaries, steps};

/// Maximum rounds of repair and balancing. A copy that had no space may fit once balancing has moved others away.
const MAX_ROUNDS: usize = 4;

/// The start and stop thresholds of balancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Balancing {
    /// Balancing starts when a node is outside of this tolerance.
    pub(crate) start: Tolerance,
    /// Balancing stops when all nodes are within this tolerance.
    pub(crate) stop: Tolerance,
    /// Replaces `start` for the totals of several collections.
    pub(crate) start_of_totals: Tolerance,
}

impl Balancing {
    /// Always balances to the nearest whole number of copies.
    pub(crate) const FULL: Self = Self::between(Tolerance::NONE, Tolerance::NONE);

    /// Returns the thresholds for balancing that has not begun.
    pub(crate) const fn between(start: Tolerance, stop: Tolerance) -> Self {
        Self { start, stop, start_of_totals: start }
    }

    /// Returns the thresholds for balancing that has begun.
    pub(crate) const fn continued(stop: Tolerance) -> Self {
        Self { start: stop, stop, start_of_totals: Tolerance::NONE }
    }

    /// Returns the thresholds in the layout's scope. Once begun, the totals of several collections are balanced fully.
    fn in_scope(self, layout: &Layout<'_>) -> Self {
        let is_totals = layout.scope == CountScope::Totals && layout.has_collections();
        if is_totals { Self::between(self.start_of_totals, Tolerance::NONE) } else { self }
    }
}

/// What a later plan has to continue, or for watched load to begin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) bytes: bool,
    pub(crate) load: bool,
}

/// The solution of a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Solution {
    /// The steps in order. Those of one shard must run sequentially.
    pub(crate) steps: Vec<Step>,
    /// First copies of unassigned shards, the primary first.
    pub(crate) assigned: Vec<(usize, Vec<usize>)>,
    /// Copies on each node before the plan.
    pub(crate) before: Vec<u64>,
    /// The minimum number of transfers of any plan that restores the rules and balances copies equally well.
    pub(crate) lower_bound: u64,
    /// The shards that still violate a rule.
    pub(crate) unplaced: Unplaced,
    /// Each node's free space after the plan.
    pub(crate) space_left: Vec<Space>,
    /// The shares used for balancing, by [`CountScope::index`]. Empty if balancing is off.
    pub(crate) measures: Vec<Measure>,
    /// What the nodes use after the plan.
    pub(crate) objective: Option<Objective>,
    /// `None` if resources were not looked at, because other work takes precedence.
    pub(crate) pending: Option<Pending>,
}

/// The shares that a plan balances towards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Measure {
    /// Shares of the copies.
    pub(crate) copies: Shares,
    /// Shares of the primaries.
    pub(crate) primaries: Shares,
    /// Whether this plan balances copies, because some node was outside of the start threshold.
    pub(crate) is_begun: bool,
}

/// Restores the rules, and puts copies where each shard's order of nodes wants them.
pub(crate) fn solve_by_orders(problem: &Problem, orders: &Orders<'_>) -> Solution {
    let mut layout = Layout::new(problem);
    let unplaced = forced::force(&mut layout);
    let lower_bound = lower_bound(&layout, None);
    attract_copies(&mut layout, None, Movable::All);
    hashed::follow(&mut layout, orders);
    forced::remove_idle(&mut layout);
    settle_primaries(&mut layout);
    forced::leave_maintenance(&mut layout);
    attract_primaries(&mut layout);
    hashed::lead(&mut layout, orders);
    solution_of(layout, Vec::new(), lower_bound, unplaced)
}

/// Moves copies until all nodes are balanced or no improvement is possible. `may_chain` allows chains of more than one transfer.
fn balance_copies(layout: &mut Layout<'_>, targets: &Targets<'_>, may_chain: bool) {
    if layout.scope != CountScope::Totals {
        balance_by_scans(layout, targets);
    }
    if !targets.are_missed(layout) {
        return;
    }
    let mut balancer = Balancer::of(layout, targets);
    balancer.redirect_fresh();
    if balancer.is_uneven() && !balancer.layout.touched().is_empty() {
        chain::balance_by_chains(&mut balancer, 0);
    }
    balancer.give();
    balancer.receive();
    // A search that is limited in cost can fail for a node, and succeed after a later chain has made room. Each pass but the last
    // reduces the imbalance, so this ends.
    while balancer.is_uneven() {
        let imbalance = balancer.too_many + balancer.too_few;
        chain::balance_by_chains(&mut balancer, if may_chain { u32::MAX } else { 1 });
        if balancer.too_many + balancer.too_few >= imbalance || balancer.layout.has_given_up() {
            break;
        }
    }
}

/// Solves `problem`; without `balancing` only rules are restored, and preferences cause no transfer.
pub(crate) fn solve(problem: &Problem, balancing: Option<Balancing>) -> Solution {
    solve_for(problem, balancing, None)
}

/// Like `solve`, and also balances resources for `goal`.
pub(crate) fn solve_for(
    problem: &Problem,
    balancing: Option<Balancing>,
    goal: Option<&Goal<'_>>,
) -> Solution {
    let of_copies = if goal.is_none_or(|goal| goal.means == Means::All) { balancing } else { None };
    let Placed { mut layout, unplaced, is_begun } = place_copies(problem, of_copies, goal);
    forced::remove_idle(&mut layout);
    settle_primaries(&mut layout);
    forced::leave_maintenance(&mut layout);
    // The shares of the load depend on the ranks of the primaries.
    if attract_primaries(&mut layout) {
        goal.into_iter().for_each(|goal| layout.measure(goal));
    }
    balance_first_primaries(&mut layout);
    goal.into_iter().for_each(|goal| shed(&mut layout, goal));
    // Moved copies take their primary roles along, so those are balanced once the copies have stopped moving.
    let early = goal.filter(|goal| layout.puts_resources_first(goal) && !goal.is_complete);
    let mut pending = early.and_then(|goal| balance_resources(&mut layout, goal));
    let (measures, lower_bound) = match balancing {
        Some(balancing) => {
            if layout.for_resources.is_empty() {
                in_each_scope(&mut layout, Unit::Primaries, |layout| {
                    hand_over(layout, balancing.in_scope(layout))
                });
            }
            measure(&mut layout, balancing, &is_begun)
        }
        None => (Vec::new(), lower_bound(&layout, None)),
    };
    if let Some(goal) = goal.filter(|_| early.is_none()) {
        pending = balance_resources(&mut layout, goal);
    }
    Solution { pending, ..solution_of(layout, measures, lower_bound, unplaced) }
}

/// The result of the first two phases.
struct Placed<'a> {
    layout: Layout<'a>,
    unplaced: Unplaced,
    /// By scope: whether its copies were outside of the start threshold.
    is_begun: Vec<bool>,
}

/// Repairs the shards, and balances the numbers of copies.
fn place_copies<'a>(
    problem: &'a Problem,
    balancing: Option<Balancing>,
    goal: Option<&Goal<'_>>,
) -> Placed<'a> {
    let mut layout = Layout::new(problem);
    let mut unplaced = forced::force(&mut layout);
    attract_copies(&mut layout, None, Movable::First);
    balance_first_copies(&mut layout, &mut unplaced);
    goal.into_iter().for_each(|goal| layout.measure(goal));
    let repaired_shards = layout.touched().to_vec();
    let mut is_begun = vec![false; layout.scopes().count()];
    // The counts would take the room that a node over its watermark needs.
    if let Some(goal) = goal.filter(|goal| goal.shedding != Stage::Off && layout.touched().is_empty()) {
        shed(&mut layout, &Goal { shedding: Stage::Watched, ..*goal });
        if !layout.for_resources.is_empty() {
            return Placed { layout, unplaced, is_begun };
        }
    }
    let movable = if balancing.is_some() { Movable::All } else { Movable::Fresh };
    // The shares of the resources depend on the ranks of the copies.
    if attract_copies(&mut layout, goal, movable) {
        goal.into_iter().for_each(|goal| layout.measure(goal));
    }
    let repaired = goal.filter(|goal| goal.bytes != Stage::Off).and_then(|goal| Repaired::of(&layout, goal));
    if let Some(balancing) = balancing {
        in_each_scope(&mut layout, Unit::Copies, |layout| {
            let is_begun = &mut is_begun[layout.scope.index()];
            let balancing = if *is_begun { Balancing::continued(balancing.stop) } else { balancing };
            *is_begun |= balance(layout, balancing.in_scope(layout), &mut unplaced);
        });
    }
    if let Some((goal, repaired)) = goal.zip(repaired) {
        steer(&mut layout, goal, repaired);
    }
    if let Some(goal) = goal {
        parallelize(&mut layout, goal, &repaired_shards);
    }
    Placed { layout, unplaced, is_begun }
}

/// Runs `pass` for each collection if there are several, and then for the totals. Repeats that while the totals change, since a
/// change may alter a collection's shares, or unblock one of its moves.
fn in_each_scope(layout: &mut Layout<'_>, unit: Unit, mut pass: impl FnMut(&mut Layout<'_>)) {
    if !layout.has_collections() {
        return pass(layout);
    }
    for _ in 0..MAX_ROUNDS {
        // The shares of the totals break ties within each collection.
        layout.shares(unit);
        for scope in layout.scopes().filter(|scope| *scope != CountScope::Totals) {
            layout.scope = scope;
            pass(layout);
        }
        layout.scope = CountScope::Totals;
        let changes = layout.changes;
        pass(layout);
        if layout.changes == changes {
            break;
        }
    }
}

/// Returns the shares of each scope, and the lower bound on the transfers.
fn measure(layout: &mut Layout<'_>, balancing: Balancing, is_begun: &[bool]) -> (Vec<Measure>, u64) {
    let (mut measures, mut of_totals, mut of_collections) = (Vec::new(), 0, 0);
    for (scope, is_begun) in layout.scopes().zip(is_begun.iter().copied()) {
        layout.scope = scope;
        let (copies, primaries) = (layout.shares(Unit::Copies), layout.shares(Unit::Primaries));
        let stop = balancing.in_scope(layout).stop.upto_thousandths;
        let targets = is_begun.then(|| Targets::of(layout, &copies, stop));
        let marks = targets.filter(|targets| !targets.are_missed(layout)).map(|targets| targets.marks);
        let bound = lower_bound(layout, marks.as_deref());
        match scope {
            CountScope::Totals => of_totals = bound,
            CountScope::Collection(_) => of_collections += bound,
        }
        measures.push(Measure { copies, primaries, is_begun });
    }
    layout.scope = CountScope::Totals;
    (measures, of_totals.max(of_collections))
}

/// Balances resources if they may be balanced now.
fn balance_resources(layout: &mut Layout<'_>, goal: &Goal<'_>) -> Option<Pending> {
    if !goal.is_complete && !layout.is_as_before() {
        return None;
    }
    if goal.means == Means::Nothing {
        return Some(Pending::default());
    }
    let has_bytes = layout.objective.as_ref().is_some_and(|objective| objective.mean_bytes >= FLOOR_BYTES);
    let all = Search {
        resources: &Resource::ALL,
        above: goal.stop,
        noise: NoiseMargin::Narrow,
        may_transfer: goal.means == Means::All,
        looks_ahead: false,
    };
    let begins = |resources| Search { resources, above: goal.start, noise: NoiseMargin::Wide, ..all };
    let widest = if [goal.bytes, goal.load].contains(&Stage::Begun) { all } else { begins(all.resources) };
    let are_transfers_costly = layout.puts_resources_first(goal);
    let Some(mut relief) = Relief::of(layout, goal, widest) else { return Some(Pending::default()) };
    let load = goal.load == Stage::Watched && relief.finds(begins(&[Resource::Load]));
    let balances_bytes = has_bytes
        && (goal.bytes == Stage::Begun
            || (goal.bytes == Stage::Watched && relief.finds(begins(&Resource::BYTES))));
    let (first, end) = (
        if balances_bytes { 0 } else { Resource::BYTES.len() },
        Resource::BYTES.len() + usize::from(goal.load == Stage::Begun),
    );
    let search = Search { resources: &Resource::ALL[first..end], ..all };
    let searches = if are_transfers_costly && goal.load == Stage::Begun {
        // Load gets transfers only once the handovers of all nodes are used up, and not for the last few percent.
        vec![
            Search { resources: &Resource::BYTES[first..], ..all },
            Search { resources: &[Resource::Load], may_transfer: false, ..all },
            Search { above: goal.stop.midpoint(goal.start), ..search },
        ]
    } else {
        vec![search]
    };
    searches.iter().for_each(|search| relief.run(*search));
    // Balancing has not ended if it only waits for a cool-down.
    let continues = relief.steps() > 0
        || (!goal.recent.resting.is_empty()
            && searches.into_iter().any(|search| relief.finds(Search { looks_ahead: true, ..search })));
    Some(Pending {
        bytes: balances_bytes && continues,
        load: load || (goal.load == Stage::Begun && continues),
    })
}

/// Balances first copies fully, regardless of the thresholds: that is free now, and would need transfers later. Other shards are
/// unchanged.
fn balance_first_copies(layout: &mut Layout<'_>, unplaced: &mut Unplaced) {
    balance_new(layout, Unit::Copies, |layout| drop(balance_to(layout, Balancing::FULL.stop, unplaced)));
}

/// Balances the primaries of new shards fully, once all copies are placed.
fn balance_first_primaries(layout: &mut Layout<'_>) {
    balance_new(layout, Unit::Primaries, |layout| hand_over(layout, Balancing::FULL));
}

/// Runs `pass` in each scope that has new shards, and lets it change only those.
fn balance_new(layout: &mut Layout<'_>, unit: Unit, mut pass: impl FnMut(&mut Layout<'_>)) {
    if layout.has_new() {
        layout.only_new_move = true;
        in_each_scope(layout, unit, |layout| {
            if layout.has_new() {
                pass(layout);
            }
        });
        layout.only_new_move = false;
    }
}

/// Balances primaries if the start threshold is exceeded.
fn hand_over(layout: &mut Layout<'_>, balancing: Balancing) {
    let shares = layout.shares(Unit::Primaries);
    if primaries::are_uneven(layout, &shares, balancing.start.upto_thousandths) {
        balance_primaries(layout, &shares, balancing.stop.upto_thousandths);
    }
}

/// Balances copies if the start threshold is exceeded. Returns whether it was.
fn balance(layout: &mut Layout<'_>, balancing: Balancing, unplaced: &mut Unplaced) -> bool {
    let shares = layout.shares(Unit::Copies);
    if !are_copies_uneven(layout, &shares, balancing.start.upto_thousandths) {
        return false;
    }
    let shares = balance_to(layout, balancing.stop, unplaced);
    let targets = Targets::of(layout, &shares, balancing.stop.upto_thousandths);
    if !targets.are_missed(layout) {
        let needed = lower_bound(layout, Some(&targets.marks));
        let most = cancel::transfers(layout).saturating_sub(needed);
        if most > 0 {
            cancel::cancel_transfers(layout, &targets, most);
            // As in `balance_to`, a copy that stays after all may change the shares.
            if layout.shares(Unit::Copies) != shares {
                balance_to(layout, balancing.stop, unplaced);
            }
        }
    }
    true
}

/// Balances copies, and places those that had no space before. Returns the shares.
fn balance_to(layout: &mut Layout<'_>, stop: Tolerance, unplaced: &mut Unplaced) -> Shares {
    let stop = stop.upto_thousandths;
    let mut shares = layout.shares(Unit::Copies);
    // Once a pinned shard is free again, it may offer a shorter way.
    let may_chain = !layout.has_pinned();
    for _ in 0..MAX_ROUNDS {
        balance_copies(layout, &Targets::of(layout, &shares, stop), may_chain);
        let is_own =
            |shard: usize| layout.scope == CountScope::Totals || layout.scope == layout.scope_of(shard);
        let (spaceless, others): (Unplaced, Unplaced) =
            unplaced.iter().partition(|(shard, why)| *why == Blocked::NoSpace && is_own(*shard));
        let still = forced::force_these(layout, spaceless.iter().map(|(shard, _)| *shard).collect());
        let is_settled = still.len() == spaceless.len();
        *unplaced = others.into_iter().chain(still).collect();
        // Balancing may cancel the removal of a copy from a node that can't take any. That raises its share, and lowers the others.
        let previous = std::mem::replace(&mut shares, layout.shares(Unit::Copies));
        if is_settled && shares == previous {
            break;
        }
    }
    shares
}

fn solution_of(layout: Layout<'_>, measures: Vec<Measure>, lower_bound: u64, unplaced: Unplaced) -> Solution {
    let mut assigned: Vec<usize> = layout.touched().iter().copied().filter(|id| layout.is_new(*id)).collect();
    assigned.sort_unstable();
    let nodes = |id: usize| layout.copies[id].iter().map(|copy| copy.node).collect();
    let assigned = assigned.into_iter().map(|id| (id, nodes(id))).collect();
    let before = layout.count_before();
    let steps =
        steps(&layout, &before, measures.get(CountScope::Totals.index()).map(|measure| &measure.copies));
    let space_left = layout.space().to_vec();
    let objective = layout.objective;
    Solution {
        steps,
        assigned,
        before,
        lower_bound,
        unplaced,
        space_left,
        measures,
        objective,
        pending: None,
    }
}
