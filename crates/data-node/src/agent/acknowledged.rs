//! Tracks what the leader knows from this node's heartbeats, so that the next one lists only the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Revision, ShardId};
use ruvector_cluster_protocol::wire::{HeartbeatRequest, HeartbeatResponse, HeldShard};
use tokio::time::Instant;

/// How often a heartbeat lists all copies, in milliseconds.
const FULL_EVERY_MS: u64 = 60_000;
/// A node with this many copies lists them up to [`FULL_SPREAD_MS`] earlier. Otherwise all nodes that have started together, or
/// have met a new leader, would keep sending their long lists at the same moment.
pub(super) const MANY_COPIES: usize = 500;
const FULL_SPREAD_MS: u64 = 20_000;

/// The state of this node's copies that the control nodes have acknowledged. Heartbeats list only what differs from it.
#[derive(Default)]
pub(super) struct Acknowledged {
    /// Sorted by shard.
    copies: Vec<HeldShard>,
    /// The copies whose last listing got no response: the control nodes may have the old or the new state.
    unknown: BTreeSet<ShardId>,
    /// When all copies were last listed.
    full_at: Option<Instant>,
    /// The control nodes asked for a full list.
    pub(super) want_all: bool,
    /// The cuts of the copies. Only a full heartbeat lists them.
    cuts: Vec<(ShardId, Cuts)>,
    /// An installed revision, and the number of responses which said that it is outdated.
    outdated: (Revision, u64),
    /// The index sizes that the leader holds, if it takes only their changes.
    index_sizes: Option<Vec<(ShardId, u64)>>,
    /// How long the last response took, or 0 after a failure.
    pub(super) took_ms: u64,
}

/// The complete lists from which a heartbeat was made.
pub(super) struct Listed {
    copies: Vec<HeldShard>,
    index_sizes: Vec<(ShardId, u64)>,
}

impl Acknowledged {
    /// Removes from the heartbeat what the leader knows already, unless it must list everything.
    pub(super) fn reduce_to_changes(&mut self, request: &mut HeartbeatRequest) -> Listed {
        request.index_sizes.sort_unstable();
        let listed = Listed { copies: request.copies().to_vec(), index_sizes: request.index_sizes.clone() };
        let cuts = request.splits.as_ref().map(|splits| splits.cuts.clone()).unwrap_or_default();
        self.want_all |= cuts != self.cuts;
        self.cuts = cuts;
        request.partial = !self.needs_full(&listed.copies);
        // Until a response arrives, what is listed counts as unknown. So it is listed again, even if it reverts to the last
        // acknowledged state.
        let index_sizes = self.index_sizes.take();
        if request.partial {
            self.copies.retain(|held| !self.unknown.contains(&held.id));
            request.shards = Some(differing(&listed.copies, &self.copies, |held| held.id).copied().collect());
            request.splits.iter_mut().for_each(|splits| splits.cuts.clear());
            if let Some(known) = index_sizes {
                // The current size of an index replaces the 0 of its former one.
                let former = differing(&known, &listed.index_sizes, |size| size.0).map(|size| (size.0, 0));
                let current = differing(&listed.index_sizes, &known, |size| size.0).copied();
                request.index_sizes = former.chain(current).collect::<BTreeMap<_, _>>().into_iter().collect();
                request.partial_index_sizes = true;
            }
        }
        self.unknown.extend(request.copies().iter().map(|held| held.id));
        listed
    }

    /// Whether the next heartbeat must list all copies. `now` is sorted by shard.
    fn needs_full(&self, now: &[HeldShard]) -> bool {
        let is_gone = |shard: &ShardId| now.binary_search_by_key(shard, |held| held.id).is_err();
        self.want_all
            || self.full_at.is_none_or(|at| at.elapsed() >= full_period(now))
            || self.unknown.iter().any(is_gone)
            || differing(&self.copies, now, |held| held.id).any(|held| is_gone(&held.id))
    }

    /// Returns whether to restart the poll for assignments. The wait doubles each time, so that a slow download still ends.
    pub(super) fn note_outdated(&mut self, installed: Revision) -> bool {
        let times = if self.outdated.0 == installed { self.outdated.1 + 1 } else { 1 };
        self.outdated = (installed, times);
        times > 1 && times.is_power_of_two()
    }

    /// Records that `request`, which was made from `listed`, got this response.
    pub(super) fn set(&mut self, listed: Listed, request: &HeartbeatRequest, response: &HeartbeatResponse) {
        if !request.partial {
            self.full_at = Some(Instant::now());
        }
        self.copies = listed.copies;
        self.unknown.clear();
        self.index_sizes = response.takes_partial_index_sizes.then_some(listed.index_sizes);
        self.want_all = response.want_all;
    }
}

fn full_period(copies: &[HeldShard]) -> Duration {
    // The sum differs from node to node.
    let sum: u64 = copies.iter().map(|held| u64::from(held.id.0)).sum();
    Duration::from_millis(FULL_EVERY_MS - if copies.len() < MANY_COPIES { 0 } else { sum % FULL_SPREAD_MS })
}

/// Returns the entries of `list` that `other` doesn't have in the same form. Both are sorted by `shard`.
fn differing<'a, T: PartialEq>(
    list: &'a [T],
    other: &'a [T],
    shard: impl Fn(&T) -> ShardId,
) -> impl Iterator<Item = &'a T> {
    let mut other = other.iter().peekable();
    list.iter().filter(move |entry| {
        while other.next_if(|earlier| shard(earlier) < shard(entry)).is_some() {}
        other.peek() != Some(entry)
    })
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::Incarnation;

    use super::*;

    /// Sends a heartbeat with these index sizes, and returns what it lists. `takes_partial` is `None` if it gets no response.
    fn send(
        known: &mut Acknowledged,
        sizes: &[(u32, u64)],
        takes_partial: Option<bool>,
    ) -> (Vec<(u32, u64)>, bool) {
        let mut request = HeartbeatRequest::new(Incarnation(1), Revision(1), Vec::new());
        request.index_sizes = sizes.iter().map(|(shard, bytes)| (ShardId(*shard), *bytes)).collect();
        let listed = known.reduce_to_changes(&mut request);
        if let Some(takes_partial) = takes_partial {
            let lease =
                r#"{"lease_ms":1,"generation":1,"revision":1,"assigned_revision":1,"want_all":false}"#;
            let mut response = serde_json::from_str::<HeartbeatResponse>(lease).unwrap();
            response.takes_partial_index_sizes = takes_partial;
            known.set(listed, &request, &response);
        }
        (
            request.index_sizes.iter().map(|(shard, bytes)| (shard.0, *bytes)).collect(),
            request.partial_index_sizes,
        )
    }

    #[test]
    fn only_long_lists_are_spread_over_time() {
        let period_ms = |ids: std::ops::Range<u32>| {
            let copies: Vec<_> =
                ids.map(|id| HeldShard { id: ShardId(id), ..HeldShard::default() }).collect();
            full_period(&copies).as_millis()
        };
        assert_eq!([0..499, 0..500, 7..507].map(period_ms), [60_000, 55_250, 51_750]);
    }

    #[test]
    fn index_sizes_are_listed_as_changes_only_while_the_leader_holds_them() {
        let known = &mut Acknowledged::default();
        let all = [(1, 10), (2, 20), (3, 30)];
        assert_eq!(send(known, &all, Some(false)), (all.to_vec(), false));
        assert_eq!(send(known, &all, Some(true)), (all.to_vec(), false), "an older leader takes no changes");
        assert_eq!(send(known, &all, Some(true)), (vec![], true));
        assert_eq!(send(known, &[(2, 22), (3, 30), (4, 40)], None), (vec![(1, 0), (2, 22), (4, 40)], true));
        assert_eq!(send(known, &all, Some(true)), (all.to_vec(), false), "the leader may have either list");
    }
}
