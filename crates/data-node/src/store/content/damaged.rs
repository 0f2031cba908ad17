//! Tracks the rows whose value a copy can't read.
//!
//! A damaged row keeps its entry, with its stamp and checksum. So the copy's log stays valid, the copy stays
//! in sync, and nothing can take the row for a deleted one. The damage ends with a repair, or with any later
//! write of the key.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{Content, Entry, Held, Key, Listed, Position, Stamp, Write};
use crate::store::stamps::Stamps;

/// The checksum of a row whose value is not checked.
pub(crate) const UNCHECKED: u32 = 0;

/// How far the search for a damaged row's value has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Another in-sync copy may have it.
    Found,
    /// No in-sync copy can read it now. But a replica that is out of sync may have it, or a file with read errors.
    Waiting,
    /// No copy has it, as far as is known. It still comes back if one turns up.
    Lost,
}

/// Identifies the value of a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) key: Key,
    pub(crate) position: Position,
    pub(crate) checksum: Option<u32>,
}

impl Version {
    /// Whether `write` has this value.
    pub(crate) fn matches(&self, write: &Write) -> bool {
        let Some(value) = &write.value else { return false };
        (&write.key, write.position) == (&self.key, self.position)
            && self.checksum.is_none_or(|expected| is_valid(expected, &self.key, self.position, value))
    }
}

/// Returns the CRC-32 of a row's key, stamp and value.
pub(crate) fn checksum(key: &str, position: Position, value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in [key.as_bytes(), &position.epoch.0.to_le_bytes(), &position.n.to_le_bytes(), value] {
        hasher.update(part);
    }
    hasher.finalize()
}

pub(super) fn is_valid(expected: u32, key: &str, position: Position, value: &[u8]) -> bool {
    expected == UNCHECKED || expected == checksum(key, position, value)
}

impl Entry {
    pub(crate) fn version(&self, key: &Key) -> Version {
        Version { key: key.clone(), position: self.position, checksum: self.checksum }
    }
}

impl Content {
    /// Returns the stage of `key`, if its row is damaged.
    pub(crate) fn stage(&self, key: &str) -> Option<Stage> {
        self.damaged.get(key).copied()
    }

    /// Returns the number of damaged rows at `stage`.
    pub(crate) fn count_at(&self, stage: Stage) -> u64 {
        self.stage_counts[stage as usize]
    }

    /// Returns the number of damaged rows that may still be repaired.
    pub(crate) fn awaited_rows(&self) -> u64 {
        self.count_at(Stage::Found) + self.count_at(Stage::Waiting)
    }

    pub(crate) fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Iterates over the damaged keys after `after`, in ascending order.
    pub(crate) fn damaged_after<'a>(
        &'a self,
        after: Option<&Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a Stage)> + use<'a> {
        self.damaged.range::<Key, _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Sets the stage of a row, unless it has changed since `position`. `None` declares it intact. Returns
    /// whether the stage changed.
    pub(crate) fn set_stage(&mut self, key: &Key, position: Position, stage: Option<Stage>) -> bool {
        let is_stored = |entry: &&Entry| entry.position == position && entry.held == Held::InDatabase;
        let Some(entry) = self.entries.get(key).filter(is_stored) else { return false };
        if self.stage(key) == stage {
            return false;
        }
        self.listing.note(key, Some(entry), stage);
        self.note_change(key);
        self.clear_stage(key);
        if let Some(stage) = stage {
            self.add_stage(key, stage);
        }
        true
    }

    /// Marks a row that has no stage.
    pub(super) fn add_stage(&mut self, key: &Key, stage: Stage) {
        self.damaged.insert(key.clone(), stage);
        self.stage_counts[stage as usize] += 1;
    }

    pub(super) fn clear_stage(&mut self, key: &Key) {
        if let Some(stage) = self.damaged.remove(key) {
            self.stage_counts[stage as usize] -= 1;
        }
    }

    /// Stops checking values, since the database returns them in another form than they were written in.
    /// Stamps are still checked.
    pub(crate) fn stop_checking(&mut self) {
        if std::mem::replace(&mut self.is_unchecked, true) {
            return;
        }
        tracing::warn!(
            "a copy's database does not return the bytes that were written, so its values are not verified"
        );
        for (key, entry) in self.entries.iter_mut().filter(|(key, _)| !self.damaged.contains_key(*key)) {
            if entry.checksum.is_some() {
                entry.checksum = Some(UNCHECKED);
                self.listing.note(key, Some(entry), None);
            }
        }
    }

    /// Whether one of `keys` is damaged. Without keys: whether any row waits for its repair.
    pub(crate) fn lacks(&self, keys: Option<&[Key]>) -> bool {
        keys.map_or(self.awaited_rows() > 0, |keys| keys.iter().any(|key| self.damaged.contains_key(key)))
    }

    /// Replaces the checksum of a row in the database, unless the row has changed.
    pub(crate) fn set_checksum(&mut self, Version { key, position, checksum }: &Version) {
        let stage = self.stage(key);
        let is_stored = |entry: &&mut Entry| entry.position == *position && entry.held == Held::InDatabase;
        if let Some(entry) = self.entries.get_mut(key).filter(is_stored) {
            entry.checksum = *checksum;
            self.listing.note(key, Some(entry), stage);
        }
    }

    /// Adds a row that is in the database, or should be.
    pub(crate) fn put_listed(&mut self, key: Key, Listed { position, bytes, checksum, stage }: Listed) {
        let bytes = Entry::size(bytes);
        self.insert(key.clone(), Entry { position, held: Held::InDatabase, in_rows: true, bytes, checksum });
        if stage.is_some() {
            self.set_stage(&key, position, stage);
        }
    }

    /// Stores a row that was read from a full copy, where it may be damaged. An own row with the same stamp
    /// then stays, since it may be the last good one.
    pub(crate) fn put_copied(&mut self, write: Write) {
        if !write.is_placeholder() {
            return self.put(write);
        }
        let Write { key, position, .. } = write;
        if self.entries.get(&key).is_none_or(|own| own.position != position || own.held == Held::Tombstone) {
            self.remove(&key);
            self.pending_deletes.remove(&key);
            let listed =
                Listed { position, bytes: key.len() as u64, checksum: None, stage: Some(Stage::Found) };
            self.put_listed(key, listed);
        }
    }

    /// Whether `write` has the value of a damaged row.
    pub(crate) fn is_repaired_by(&self, write: &Write) -> bool {
        self.stage(&write.key).is_some()
            && self.entry(&write.key).is_some_and(|(key, entry)| entry.version(key).matches(write))
    }

    /// Restores the values of the rows that still have the same stamp.
    pub(super) fn repair(&mut self, writes: Vec<Write>) {
        for write in writes {
            if self.entries.get(&write.key).is_some_and(|entry| entry.position == write.position) {
                self.put(write);
            }
        }
    }

    /// Whether no row is older than a write of its key in the tail of the log. Released journals have nothing
    /// else that reveals a database which fell back to an earlier commit.
    pub(crate) fn has_tail_writes(&self) -> bool {
        let mut writes = self.state.tail.entries_after(Position::default());
        writes.all(|write| self.entries.get(&write.key).is_none_or(|row| row.position >= write.position))
    }

    /// Takes any of the database's `rows` that has a pending change for superseded. Released journals have no
    /// bound for their stamps.
    pub(crate) fn accept_pending(&mut self, rows: &Stamps) {
        let stamps = self.fresh.keys().chain(&self.pending_deletes).filter_map(|key| rows.get(key));
        self.superseded = stamps.map(|row| row.position).fold(self.superseded, Ord::max);
    }

    /// Whether the database has a row that the journal can't explain. `newest` is the journal's highest stamp.
    pub(crate) fn is_behind(&self, rows: &Stamps, newest: Position) -> bool {
        let later = rows.iter().filter(|row| row.position > newest.max(self.superseded));
        later.filter(|row| self.stage(&row.key).is_none()).any(|Stamp { key, position, .. }| {
            self.entries.get(key).is_none_or(|entry| entry.position != *position)
        })
    }

    /// Adds the rows of `keys` as damaged, if `expected` lists a later version than this content has.
    pub(crate) fn add_missing<'a>(&mut self, expected: &Self, keys: impl Iterator<Item = &'a Key>) {
        for (key, entry) in keys.filter_map(|key| expected.entry(key)) {
            let (position, bytes, checksum) = (entry.position, entry.bytes(), entry.checksum);
            let is_older = |own: &Entry| own.held == Held::InDatabase && own.position < position;
            if self.entries.get(key).is_none_or(is_older) {
                let stage = expected.stage(key).or(Some(Stage::Found));
                self.put_listed(key.clone(), Listed { position, bytes, checksum, stage });
            }
        }
    }

    /// Compares the entries with the `rows` of a database that was just opened. Schedules the removal of
    /// surplus rows, and returns those that are missing or have another stamp.
    pub(crate) fn reconcile(&mut self, rows: &Stamps) -> Vec<Version> {
        let (mut rows, mut missing, mut surplus) = (rows.iter().peekable(), Vec::new(), Vec::new());
        for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.held != Held::Tombstone) {
            // Most keys are shared, and comparing their addresses saves a cache miss.
            let is_same = |row: &&Stamp| Key::ptr_eq(&row.key, key) || row.key == *key;
            while let Some(row) = rows.next_if(|row| !is_same(row) && row.key < *key) {
                surplus.push(row);
            }
            let stored = rows.next_if(is_same).map(|row| row.position);
            entry.in_rows |= stored.is_some();
            if stored != Some(entry.position) {
                self.superseded = self.superseded.max(stored.unwrap_or_default());
                missing.extend((entry.held == Held::InDatabase).then(|| entry.version(key)));
            }
        }
        surplus.extend(rows);
        self.superseded = surplus.iter().map(|row| row.position).fold(self.superseded, Ord::max);
        self.pending_deletes = surplus.into_iter().map(|row| row.key.clone()).collect();
        missing
    }
}
