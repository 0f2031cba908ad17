//! Counts the points of a file that replace an earlier one. A repeated id usually means that the wrong column has the ids.

use std::collections::HashSet;

use twox_hash::XxHash64;

use super::point::{Location, Point, excerpt};

/// How many ids are remembered. Their table then takes 72 MiB.
const MAX_IDS: usize = 7_000_000;

#[derive(Default)]
pub(super) struct Repeats {
    /// The hashes of the ids. Two of them collide in about one of a million such files.
    seen: HashSet<u64>,
    count: u64,
    first: Option<(Location, String)>,
}

impl Repeats {
    pub(super) fn observe(&mut self, point: &Point) {
        // In a dry run, the ids lack their partitions.
        let seed = point.partition.as_ref().map_or(0, |name| XxHash64::oneshot(0, name.as_bytes()));
        let hash = XxHash64::oneshot(seed, point.id.as_bytes());
        let is_repeated = if self.is_full() { self.seen.contains(&hash) } else { !self.seen.insert(hash) };
        if is_repeated {
            self.count += 1;
            self.first.get_or_insert_with(|| (point.location, excerpt(&point.id)));
        }
    }

    fn is_full(&self) -> bool {
        self.seen.len() >= MAX_IDS
    }

    /// Returns a clause for the summary, or nothing if no id was repeated.
    pub(super) fn summary(&self) -> String {
        let Some((location, id)) = &self.first else { return String::new() };
        let least = if self.is_full() { "at least " } else { "" };
        format!(
            "; {least}{} of them had a repeated id and replaced the earlier point, first {location} (id {id:?})",
            self.count
        )
    }
}
