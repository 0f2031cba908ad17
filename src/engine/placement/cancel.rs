//! Removes unnecessary transfers from a plan, after the numbers of copies have been balanced.
//!
//! Balancing picks one move or chain of moves at a time, each the cheapest at that point. A move's cost is the number of
//! transfers that it adds. Sending a moved copy back to its original node saves a transfer, so the true cost of that move is -1.
//! But balancing counts that cost as 0. So the plan may contain more transfers than needed.
//!
//! This pass tentatively sends a moved copy back to its original node. The pass then tries to restore the balance, using only
//! moves that add no transfer. If that fails, the pass undoes the tentative change.
//!
//! In terms of min-cost flow, the pass cancels negative-cost cycles one by one (Klein 1967; Ahuja, Magnanti, Orlin: Network
//! Flows, section 9.6). Each cancelled cycle saves one transfer, so the pass terminates. Caveat: the pass searches only for
//! cycles that add no new transfer.
//!
//! The search for cycles does a limited amount of work, so it may leave a few extra transfers if racks and capacities are uneven.

use super::balance::{Balancer, Targets};
use super::chain;
use super::layout::{Counting, Layout};
use super::problem::NodeIndex;

/// Maximum number of trials per plan. Each may scan every shard that the plan changes.
const MAX_TRIALS: usize = 2_000;

/// After this many consecutive failed trials, the transfers above the lower bound are assumed to be necessary.
const MAX_VAIN: usize = 64;

/// Counts the layout's transfers. First copies of a shard don't count.
pub(crate) fn transfers(layout: &Layout<'_>) -> u64 {
    let of_shard = |shard: usize| {
        layout.copies[shard].iter().filter(|copy| layout.is_fresh(shard, copy.node)).count() as u64
    };
    let touched = layout.touched().iter().copied().filter(|shard| !layout.is_new(*shard));
    touched.map(of_shard).sum()
}

/// Cancels up to `most` transfers without worsening the balance.
pub(crate) fn cancel_transfers(layout: &mut Layout<'_>, targets: &Targets<'_>, most: u64) {
    let mut balancer = Balancer::of(layout, targets);
    let (mut left, mut trials, mut vain) = (most, 0, 0);
    let mut is_news = true;
    while std::mem::take(&mut is_news) {
        for place in 0..balancer.layout.touched().len() {
            let shard = balancer.layout.touched()[place];
            for (from, to) in returns(balancer.layout, shard) {
                if left == 0 || trials == MAX_TRIALS || vain == MAX_VAIN {
                    return;
                }
                trials += 1;
                vain += 1;
                if try_back(&mut balancer, shard, from, to) {
                    left -= 1;
                    vain = 0;
                    is_news = true;
                    break;
                }
            }
        }
    }
}

/// Returns the `(from, to)` moves that would return a copy of the shard to one of its original nodes.
fn returns(layout: &Layout<'_>, shard: usize) -> Vec<(NodeIndex, NodeIndex)> {
    if layout.is_new(shard) || !layout.is_movable(shard) {
        return Vec::new();
    }
    let gives = |node: NodeIndex| layout.problem.usage(shard, node).gives();
    let copies = layout.copies[shard].iter().map(|copy| copy.node);
    let fresh = copies.filter(|node| layout.is_fresh(shard, *node) && gives(*node));
    let fits = |from: NodeIndex, to: NodeIndex| {
        layout.may_keep(shard, to)
            && layout.may_pass(shard, from, to)
            && layout.is_spread(shard, to, Some(from), Counting::All)
    };
    let had = || layout.problem.shards[shard].copies.iter().map(|copy| copy.node);
    fresh.flat_map(|from| had().filter(move |to| fits(from, *to)).map(move |to| (from, to))).collect()
}

fn try_back(balancer: &mut Balancer<'_, '_, '_>, shard: usize, from: NodeIndex, to: NodeIndex) -> bool {
    let (too_many, too_few) = (balancer.too_many, balancer.too_few);
    let began = balancer.moved.len();
    balancer.shift_shard(shard, from, to);
    chain::balance_by_chains(balancer, 0);
    if balancer.too_many <= too_many && balancer.too_few <= too_few {
        return true;
    }
    for (shard, from, to) in balancer.moved.split_off(began).into_iter().rev() {
        balancer.shift_shard(shard, to, from);
    }
    balancer.moved.truncate(began);
    false
}
