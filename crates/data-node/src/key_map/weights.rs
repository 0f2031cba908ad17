//! Keeps the total weight of each run of a map, such as the bytes of its rows. A sum over a range of keys then reads one number
//! for each run, and the entries of at most two runs.

use super::prefixes::Cursor;
use super::{Key, KeyMap};

#[derive(Clone, Debug)]
pub(super) struct Weights<V> {
    weigh: fn(&V) -> u64,
    by_run: Vec<u64>,
}

impl<V> Weights<V> {
    /// Returns the weights of an empty map whose values weigh nothing.
    pub(super) fn none() -> Self {
        Self { weigh: |_| 0, by_run: Vec::new() }
    }

    fn sum(&self, entries: &[(Key, V)]) -> u64 {
        entries.iter().map(|(_, value)| (self.weigh)(value)).sum()
    }

    pub(super) fn recount(&mut self, runs: &[Vec<(Key, V)>]) {
        self.by_run = runs.iter().map(|run| self.sum(run)).collect();
    }

    /// Records that `runs` have replaced the run with this number.
    pub(super) fn replace(&mut self, number: usize, runs: &[Vec<(Key, V)>]) {
        let sums: Vec<u64> = runs.iter().map(|run| self.sum(run)).collect();
        self.by_run.splice(number..=number, sums);
    }

    pub(super) fn add(&mut self, number: usize, value: &V) {
        self.by_run[number] += (self.weigh)(value);
    }

    pub(super) fn subtract(&mut self, number: usize, value: &V) {
        self.by_run[number] -= (self.weigh)(value);
    }
}

impl<V> KeyMap<V> {
    /// Gives each value a weight.
    pub(crate) fn weighted(mut self, weigh: fn(&V) -> u64) -> Self {
        self.weights.weigh = weigh;
        self.weights.recount(&self.runs);
        self
    }

    /// Returns the total weight of the keys that start with `prefix`.
    pub(crate) fn weigh_prefix(&self, prefix: &str) -> u64 {
        let (start, end) = self.span(prefix);
        let before =
            |(number, at): Cursor| self.runs.get(number).map_or(0, |run| self.weights.sum(&run[..at]));
        self.weights.by_run[start.0..end.0].iter().sum::<u64>() + before(end) - before(start)
    }

    /// Returns the first key at which the running total of the weights exceeds `offset`.
    pub(crate) fn key_at_weight(&self, mut offset: u64) -> Option<&Key> {
        let mut is_reached = |weight: u64| {
            let rest = offset.checked_sub(weight);
            offset = rest.unwrap_or(offset);
            rest.is_none()
        };
        let number = self.weights.by_run.iter().position(|weight| is_reached(*weight))?;
        let (key, _) = self.runs[number].iter().find(|(_, value)| is_reached((self.weights.weigh)(value)))?;
        Some(key)
    }
}
