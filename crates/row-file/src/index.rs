//! Maps each key to its current record. An entry has 48 bytes, and shares the key's text with the caller.

use std::ops::Bound;

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::unstable::KeyMap;
use ruvector_cluster_protocol::ids::Position;

use super::record::{FIXED_BYTES, Head, Kind};

#[derive(Clone, Copy)]
pub(super) struct Location {
    pub(super) offset: u64,
    pub(super) position: Position,
    pub(super) value_bytes: u32,
    /// The record is of [`Kind::Lost`].
    pub(super) is_lost: bool,
}

impl Location {
    pub(super) fn of(head: &Head<'_>, offset: u64) -> Self {
        Self {
            offset,
            position: head.position,
            value_bytes: head.value_bytes,
            is_lost: head.kind == Kind::Lost,
        }
    }

    pub(super) fn record_bytes(self, key: &str) -> usize {
        FIXED_BYTES + key.len() + self.value_bytes as usize
    }
}

#[derive(Default)]
pub(super) struct Index {
    rows: KeyMap<Location>,
    live_bytes: u64,
}

impl Index {
    pub(super) fn of(rows: KeyMap<Location>) -> Self {
        let live_bytes = rows.iter().map(|(key, at)| at.record_bytes(key) as u64).sum();
        Self { rows, live_bytes }
    }

    pub(super) fn apply(&mut self, kind: Kind, key: Key, at: Location) {
        let old = match kind {
            Kind::Put | Kind::Lost => {
                self.live_bytes += at.record_bytes(&key) as u64;
                self.rows.insert(key.clone(), at)
            }
            Kind::Remove => self.rows.remove(&key),
            Kind::Incomplete => None,
        };
        self.live_bytes -= old.map_or(0, |old| old.record_bytes(&key) as u64);
    }

    pub(super) fn get(&self, key: &str) -> Option<Location> {
        self.rows.get(key).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Location)> {
        self.rows.iter()
    }

    pub(super) fn key_after(&self, after: Option<&Key>) -> Option<&Key> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.rows.range((start, Bound::Unbounded)).next().map(|(key, _)| key)
    }

    /// Returns all rows in the order of the file.
    pub(super) fn by_offset(&self) -> Vec<(Key, Location)> {
        let mut rows: Vec<_> = self.iter().map(|(key, at)| (key.clone(), *at)).collect();
        rows.sort_unstable_by_key(|(_, at)| at.offset);
        rows
    }

    /// Returns the size of the current records.
    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }
}
