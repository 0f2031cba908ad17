//! Merges the pages that the shards return for one query: a *round*. This module does no I/O.
//!
//! Each shard returns its points in id order. A shard that reaches its limit may have more points, so the merged result is
//! complete only up to the lowest id at which a shard stopped.
//!
//! At first, each shard gets an equal share of [`ROUND_BYTES`]. It *defers* the points that don't fit, and lists only their sizes.
//! The next round asks for as many of them as fit together. So the memory of a round doesn't grow with the number of shards, even
//! if every point is larger than a share.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;

use super::Values;
use crate::query::{Page, Payload, With};

/// The size of the points that all shards together return in one round, exceeded by about one point. It is also the size at which
/// a page of a scroll ends.
pub(super) const ROUND_BYTES: usize = 16 << 20;

/// Returns the limits for a round in which `shards` shards have points of unknown sizes.
pub(super) fn shared(with: With, shards: usize) -> Payload {
    Payload { with, max_bytes: ROUND_BYTES / shards.max(1), defers: true }
}

/// Returns the limits for a round whose points are known to fit. It defers none, so it makes progress even if they have grown.
/// A shard gets at most four shares, since a node of an older build doesn't stop at the last requested point.
pub(super) fn sized(with: With, shards: usize) -> Payload {
    Payload { with, max_bytes: ROUND_BYTES / shards.div_ceil(4), defers: false }
}

/// The merged pages.
#[derive(Default)]
pub(super) struct Round {
    pub(super) read: Values,
    deferred: BTreeMap<Key, usize>,
    /// The id after which points may be missing.
    pub(super) complete_until: Option<Key>,
}

impl Round {
    pub(super) fn add(&mut self, Page { points, deferred, is_full }: Page) {
        let last = deferred.last().map(|(id, _)| id).or(points.last().map(|point| &point.key));
        self.end_at(last.filter(|_| is_full).cloned());
        self.read.extend(points.into_iter().map(|point| (point.key.clone(), point)));
        self.deferred.extend(deferred);
    }

    /// Records that points after `id` may be missing.
    pub(super) fn end_at(&mut self, id: Option<Key>) {
        self.complete_until = self.complete_until.take().into_iter().chain(id).min();
    }

    fn covers(&self, id: &Key) -> bool {
        self.complete_until.as_ref().is_none_or(|until| id <= until)
    }

    /// Whether a point may exist although the round doesn't list it.
    pub(super) fn may_lack(&self, id: &Key) -> bool {
        !self.covers(id) && !self.read.contains_key(id) && !self.deferred.contains_key(id)
    }

    /// Divides the deferred ids into groups that each fit into a round.
    pub(super) fn deferred_groups(&self) -> Vec<BTreeSet<Key>> {
        let (mut groups, mut bytes) = (BTreeMap::<_, BTreeSet<_>>::new(), 0);
        for (id, size) in &self.deferred {
            groups.entry(bytes / ROUND_BYTES).or_default().insert(id.clone());
            bytes += size;
        }
        groups.into_values().collect()
    }

    /// Takes the point with the lowest id, unless a deferred or missing one may precede it.
    pub(super) fn pop_first(&mut self) -> Option<Write> {
        let id = self.read.keys().next()?;
        let is_next = self.covers(id) && self.deferred.keys().next().is_none_or(|deferred| id < deferred);
        is_next.then(|| self.read.pop_first()).flatten().map(|(_, point)| point)
    }

    /// Returns the id at which the remaining points reach `count` or `bytes`, or the last one's if they reach neither. Returns
    /// `None` if no point remains up to [`Round::complete_until`].
    pub(super) fn end_of_first(&self, count: usize, bytes: usize) -> Option<Key> {
        let read = self.read.iter().map(|(id, point)| (id, point.size_bytes()));
        let sizes: BTreeMap<_, _> = read.chain(self.deferred.iter().map(|(id, size)| (id, *size))).collect();
        let (mut end, mut sum) = (None, 0);
        for (id, size) in sizes.into_iter().take_while(|(id, _)| self.covers(id)).take(count.max(1)) {
            (end, sum) = (Some(id), sum + size);
            if sum >= bytes {
                break;
            }
        }
        end.cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(read: &[&str], deferred: &[&str], is_full: bool) -> Page {
        let point = |id: &&str| Write { position: Default::default(), key: (*id).into(), value: None };
        let deferred = deferred.iter().map(|id| ((*id).into(), ROUND_BYTES / 2)).collect();
        Page { points: read.iter().map(point).collect(), deferred, is_full }
    }

    #[test]
    fn large_points_are_requested_only_as_far_as_they_fit() {
        let mut round = Round::default();
        round.add(page(&["a", "c"], &["d", "g"], false));
        round.add(page(&[], &["b", "e"], true));
        assert_eq!(round.pop_first().unwrap().key, "a".into());
        assert_eq!(round.pop_first(), None, "b precedes c");
        assert_eq!(round.end_of_first(2, ROUND_BYTES), Some("c".into()));
        assert_eq!(round.end_of_first(9, ROUND_BYTES), Some("d".into()));
        assert_eq!(round.end_of_first(9, usize::MAX), Some("e".into()), "the second shard may have f");
        assert_eq!(["dd", "f", "g"].map(|id| round.may_lack(&id.into())), [false, true, false]);
        assert_eq!(
            round.deferred_groups(),
            [["b", "d"], ["e", "g"]].map(|ids| BTreeSet::from(ids.map(Key::from)))
        );
    }
}
