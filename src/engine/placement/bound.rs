//! Computes a lower bound on the number of transfers that any plan needs. Comparing a plan with the bound shows how good the plan
//! is.
//!
//! Consider only the shards that a plan may change. Let `F` be the total number of copies that these shards have after the plan.
//! Let `K` of these `F` copies be on the same node as before the plan. The plan then makes `F - K` transfers.
//!
//! Let `has` be the number of copies on a node before the plan. Balancing aims to leave the node with at least `low` and at most
//! `high` copies. These two limits are the node's *marks*. Three constraints bound `K`:
//!
//! 1. A node ends with at most `high` copies, and at most `has` of these copies were there before:
//!    `K <= sum over nodes of min(has, high)`.
//! 2. A node ends with at least `low` copies, and must receive those that it lacks:
//!    `F - K >= sum over nodes of max(0, low - has)`.
//! 3. A copy can't stay on a draining node or on a node that has been down for too long. Only a limited number of a shard's
//!    copies can stay in one zone or rack: `K <= sum over shards of the copies that can stay`.
//!
//! Handovers, removals and the first copies of a new shard transfer nothing, and don't count. The first two constraints apply
//! only if the plan balances the numbers of copies, and can bring all nodes within their marks.

use smallvec::SmallVec;

use super::layout::Layout;
use super::problem::Copy;

/// The range for a node's final number of copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marks {
    /// At least.
    pub(crate) low: u64,
    /// At most.
    pub(crate) high: u64,
}

/// Returns the minimum number of transfers that give the scope's shards as many copies as they have in `layout`. Respects the
/// per-node `marks`, if given.
pub(crate) fn lower_bound(layout: &Layout<'_>, marks: Option<&[Marks]>) -> u64 {
    let touched = || layout.touched().iter().copied().filter(|shard| !layout.is_new(*shard));
    // An untouched shard keeps its copies.
    let came = |shard: usize| layout.copies[shard].len().saturating_sub(kept(layout, shard)) as u64;
    let by_shards = touched().map(came).sum();
    let Some(marks) = marks else { return by_shards };
    let has = layout.count_before();
    let nodes = || has.iter().zip(marks);
    let in_the_end = touched().fold(has.iter().sum::<u64>(), |sum, shard| {
        (sum + layout.copies[shard].len() as u64)
            .saturating_sub(layout.problem.shards[shard].copies.len() as u64)
    });
    let by_high = in_the_end.saturating_sub(nodes().map(|(has, marks)| marks.high.min(*has)).sum());
    let by_low: u64 = nodes().map(|(has, marks)| marks.low.saturating_sub(*has)).sum();
    // A node's deficit can also be filled with first copies, which need no transfer.
    let has_new = layout.touched().iter().any(|shard| layout.is_new(*shard));
    by_shards.max(by_high).max(if has_new { 0 } else { by_low })
}

/// Returns how many copies a shard can keep: those on nodes that may keep copies, up to the zone and rack caps, plus those that
/// could not be placed elsewhere.
fn kept(layout: &Layout<'_>, shard: usize) -> usize {
    let problem = layout.problem;
    let is_still_there = |copy: &Copy| layout.copies[shard].iter().any(|now| now.node == copy.node);
    // Per rack: (zone, rack, copies that may stay, copies that do stay).
    let mut places: SmallVec<(usize, usize, usize, usize), 4> = SmallVec::new();
    let mut stuck = 0;
    for copy in &problem.shards[shard].copies {
        let spec = &problem.nodes[copy.node];
        let still = usize::from(is_still_there(copy));
        if !problem.usage(shard, copy.node).keeps() {
            stuck += still;
            continue;
        }
        match places.iter_mut().find(|(_, rack, _, _)| *rack == spec.rack) {
            Some((_, _, may, do_stay)) => (*may, *do_stay) = (*may + 1, *do_stay + still),
            None => places.push((problem.zone_of_rack[spec.rack], spec.rack, 1, still)),
        }
    }
    let mut zones: SmallVec<(usize, usize, usize), 4> = SmallVec::new();
    for (zone, _, may, do_stay) in places {
        let in_rack = may.min(layout.caps(shard).rack.max(do_stay));
        match zones.iter_mut().find(|(of, _, _)| *of == zone) {
            Some((_, may, still)) => (*may, *still) = (*may + in_rack, *still + do_stay),
            None => zones.push((zone, in_rack, do_stay)),
        }
    }
    let in_zones =
        zones.iter().map(|(_, may, still)| may.min(&layout.caps(shard).zone.max(*still)).to_owned());
    stuck + in_zones.sum::<usize>()
}
