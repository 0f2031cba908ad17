//! Merges the pages that the shards return for one query: a *round*. This module does no I/O.
//!
//! Each shard returns its rows in key order. A shard that reaches its limit may have more rows, so the merged result is
//! complete only up to the lowest key at which a shard stopped.
//!
//! At first, each shard gets an equal share of `ROUND_BYTES`. It *defers* the rows that don't fit, and lists only their sizes.
//! The next round asks for as many of them as fit together. So the memory of a round doesn't grow with the number of shards, even
//! if every row is larger than a share.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use serde::{Deserialize, Serialize};

/// The size of the rows that all shards together return in one round, exceeded by about one row. It is also the size at which
/// a page of a scroll ends.
pub(super) const ROUND_BYTES: usize = 16 << 20;

/// Rows by key.
pub type Values = BTreeMap<Key, Write>;

/// The size limit of one shard's page.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Share {
    /// The page ends with the first row that makes it reach this size.
    pub max_bytes: usize,
    /// Instead, the page stays below that size, and lists further rows in [`Page::deferred`].
    pub defers: bool,
}

impl Share {
    /// Returns the limit for a round in which `shards` shards have rows of unknown sizes.
    #[must_use]
    pub fn of_unknown_sizes(shards: usize) -> Self {
        Self { max_bytes: ROUND_BYTES / shards.max(1), defers: true }
    }

    /// Returns the limit for a round whose rows are known to fit. It defers none, so it makes progress even if they have grown.
    /// A shard gets at most four shares, which bounds what it reads in vain.
    #[must_use]
    pub fn of_known_sizes(shards: usize) -> Self {
        Self { max_bytes: ROUND_BYTES / shards.div_ceil(4), defers: false }
    }
}

/// One shard's rows, in ascending order of their keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// A value is `None` if the row can't be read. The position is the row's stamp, or the default if the row has just changed.
    #[serde(rename = "points")]
    pub rows: Vec<Write>,
    /// The keys and approximate sizes of the rows that follow. All but the first may not match the request's filter.
    #[serde(default)]
    pub deferred: Vec<(Key, usize)>,
    /// The page has reached its limit, so the shard may have more rows after the last one.
    pub is_full: bool,
}

/// The merged pages.
#[derive(Default)]
pub struct Round {
    /// The rows that have arrived.
    pub read: Values,
    deferred: BTreeMap<Key, usize>,
    /// The key after which rows may be missing.
    pub(super) complete_until: Option<Key>,
}

impl Round {
    /// Adds a shard's page.
    pub fn add(&mut self, Page { rows, deferred, is_full }: Page) {
        let last = deferred.last().map(|(key, _)| key).or(rows.last().map(|row| &row.key));
        self.end_at(last.filter(|_| is_full).cloned());
        self.read.extend(rows.into_iter().map(|row| (row.key.clone(), row)));
        self.deferred.extend(deferred);
    }

    /// Records that rows after `key` may be missing.
    pub(super) fn end_at(&mut self, key: Option<Key>) {
        self.complete_until = self.complete_until.take().into_iter().chain(key).min();
    }

    fn covers(&self, key: &Key) -> bool {
        self.complete_until.as_ref().is_none_or(|until| key <= until)
    }

    /// Whether a row may exist although the round doesn't list it.
    pub fn may_lack(&self, key: &Key) -> bool {
        !self.covers(key) && !self.read.contains_key(key) && !self.deferred.contains_key(key)
    }

    /// Divides the deferred keys into groups that each fit into a round.
    pub fn deferred_groups(&self) -> Vec<BTreeSet<Key>> {
        let (mut groups, mut bytes) = (BTreeMap::<_, BTreeSet<_>>::new(), 0);
        for (key, size) in &self.deferred {
            groups.entry(bytes / ROUND_BYTES).or_default().insert(key.clone());
            bytes += size;
        }
        groups.into_values().collect()
    }

    /// Takes the row with the lowest key, unless a deferred or missing one may precede it.
    pub(super) fn pop_first(&mut self) -> Option<Write> {
        let key = self.read.keys().next()?;
        let is_next = self.covers(key) && self.deferred.keys().next().is_none_or(|deferred| key < deferred);
        is_next.then(|| self.read.pop_first()).flatten().map(|(_, row)| row)
    }

    /// Returns the key at which the remaining rows reach `count` or `bytes`, or the last one's if they reach neither. Returns
    /// `None` if no row remains up to [`Round::complete_until`].
    pub(super) fn end_of_first(&self, count: usize, bytes: usize) -> Option<Key> {
        let read = self.read.iter().map(|(key, row)| (key, row.size_bytes()));
        let sizes: BTreeMap<_, _> =
            read.chain(self.deferred.iter().map(|(key, size)| (key, *size))).collect();
        let (mut end, mut sum) = (None, 0);
        for (key, size) in sizes.into_iter().take_while(|(key, _)| self.covers(key)).take(count.max(1)) {
            (end, sum) = (Some(key), sum + size);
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
        let row = |key: &&str| Write { position: Default::default(), key: (*key).into(), value: None };
        let deferred = deferred.iter().map(|key| ((*key).into(), ROUND_BYTES / 2)).collect();
        Page { rows: read.iter().map(row).collect(), deferred, is_full }
    }

    #[test]
    fn large_rows_are_requested_only_as_far_as_they_fit() {
        let mut round = Round::default();
        round.add(page(&["a", "c"], &["d", "g"], false));
        round.add(page(&[], &["b", "e"], true));
        assert_eq!(round.pop_first().unwrap().key, "a".into());
        assert_eq!(round.pop_first(), None, "b precedes c");
        assert_eq!(round.end_of_first(2, ROUND_BYTES), Some("c".into()));
        assert_eq!(round.end_of_first(9, ROUND_BYTES), Some("d".into()));
        assert_eq!(round.end_of_first(9, usize::MAX), Some("e".into()), "the second shard may have f");
        assert_eq!(["dd", "f", "g"].map(|key| round.may_lack(&key.into())), [false, true, false]);
        assert_eq!(
            round.deferred_groups(),
            [["b", "d"], ["e", "g"]].map(|keys| BTreeSet::from(keys.map(Key::from)))
        );
    }
}
