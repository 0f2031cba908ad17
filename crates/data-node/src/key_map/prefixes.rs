//! Finds the keys that start with a prefix, such as those of a partition. They are adjacent in the map.

use super::{Key, KeyMap};

/// The number of a run, and an index in it. The index may be the run's length.
pub(super) type Cursor = (usize, usize);

impl<V> KeyMap<V> {
    /// Returns the end of the leading keys for which `is_before` holds.
    fn boundary(&self, is_before: impl Fn(&str) -> bool) -> Cursor {
        let number = self.runs.partition_point(|run| is_before(&run[0].0)).saturating_sub(1);
        (number, self.runs.get(number).map_or(0, |run| run.partition_point(|(key, _)| is_before(key))))
    }

    /// Returns the start and the end of the keys with `prefix`.
    pub(super) fn span(&self, prefix: &str) -> (Cursor, Cursor) {
        (self.boundary(|key| key < prefix), self.boundary(|key| key < prefix || key.starts_with(prefix)))
    }

    /// Iterates over the entries whose keys start with `prefix`, and are greater than `after`.
    pub fn with_prefix<'a>(
        &'a self,
        prefix: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, &'a V)> + use<'a, V> {
        let (start, end) = self.span(prefix);
        let start = after.map_or(start, |after| self.boundary(|key| key <= after).clamp(start, end));
        let runs = self.runs.iter().enumerate().take(end.0 + 1).skip(start.0);
        let entries = runs.flat_map(move |(number, run)| {
            let from = if number == start.0 { start.1 } else { 0 };
            let to = if number == end.0 { end.1 } else { run.len() };
            &run[from..to]
        });
        entries.map(|(key, value)| (key, value))
    }

    /// Counts the keys that start with `prefix`, without visiting them.
    pub(crate) fn count_prefix(&self, prefix: &str) -> usize {
        let (start, end) = self.span(prefix);
        self.runs[start.0..end.0].iter().map(Vec::len).sum::<usize>() + end.1 - start.1
    }
}
