//! Runs the phases of the planner in order:
//!
//! 1. Repair the shards that have the wrong number of copies, or violate a placement rule (`placement.rs`).
//! 2. Balance the number of copies per node.
//! 3. Balance the number of primaries per node.
//! 4. If requested, balance the request load, and then the stored bytes.
//!
//! With `c` copies, `n` nodes, `r` racks and `m` moves, reading the state costs O(c), and each move costs O(r + log n). A search
//! for a chain of moves through several nodes (`chain.rs`) costs O(c r), and ordering the steps costs O(m log m).

use super::balance::{Balancer, Targets};
use super::balance_load::{LoadBalancing, balance_load, is_uneven};
use super::bound::lower_bound;
use super::cancel;
use super::chain;
use super::forced::{self, Unplaced};
use super::hashed::{self, Orders};
use super::layout::Layout;
use super::primaries::{self, balance_primaries};
use super::problem::{Blocked, Problem, ShardUse, Step, Tolerance};
use super::shares::Shares;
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
}

impl Balancing {
    /// Always balances to the nearest whole number of copies.
    pub(crate) const FULL: Self = Self { start: Tolerance::NONE, stop: Tolerance::NONE };
}

/// What is done about load, or about bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OnLoad<'a> {
    /// Nothing.
    Nothing,
    /// There is no load, so it counts as balanced.
    Idle,
    /// Only reports whether it is unbalanced, if there is nothing else to do.
    Watch(LoadBalancing<'a>),
    /// Balances it if there is nothing else to do.
    Balance(LoadBalancing<'a>),
    /// Balances it after all other steps, using shards that the plan does not otherwise change.
    BalanceLast(LoadBalancing<'a>),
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
    /// Free bytes per node after the plan. `None` if unlimited.
    pub(crate) left_bytes: Vec<Option<u64>>,
    /// The shares used for balancing. `None` if balancing is off.
    pub(crate) measure: Option<Measure>,
    /// Whether load exceeds the start threshold. `None` if it was not checked because other work takes precedence.
    pub(crate) is_load_uneven: Option<bool>,
}

/// The shares that a plan balances towards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Measure {
    /// Shares of all copies.
    pub(crate) copies: Shares,
    /// Shares of all primaries.
    pub(crate) primaries: Shares,
    /// Whether this plan balances copies, because some node was outside of the start threshold.
    pub(crate) is_begun: bool,
}

/// Restores the rules, and puts copies where each shard's order of nodes wants them.
pub(crate) fn solve_by_orders(problem: &Problem, orders: &Orders<'_>) -> Solution {
    let mut layout = Layout::new(problem);
    let before = layout.count.clone();
    let unplaced = forced::force(&mut layout);
    let lower_bound = lower_bound(&layout, &before, None);
    hashed::follow(&mut layout, orders);
    forced::remove_idle(&mut layout);
    settle_primaries(&mut layout);
    forced::leave_maintenance(&mut layout);
    hashed::lead(&mut layout, orders);
    solution_of(layout, before, None, lower_bound, unplaced)
}

/// Moves copies until all nodes are balanced or no improvement is possible. `may_chain` allows chains of more than one transfer.
fn balance_copies(layout: &mut Layout<'_>, targets: &Targets<'_>, may_chain: bool) {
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
        if balancer.too_many + balancer.too_few >= imbalance {
            break;
        }
    }
}

/// Solves `problem`; without `balancing` only rules are restored.
#[cfg(test)]
pub(crate) fn solve(problem: &Problem, balancing: Option<Balancing>) -> Solution {
    solve_with_load(problem, balancing, OnLoad::Nothing)
}

/// Solves `problem`, and handles load as `on_load` specifies.
pub(crate) fn solve_with_load(
    problem: &Problem,
    balancing: Option<Balancing>,
    on_load: OnLoad<'_>,
) -> Solution {
    solve_all(problem, balancing, on_load, OnLoad::Nothing)
}

/// Like `solve_with_load`, and also handles bytes once load needs no moves.
pub(crate) fn solve_all(
    problem: &Problem,
    balancing: Option<Balancing>,
    on_load: OnLoad<'_>,
    on_bytes: OnLoad<'_>,
) -> Solution {
    let mut layout = Layout::new(problem);
    let before = layout.count.clone();
    let mut unplaced = forced::force(&mut layout);
    balance_first_copies(&mut layout, &mut unplaced);
    let balanced = balancing.map(|balancing| balance(&mut layout, &before, balancing, &mut unplaced));
    forced::remove_idle(&mut layout);
    settle_primaries(&mut layout);
    forced::leave_maintenance(&mut layout);
    balance_first_primaries(&mut layout);
    let mut measure = None;
    if let Some((balancing, (copies, is_begun))) = balancing.zip(balanced) {
        let shares = Shares::of_primaries(problem, &layout.count, &layout.primaries);
        let (start, stop) = (balancing.start.upto_thousandths, balancing.stop.upto_thousandths);
        if primaries::are_uneven(&layout, &shares, start) {
            balance_primaries(&mut layout, &shares, stop);
        }
        measure = Some(Measure { copies, primaries: shares, is_begun });
    }
    let begun = balancing.zip(measure.as_ref().filter(|measure| measure.is_begun));
    let marks = begun.and_then(|(balancing, measure)| {
        let targets = Targets::of(&layout, &measure.copies, balancing.stop.upto_thousandths);
        (!targets.are_missed(&layout)).then_some(targets.marks)
    });
    let lower_bound = lower_bound(&layout, &before, marks.as_deref());
    let is_load_uneven = balance_load_or_bytes(&mut layout, on_load, true);
    // If load balancing ran and changed nothing, load can't be improved.
    let is_load_settled = is_load_uneven == Some(false) || matches!(on_load, OnLoad::Balance(_));
    balance_load_or_bytes(&mut layout, on_bytes, is_load_settled);
    let solution = solution_of(layout, before, measure, lower_bound, unplaced);
    Solution { is_load_uneven, ..solution }
}

/// Balances load or bytes, if `on` requests it and it may run now. Returns whether it exceeded the start threshold, or `None` if
/// that was not checked.
fn balance_load_or_bytes(layout: &mut Layout<'_>, on: OnLoad<'_>, may_begin: bool) -> Option<bool> {
    let is_settled = may_begin && layout.is_as_before();
    match on {
        OnLoad::Idle => Some(false),
        OnLoad::Watch(of) if is_settled => Some(is_uneven(layout, &of)),
        OnLoad::Balance(of) if is_settled => Some(balance_load(layout, &of)),
        OnLoad::BalanceLast(of) => {
            balance_load(layout, &of);
            None
        }
        OnLoad::Nothing | OnLoad::Watch(_) | OnLoad::Balance(_) => None,
    }
}

/// Balances first copies fully, regardless of the thresholds: that is free now, and would need transfers later. Other shards are
/// unchanged.
fn balance_first_copies(layout: &mut Layout<'_>, unplaced: &mut Unplaced) {
    if !layout.new.is_empty() {
        layout.only_new_move = true;
        balance_to(layout, Balancing::FULL.stop, unplaced);
        layout.only_new_move = false;
    }
}

/// Balances the primaries of new shards fully, once all copies are placed.
fn balance_first_primaries(layout: &mut Layout<'_>) {
    if !layout.new.is_empty() {
        layout.only_new_move = true;
        let shares = Shares::of_primaries(layout.problem, &layout.count, &layout.primaries);
        balance_primaries(layout, &shares, Balancing::FULL.stop.upto_thousandths);
        layout.only_new_move = false;
    }
}

/// Balances copies if the start threshold is exceeded. Returns the shares, and whether balancing started.
fn balance(
    layout: &mut Layout<'_>,
    before: &[u64],
    balancing: Balancing,
    unplaced: &mut Unplaced,
) -> (Shares, bool) {
    let shares = Shares::of_copies(layout.problem, &layout.caps, &layout.count);
    if !Targets::of(layout, &shares, balancing.start.upto_thousandths).are_missed(layout) {
        return (shares, false);
    }
    let shares = balance_to(layout, balancing.stop, unplaced);
    let targets = Targets::of(layout, &shares, balancing.stop.upto_thousandths);
    if !targets.are_missed(layout) {
        let needed = lower_bound(layout, before, Some(&targets.marks));
        let most = cancel::transfers(layout).saturating_sub(needed);
        if most > 0 {
            cancel::cancel_transfers(layout, &targets, most);
            // As in `balance_to`, a copy that stays after all may change the shares.
            if Shares::of_copies(layout.problem, &layout.caps, &layout.count) != shares {
                return (balance_to(layout, balancing.stop, unplaced), true);
            }
        }
    }
    (shares, true)
}

/// Balances copies, and places those that had no space before. Returns the shares.
fn balance_to(layout: &mut Layout<'_>, stop: Tolerance, unplaced: &mut Unplaced) -> Shares {
    let problem = layout.problem;
    let stop = stop.upto_thousandths;
    let mut shares = Shares::of_copies(problem, &layout.caps, &layout.count);
    let may_chain = problem.shards.iter().all(|shard| shard.usage != ShardUse::Pinned);
    for _ in 0..MAX_ROUNDS {
        balance_copies(layout, &Targets::of(layout, &shares, stop), may_chain);
        let (spaceless, others): (Unplaced, Unplaced) =
            unplaced.iter().partition(|(_, why)| *why == Blocked::NoSpace);
        let still = forced::force_these(layout, spaceless.iter().map(|(shard, _)| *shard).collect());
        let is_settled = still.len() == spaceless.len();
        *unplaced = others.into_iter().chain(still).collect();
        // Balancing may cancel the removal of a copy from a node that can't take any. That raises its share, and lowers the others.
        let previous =
            std::mem::replace(&mut shares, Shares::of_copies(problem, &layout.caps, &layout.count));
        if is_settled && shares == previous {
            break;
        }
    }
    shares
}

fn solution_of(
    layout: Layout<'_>,
    before: Vec<u64>,
    measure: Option<Measure>,
    lower_bound: u64,
    unplaced: Unplaced,
) -> Solution {
    let assigned = layout.new.iter().copied().filter(|id| !layout.copies[*id].is_empty());
    let assigned =
        assigned.map(|id| (id, layout.copies[id].iter().map(|copy| copy.node).collect())).collect();
    let steps = steps(&layout, &before, measure.as_ref().map(|measure| &measure.copies));
    let left_bytes = layout.free_bytes().to_vec();
    Solution { steps, assigned, before, lower_bound, unplaced, left_bytes, measure, is_load_uneven: None }
}
