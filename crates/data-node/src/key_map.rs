//! An ordered map for the tables that have an entry for each row of a copy.
//!
//! The nodes of a `BTreeMap` have a fixed size, and are only half full after ascending insertions. With three such tables, that
//! waste would exceed the size of a quantized vector. Here, entries are in sorted *runs* that grow in small steps. Unlike a hash map,
//! the map never blocks its readers while it copies itself.

mod prefixes;
mod sorting;
mod weights;

use std::ops::{Bound, RangeBounds};

use crate::replica::Key;
pub(crate) use sorting::ascending;
use weights::Weights;

/// A run is split in two before it exceeds this length.
const MAX_RUN: usize = 128;
/// A run's capacity changes by this many entries.
const STEP: usize = 8;

/// Maps keys to small values, in ascending order of the keys.
#[derive(Clone, Debug)]
pub struct KeyMap<V> {
    /// None is empty, and their concatenation is sorted.
    runs: Vec<Vec<(Key, V)>>,
    len: usize,
    weights: Weights<V>,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self { runs: Vec::new(), len: 0, weights: Weights::none() }
    }
}

/// Much faster than inserting each entry. The last value of a key counts.
impl<V> FromIterator<(Key, V)> for KeyMap<V> {
    fn from_iter<I: IntoIterator<Item = (Key, V)>>(entries: I) -> Self {
        let mut entries: Vec<_> = entries.into_iter().map(Some).collect();
        let order = ascending(&entries, |entry| entry.as_ref().map_or("", |(key, _)| key));
        Self::from_ascending(order.into_iter().filter_map(|at| entries[at].take()))
    }
}

impl<V> KeyMap<V> {
    /// Builds a map from entries whose keys are distinct and ascending.
    pub(crate) fn from_ascending(entries: impl Iterator<Item = (Key, V)>) -> Self {
        let (mut map, mut entries) = (Self::default(), entries.peekable());
        while entries.peek().is_some() {
            let mut run = Vec::with_capacity(MAX_RUN / 2);
            run.extend(entries.by_ref().take(MAX_RUN / 2));
            run.shrink_to_fit();
            map.len += run.len();
            map.runs.push(run);
        }
        map.weights.recount(&map.runs);
        debug_assert!(map.iter().is_sorted_by(|a, b| a.0 < b.0));
        map
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the run that `key` belongs in, and the result of a binary search there.
    fn find(&self, key: &str) -> (usize, Result<usize, usize>) {
        let run = self.runs.partition_point(|run| *run[0].0 <= *key).saturating_sub(1);
        (run, self.runs.get(run).map_or(Err(0), |run| run.binary_search_by(|(other, _)| (**other).cmp(key))))
    }

    /// Returns the map's own reference to `key`, and its value.
    pub fn get_key_value(&self, key: &str) -> Option<(&Key, &V)> {
        let (run, at) = self.find(key);
        let (key, value) = &self.runs.get(run)?[at.ok()?];
        Some((key, value))
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &str) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Returns the value of `key`, for a change that keeps its weight.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut V> {
        let (run, at) = self.find(key);
        Some(&mut self.runs.get_mut(run)?[at.ok()?].1)
    }

    /// Sets the value of `key`, and returns the previous one.
    pub fn insert(&mut self, key: Key, value: V) -> Option<V> {
        let (number, at) = match self.find(&key) {
            (run, Ok(at)) => {
                self.weights.add(run, &value);
                let old = std::mem::replace(&mut self.runs[run][at].1, value);
                self.weights.subtract(run, &old);
                return Some(old);
            }
            (run, Err(at)) => (run, at),
        };
        if self.runs.is_empty() {
            self.runs.push(Vec::new());
            self.weights.recount(&self.runs);
        }
        self.weights.add(number, &value);
        let run = &mut self.runs[number];
        if run.len() == run.capacity() {
            run.reserve_exact(STEP);
        }
        run.insert(at, (key, value));
        if run.len() == MAX_RUN {
            // Shrinking in place might not free the other half.
            let halves = [run.drain(..MAX_RUN / 2).collect(), run.drain(..MAX_RUN / 2).collect()];
            self.runs.splice(number..=number, halves);
            self.weights.replace(number, &self.runs[number..number + 2]);
        }
        self.len += 1;
        None
    }

    /// Removes `key`, and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<V> {
        let (number, at) = self.find(key);
        let run = self.runs.get_mut(number)?;
        let (_, value) = run.remove(at.ok()?);
        self.weights.subtract(number, &value);
        if run.is_empty() {
            self.runs.remove(number);
            self.weights.replace(number, &[]);
        } else if run.capacity() >= run.len() + 2 * STEP {
            run.shrink_to_fit();
        }
        self.len -= 1;
        Some(value)
    }

    /// Removes the entries whose value `keeps` rejects.
    pub fn retain(&mut self, mut keeps: impl FnMut(&V) -> bool) {
        self.runs.retain_mut(|run| {
            run.retain(|(_, value)| keeps(value));
            !run.is_empty()
        });
        self.len = self.runs.iter().map(Vec::len).sum();
        self.weights.recount(&self.runs);
    }

    /// Iterates over all entries.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &V)> {
        self.runs.iter().flatten().map(|(key, value)| (key, value))
    }

    /// Iterates over all entries, for changes of their values that keep their weights.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Key, &mut V)> {
        self.runs.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    /// Iterates over the entries in `range`. There are none if it ends before it starts.
    pub fn range<R: RangeBounds<Key>>(&self, range: R) -> impl Iterator<Item = (&Key, &V)> + use<'_, V, R> {
        let (run, skipped) = match range.start_bound() {
            Bound::Unbounded => (0, 0),
            Bound::Included(key) | Bound::Excluded(key) => match self.find(key) {
                (run, Ok(at)) if matches!(range.start_bound(), Bound::Excluded(_)) => (run, at + 1),
                (run, Ok(at) | Err(at)) => (run, at),
            },
        };
        let following = self.runs[run..].iter().flatten().skip(skipped).map(|(key, value)| (key, value));
        following.take_while(move |(key, _)| (Bound::Unbounded, range.end_bound()).contains(*key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Key> {
        (0..600_u32).prop_map(|number| number.to_string().into())
    }

    fn bound() -> impl Strategy<Value = Bound<Key>> {
        prop_oneof![Just(Bound::Unbounded), key().prop_map(Bound::Included), key().prop_map(Bound::Excluded)]
    }

    proptest! {
        #[test]
        fn prefixes_and_weights_match_a_scan(
            changes in prop::collection::vec((key(), 0..100_u64), 0..800),
            removed in 0..10_u32,
            after in prop::option::of(key()),
        ) {
            let mut map = KeyMap::<u64>::default().weighted(|value| *value);
            for (key, value) in &changes {
                map.insert(key.clone(), *value);
            }
            for (key, _) in changes.iter().filter(|(key, _)| **key < *removed.to_string()) {
                map.remove(key);
            }
            if removed == 0 {
                map.retain(|value| *value > 50);
            }
            for prefix in ["", "0", "1", "3", "42", "599", "9", "x"] {
                let scan = || map.iter().filter(|(key, _)| key.starts_with(prefix));
                prop_assert_eq!(map.count_prefix(prefix), scan().count());
                prop_assert_eq!(map.weigh_prefix(prefix), scan().map(|(_, value)| *value).sum::<u64>());
                let rest = scan().filter(|(key, _)| Some(*key) > after.as_ref());
                prop_assert!(map.with_prefix(prefix, after.as_deref()).eq(rest));
            }
            let mut offset = 0;
            for (key, value) in map.iter().filter(|(_, value)| **value > 0) {
                prop_assert_eq!(map.key_at_weight(offset), Some(key));
                offset += value;
            }
            prop_assert_eq!(map.key_at_weight(offset), None);
        }

        #[test]
        fn collects_like_a_btree_map(keys in prop::collection::vec("(|tenant/1|tenant/1/document/)[\\x00aé]{0,4}", 0..400)) {
            let entries = || keys.iter().map(|key| Key::from(key.as_str())).zip(0..);
            let (map, model): (KeyMap<u32>, BTreeMap<_, _>) = (entries().collect(), entries().collect());
            prop_assert!(map.len() == model.len() && map.iter().eq(&model));
            prop_assert!(model.iter().all(|(key, value)| map.get(key) == Some(value)));
        }

        #[test]
        fn behaves_like_a_btree_map(
            phases in prop::collection::vec((prop::collection::vec(key(), 0..1_200), 0..5_u8), 1..5),
            ranges in prop::collection::vec((bound(), bound()), 8),
        ) {
            let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
            for (keys, kind) in phases {
                for (value, key) in keys.into_iter().enumerate() {
                    prop_assert_eq!(map.get_key_value(&key), model.get_key_value(&key));
                    match kind {
                        0 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                        1 => prop_assert_eq!(map.get_mut(&key), model.get_mut(&key)),
                        _ => prop_assert_eq!(map.insert(key.clone(), value), model.insert(key, value)),
                    }
                }
                if kind == 4 {
                    map.retain(|value| value % 64 == 0);
                    model.retain(|_, value| *value % 64 == 0);
                }
                prop_assert!(map.len() == model.len() && map.iter().eq(&model) && map.iter_mut().eq(&mut model));
                for range in &ranges {
                    prop_assert!(map.range(range.clone()).eq(model.iter().filter(|(key, _)| range.contains(*key))));
                }
            }
        }
    }

    #[test]
    fn capacity_follows_the_length() {
        let mut map = KeyMap::default();
        let capacity = |map: &KeyMap<u32>| map.runs.iter().map(Vec::capacity).sum::<usize>();
        for number in 0..10_000 {
            map.insert(number.to_string().into(), number);
        }
        assert!(capacity(&map) < 11_000);
        for number in (0..10_000).filter(|number| number % 4 > 0) {
            map.remove(&number.to_string());
        }
        assert!(capacity(&map) < 5_000);
    }
}
