//! Maintains an in-memory index for an on-disk copy. The index holds the copy's keys with their stamps, and the values that are
//! not yet flushed to the copy's database.
//!
//! Each change to the copy is first written to a write-ahead journal, and then applied to this index. Only the rows of a new
//! copy's first fill may bypass the journal (module `untouched`). This module does no I/O.
//!
//! After a restart, the database may already contain the effects of some journal records. Replaying the whole journal over that
//! database still yields the same content, because the last record that changes a key decides the key's value. Most records
//! overwrite or delete a key regardless of its current value. The exception is `FillRange`, the record for a key range fetched
//! from another copy. Applying it compares stamps, and so may keep a database value that is newer than the record. Such a value
//! came from a later record, which the replay also applies.

mod row_bound;
mod untouched;

use std::collections::btree_map::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, Position};

use crate::replica::store::StoreState;
use crate::replica::tail::{TAIL_ENTRIES, Tail, TailEntry};
use crate::replica::wire::{Alignment, Chunk, Write};
use crate::replica::{Key, Value};
use serde::{Deserialize, Serialize};

use super::row::{Row, Stamp, StoreFault};
use untouched::Untouched;

/// A journal record: one change to a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    /// Starts a journal. Holds all of the copy's state that is not in the database. A later one holds only
    /// [`Base::stored_rows`].
    Base(Base),
    Adopt(Epoch),
    Append(Vec<Write>),
    Align(Alignment),
    BeginFill {
        base: Position,
    },
    FillRange {
        epoch: Epoch,
        base: Position,
        chunk: Chunk,
    },
    EndFill,
}

/// The size limit for keys and values in one frame of a new journal, in bytes. Exceeded by at most one value.
const FRAME_BYTES: usize = 8 << 20;

/// The first record of a journal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Base {
    /// The name of the database, which is in the journal's directory.
    pub(super) database: String,
    pub(super) adopted: Epoch,
    pub(super) full: bool,
    pub(super) tail: Tail,
    /// Deleted keys, kept while the copy is being filled.
    pub(super) tombstones: Vec<(Key, Position)>,
    /// Rows that are not yet flushed to the database.
    #[serde(default)]
    pub(super) fresh: Vec<Write>,
    /// Keys whose row in the database is to be deleted, if it has one.
    #[serde(default, rename = "doomed")]
    pub(super) pending_deletes: Vec<Key>,
    /// A lower bound for the number of rows in the database. Builds before 0.1.5 don't record it.
    #[serde(default)]
    pub(super) stored_rows: u64,
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub(super) cuts: Cuts,
}

/// Where a key's value is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Held {
    /// In the journal and in memory.
    Fresh(Value),
    /// In the database.
    InDatabase,
    /// Nowhere: the key was deleted while the copy is being filled.
    Tombstone,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) position: Position,
    pub(super) held: Held,
    /// The database has a row for this key, from this write or an older one, or may have one because a flush is in progress.
    in_rows: bool,
    /// Bytes of key and value.
    bytes: u64,
}

impl Entry {
    /// Whether the write belongs to the stream of a fill that started after `base`.
    fn is_forwarded(&self, epoch: Epoch, base: Position) -> bool {
        self.position.epoch == epoch && self.position > base
    }

    /// Returns the bytes of key and value.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the row of this entry under `key`, unless it is a tombstone. `get` reads a value from the database.
    pub(super) fn row(
        &self,
        key: &Key,
        get: impl FnOnce(&str) -> Result<Option<Value>, StoreFault>,
    ) -> Result<Option<Row>, StoreFault> {
        let value = match &self.held {
            Held::Fresh(value) => value.clone(),
            Held::InDatabase => {
                get(key)?.ok_or_else(|| format!("the row of {key:?} is missing from the database"))?
            }
            Held::Tombstone => return Ok(None),
        };
        Ok(Some(Row { key: key.clone(), position: self.position, value }))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    pub(super) state: StoreState,
    pub(super) cuts: Cuts,
    /// While the copy is being divided: the keys that have changed since its halves last caught up.
    pub(super) changed: Option<BTreeSet<Key>>,
    entries: BTreeMap<Key, Entry>,
    /// Keys whose value is not yet flushed to the database.
    fresh: BTreeSet<Key>,
    /// The keys in `fresh` whose current value the database has rejected.
    refused: BTreeSet<Key>,
    /// Deleted keys whose row is still in the database.
    pending_deletes: BTreeSet<Key>,
    untouched: Untouched,
    bytes: u64,
    vectors: u64,
}

impl Content {
    /// Builds the content from a journal's base record and the database's rows.
    pub(super) fn new(base: Base, rows: impl IntoIterator<Item = Stamp>) -> Self {
        let state = StoreState { adopted: base.adopted, full: base.full, tail: base.tail };
        let mut content = Self { state, cuts: base.cuts, ..Self::default() };
        for Stamp { key, position, bytes } in rows {
            let bytes = key.len() as u64 + bytes;
            let entry = Entry { position, held: Held::InDatabase, in_rows: true, bytes };
            content.insert(key, entry);
        }
        for key in base.pending_deletes {
            content.remove(&key);
        }
        for (key, position) in base.tombstones {
            content.put(Write { position, key, value: None });
        }
        for write in base.fresh {
            content.put(write);
        }
        content
    }

    /// Returns the base record for a new journal.
    pub(super) fn base(&self, database: &str) -> Base {
        let dead = self.entries.iter().filter(|(_, entry)| entry.held == Held::Tombstone);
        let write = |Row { key, position, value }| Write { position, key, value: Some(value) };
        Base {
            database: database.to_owned(),
            adopted: self.state.adopted,
            full: self.state.full,
            tail: self.state.tail.clone(),
            tombstones: dead.map(|(key, entry)| (key.clone(), entry.position)).collect(),
            fresh: self.fresh(usize::MAX).into_iter().map(write).collect(),
            pending_deletes: self.pending_deletes(usize::MAX),
            stored_rows: self.stored_rows(),
            cuts: self.cuts.clone(),
        }
    }

    /// Returns the first frames of a new journal. The base holds as many unflushed rows as fit into a frame. The remaining rows
    /// follow as alignments that change nothing else.
    pub(super) fn records(&self, mut base: Base) -> Vec<[Record; 1]> {
        let last = self.state.tail.last();
        let mut parts = vec![Vec::new()];
        let mut bytes = 0;
        for write in std::mem::take(&mut base.fresh) {
            if bytes >= FRAME_BYTES {
                parts.push(Vec::new());
                bytes = 0;
            }
            bytes += write.size_bytes();
            parts.last_mut().into_iter().for_each(|part| part.push(write.clone()));
        }
        let mut parts = parts.into_iter();
        base.fresh = parts.next().unwrap_or_default();
        let put = |writes| Alignment { expect: last, common: last, tail: Vec::new(), writes, last };
        let others = parts.map(|writes| [Record::Align(put(writes))]);
        std::iter::once([Record::Base(base)]).chain(others).collect()
    }

    /// Applies a record that is on disk.
    pub(super) fn apply(&mut self, record: Record) {
        self.untouched.note(&record, self.state.full);
        match record {
            // Only the first base has content, and `new` has consumed it.
            Record::Base(_) => {}
            Record::Adopt(epoch) => self.state.adopted = self.state.adopted.max(epoch),
            Record::Append(writes) => {
                for write in writes {
                    let entry = TailEntry { position: write.position, key: write.key.clone() };
                    self.state.tail.push(entry, TAIL_ENTRIES);
                    self.put(write);
                }
            }
            Record::Align(alignment) => {
                for write in alignment.writes {
                    self.put(write);
                }
                self.state.tail.truncate_after(alignment.common);
                for entry in alignment.tail {
                    self.state.tail.push(entry, TAIL_ENTRIES);
                }
            }
            Record::BeginFill { base } => {
                self.state.full = false;
                self.state.tail = Tail::after(base);
            }
            Record::FillRange { epoch, base, chunk } => self.fill_range(epoch, base, chunk),
            Record::EndFill => {
                self.state.full = true;
                self.entries.retain(|_, entry| entry.held != Held::Tombstone);
            }
        }
    }

    pub(super) fn put(&mut self, write: Write) {
        let Write { position, key, value } = write;
        match value {
            Some(value) => {
                let bytes = (key.len() + value.len()) as u64;
                let was_deleted = self.pending_deletes.remove(&key);
                let in_rows = was_deleted || self.entries.get(&key).is_some_and(|entry| entry.in_rows);
                self.insert(key.clone(), Entry { position, held: Held::Fresh(value), in_rows, bytes });
                self.refused.remove(&key);
                self.fresh.insert(key);
            }
            None => {
                self.remove(&key);
                if !self.state.full {
                    let entry = Entry { position, held: Held::Tombstone, in_rows: false, bytes: 0 };
                    self.entries.insert(key, entry);
                }
            }
        }
    }

    fn note_change(&mut self, key: &Key) {
        if let Some(changed) = &mut self.changed {
            changed.insert(key.clone());
        }
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.note_change(&key);
        self.bytes += entry.bytes;
        self.vectors += 1;
        if let Some(old) = self.entries.insert(key, entry) {
            self.forget(&old);
        }
    }

    fn remove(&mut self, key: &Key) {
        if let Some(old) = self.entries.remove(key) {
            self.note_change(key);
            self.forget(&old);
            self.fresh.remove(key);
            self.refused.remove(key);
            if old.in_rows {
                self.pending_deletes.insert(key.clone());
            }
        }
    }

    fn forget(&mut self, old: &Entry) {
        self.bytes -= old.bytes;
        self.vectors -= u64::from(old.held != Held::Tombstone);
    }

    /// Returns the entries in the range of `chunk`.
    fn covered_by(&self, chunk: &Chunk) -> Range<'_, Key, Entry> {
        let start = chunk.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let end = chunk.upto.as_ref().map_or(Bound::Unbounded, Bound::Included);
        self.entries.range::<Key, _>((start, end))
    }

    fn fill_range(&mut self, epoch: Epoch, base: Position, chunk: Chunk) {
        // Overwrite a value with an equal stamp too: the source sent it because the two values differ.
        let in_range = self.covered_by(&chunk);
        let leave: Vec<Key> = in_range
            .filter(|(_, entry)| !entry.is_forwarded(epoch, base))
            .map(|(key, _)| key.clone())
            .collect();
        for key in &leave {
            self.remove(key);
        }
        for write in chunk.writes {
            let newer = |entry: &Entry| entry.position > write.position;
            if !self.entries.get(&write.key).is_some_and(newer) {
                self.put(write);
            }
        }
    }

    pub(super) fn entry(&self, key: &str) -> Option<(&Key, &Entry)> {
        self.entries.get_key_value(key)
    }

    /// Returns all keys, in ascending order.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.entries.keys().cloned().collect()
    }

    /// Returns the row of `key`, if it has a value. `get` reads a value from the database.
    pub(super) fn row(
        &self,
        key: &Key,
        get: impl FnOnce(&str) -> Result<Option<Value>, StoreFault>,
    ) -> Result<Option<Row>, StoreFault> {
        self.entries.get(key).map_or(Ok(None), |entry| entry.row(key, get))
    }

    /// Returns the live entries after `after` in ascending order, and the key that ends the range. The range ends at `until`, or
    /// after `max_bytes`, which is exceeded by at most one entry.
    pub(super) fn range(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> (Vec<(Key, Entry)>, Option<Key>) {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let in_range = |(key, _): &(&Key, &Entry)| until.is_none_or(|until| *key <= until);
        let mut found: Vec<(Key, Entry)> = Vec::new();
        let mut bytes = 0;
        for (key, entry) in self.entries.range::<Key, _>((start, Bound::Unbounded)).take_while(in_range) {
            if entry.held == Held::Tombstone {
                continue;
            }
            if let Some((last, _)) = found.last().filter(|_| bytes >= max_bytes) {
                let upto = Some(last.clone());
                return (found, upto);
            }
            bytes += entry.bytes;
            found.push((key.clone(), entry.clone()));
        }
        (found, until.cloned())
    }

    /// Returns up to `limit` unflushed rows.
    pub(super) fn fresh(&self, limit: usize) -> Vec<Row> {
        self.rows_of(self.fresh.iter(), limit)
    }

    fn rows_of<'a>(&self, keys: impl Iterator<Item = &'a Key>, limit: usize) -> Vec<Row> {
        let row = |key: &Key| match self.entries.get(key) {
            Some(Entry { position, held: Held::Fresh(value), .. }) => {
                Some(Row { key: key.clone(), position: *position, value: value.clone() })
            }
            Some(_) | None => None,
        };
        keys.filter_map(row).take(limit).collect()
    }

    /// Returns the keys whose value is only in the database, in ascending order.
    pub(super) fn keys_in_database(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().filter(|(_, entry)| entry.held == Held::InDatabase).map(|(key, _)| key)
    }

    /// Returns the bytes of unflushed keys and values.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.fresh.iter().filter_map(|key| self.entries.get(key)).map(|entry| entry.bytes).sum()
    }

    /// Returns up to `limit` keys whose row must still be deleted from the database.
    pub(super) fn pending_deletes(&self, limit: usize) -> Vec<Key> {
        self.pending_deletes.iter().take(limit).cloned().collect()
    }

    /// Returns the number of deleted keys whose row is still in the database.
    pub(super) fn pending_delete_count(&self) -> u64 {
        self.pending_deletes.len() as u64
    }

    /// Returns the deleted keys whose row is still in the database, excluding `others`.
    pub(super) fn pending_deletes_except(&self, others: Vec<Key>) -> BTreeSet<Key> {
        self.pending_deletes.difference(&BTreeSet::from_iter(others)).cloned().collect()
    }

    /// Replaces the pending deletes, for a new database that has rows for only these deleted keys.
    pub(super) fn set_pending_deletes(&mut self, pending_deletes: BTreeSet<Key>) {
        self.pending_deletes = pending_deletes;
    }

    /// Returns the keys whose value is in the database, with their stamps.
    pub(super) fn stored(&self) -> Vec<(Key, Position)> {
        let stored = self.entries.iter().filter(|(_, entry)| matches!(entry.held, Held::InDatabase));
        stored.map(|(key, entry)| (key.clone(), entry.position)).collect()
    }

    /// Starts a flush of up to `rows` writes and `keys` deletes. Until [`end_flush`](Content::end_flush), it is unknown which of
    /// them the database has applied. A key that changes in the meantime stays pending for the next flush.
    pub(super) fn begin_flush(&mut self, rows: usize, keys: usize) -> (Vec<Row>, Vec<Key>) {
        let fresh = self.rows_of(self.fresh.difference(&self.refused), rows);
        let pending_deletes = self.pending_deletes(keys);
        for row in &fresh {
            if let Some(entry) = self.entries.get_mut(&row.key) {
                entry.in_rows = true;
            }
        }
        (fresh, pending_deletes)
    }

    /// Completes a flush that wrote `rows` and deleted `keys`.
    pub(super) fn end_flush(&mut self, rows: &[Row], keys: &[Key]) {
        for Row { key, position, value } in rows {
            // A fill may have set another value with the same stamp in the meantime.
            let is_as_flushed = |entry: &&mut Entry| {
                entry.position == *position && matches!(&entry.held, Held::Fresh(held) if held == value)
            };
            if let Some(entry) = self.entries.get_mut(key).filter(is_as_flushed) {
                entry.held = Held::InDatabase;
                self.fresh.remove(key);
            }
        }
        for key in keys {
            self.pending_deletes.remove(key);
        }
    }

    /// Records that the database rejected these rows. They stay in the journal, and are not flushed again until they change.
    /// Returns the total number of rejected rows.
    pub(super) fn refuse(&mut self, rows: &[Row]) -> usize {
        let is_there =
            |row: &&Row| self.entries.get(&row.key).is_some_and(|entry| entry.position == row.position);
        let refused: Vec<Key> = rows.iter().filter(is_there).map(|row| row.key.clone()).collect();
        self.refused.extend(refused.into_iter().filter(|key| self.fresh.contains(key)));
        self.refused.len()
    }

    /// Returns the number of unflushed rows, excluding rejected ones.
    pub(super) fn unflushed_rows(&self) -> usize {
        self.fresh.len() - self.refused.len()
    }

    /// Returns the number of changes that can be flushed.
    pub(super) fn unflushed(&self) -> usize {
        self.unflushed_rows() + self.pending_deletes.len()
    }

    /// Returns the bytes of keys and values.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of keys that have a value.
    pub(super) fn vectors(&self) -> u64 {
        self.vectors
    }
}
