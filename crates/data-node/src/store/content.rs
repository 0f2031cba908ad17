//! Maintains an in-memory index for an on-disk copy. The index holds the copy's keys with their stamps, and the values that are
//! not yet flushed to the copy's database.
//!
//! Each change to the copy is first written to a write-ahead journal, and then applied to this index. Only the rows of a new
//! copy's first fill may bypass the journal (module `untouched`). This module does no I/O.
//!
//! After a restart, the journal is replayed over the manifest (module `listing`), or over the database if
//! there is none. The database may already contain the effects of some journal records. Replaying the whole
//! journal over that database still yields the same content, because the last record that changes a key
//! decides the key's value. Most records overwrite or delete a key regardless of its current value. The
//! exception is `FillRange`, the record for a key range fetched from another copy. Applying it compares
//! stamps, and so may keep a database value that is newer than the record. Such a value came from a later
//! record, which the replay also applies.

mod damaged;
mod dominant;
mod entry;
mod expected;
mod listing;
mod record;
mod untouched;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, Position};

use crate::key_map::KeyMap;
use crate::replica::store::StoreState;
use crate::replica::tail::{TAIL_ENTRIES, Tail};
use crate::replica::wire::{Alignment, Chunk, Write};
use crate::replica::{Key, Value};

use crate::store::row::{Row, Stamp, StoreFault};
pub(crate) use damaged::{Stage, UNCHECKED, Version, checksum};
pub(crate) use entry::{Entry, Held};
pub(crate) use listing::{Listed, Listing, Manifest, ManifestFile};
pub(crate) use record::{Base, Record};
use untouched::Untouched;

/// The size limit for keys and values in one frame of a new journal, in bytes. Exceeded by at most one value.
const FRAME_BYTES: usize = 8 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Content {
    pub(crate) state: StoreState,
    pub(crate) cuts: Cuts,
    /// While the copy is being divided: the keys that have changed since its halves last caught up.
    pub(crate) changed: Option<BTreeSet<Key>>,
    /// The most rows that the copy has had with its current database, which may still have their space.
    pub(crate) peak_rows: u64,
    /// Weighted by their bytes.
    entries: KeyMap<Entry>,
    /// The values that are not yet flushed to the database.
    fresh: BTreeMap<Key, Value>,
    /// The keys in `fresh` whose current value the database has rejected.
    refused: BTreeSet<Key>,
    /// Deleted keys whose row is still in the database.
    pending_deletes: BTreeSet<Key>,
    untouched: Untouched,
    /// Keys whose value should be in the database, but can't be read.
    damaged: BTreeMap<Key, Stage>,
    /// The number of those keys at each stage.
    stage_counts: [u64; 3],
    pub(crate) listing: Listing,
    /// As in [`Record::Sum`].
    sum: u64,
    /// As in [`Base::superseded`].
    superseded: Position,
    is_unchecked: bool,
    bytes: u64,
    vectors: u64,
}

impl Default for Content {
    fn default() -> Self {
        Self {
            state: StoreState::default(),
            cuts: Cuts::default(),
            changed: None,
            peak_rows: 0,
            entries: KeyMap::default().weighted(Entry::bytes),
            fresh: BTreeMap::new(),
            refused: BTreeSet::new(),
            pending_deletes: BTreeSet::new(),
            untouched: Untouched::default(),
            damaged: BTreeMap::new(),
            stage_counts: [0; 3],
            listing: Listing::default(),
            sum: 0,
            superseded: Position::default(),
            is_unchecked: false,
            bytes: 0,
            vectors: 0,
        }
    }
}

impl Content {
    /// Returns the content of an empty, full copy.
    pub(crate) fn empty(cuts: Cuts) -> Self {
        Self { state: StoreState { full: true, ..StoreState::default() }, cuts, ..Self::default() }
    }

    /// Applies a journal's base record, once the stored rows have been added.
    pub(crate) fn start(&mut self, base: Base) {
        self.state = StoreState { adopted: base.adopted, full: base.full, tail: *base.tail };
        self.cuts = base.cuts;
        self.superseded = self.superseded.max(base.superseded.unwrap_or_default());
        if base.unchecked {
            self.stop_checking();
        }
        self.peak_rows = base.peak_rows.max(self.vectors);
        for key in base.pending_deletes {
            self.remove(&key);
            self.pending_deletes.insert(key);
        }
        for (key, position) in base.tombstones {
            self.put(Write { position, key, value: None });
        }
        for write in base.fresh {
            self.put(write);
        }
    }

    /// Returns the base record for a new journal.
    pub(crate) fn base(&self, database: &str) -> Base {
        let dead = self.entries.iter().filter(|(_, entry)| entry.held == Held::Tombstone);
        let write = |Row { key, position, value }| Write { position, key, value: Some(value) };
        Base {
            database: database.to_owned(),
            adopted: self.state.adopted,
            full: self.state.full,
            peak_rows: self.peak_rows,
            tail: Box::new(self.state.tail.clone()),
            tombstones: dead.map(|(key, entry)| (key.clone(), entry.position)).collect(),
            fresh: self.fresh(usize::MAX).into_iter().map(write).collect(),
            pending_deletes: self.pending_deletes(usize::MAX),
            stored_rows: self.stored_rows(),
            cuts: self.cuts.clone(),
            sum: Some(self.sum),
            superseded: Some(self.superseded),
            unchecked: self.is_unchecked,
            manifest: Some(self.listing.manifest()),
        }
    }

    /// Returns the first frames of a new journal. The base holds as many unflushed rows as fit into a frame. The remaining rows
    /// follow as alignments that change nothing else.
    pub(crate) fn records(&self, mut base: Base) -> Vec<[Record; 1]> {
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
    pub(crate) fn apply(&mut self, record: Record) {
        self.untouched.note(&record, self.state.full);
        match record {
            // Only the first base has content, and `start` has consumed it.
            Record::Base(_) | Record::Sum(_) => {}
            Record::Repair(writes) => self.repair(writes),
            Record::Adopt(epoch) => self.state.adopted = self.state.adopted.max(epoch),
            Record::Append(entries) => {
                for entry in entries {
                    self.state.tail.push(entry.to_tail_entry(), TAIL_ENTRIES);
                    self.put(entry.write);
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
            Record::BeginFill { base, writers } => {
                self.state.full = false;
                self.state.tail = Tail::with_writers(base, writers);
            }
            Record::FillRange { epoch, base, chunk } => self.fill_range(epoch, base, chunk),
            Record::EndFill => {
                self.state.full = true;
                self.entries.retain(|entry| entry.held != Held::Tombstone);
            }
        }
    }

    pub(crate) fn put(&mut self, write: Write) {
        let Write { position, key, value } = write;
        match value {
            Some(value) => {
                let bytes = Entry::size((key.len() + value.len()) as u64);
                let was_deleted = self.pending_deletes.remove(&key);
                let in_rows = was_deleted || self.entries.get(&key).is_some_and(|entry| entry.in_rows);
                let checksum =
                    Some(if self.is_unchecked { UNCHECKED } else { checksum(&key, position, &value) });
                self.insert(key.clone(), Entry { position, held: Held::Fresh, in_rows, bytes, checksum });
                self.refused.remove(&key);
                self.fresh.insert(key, value);
            }
            None => {
                self.remove(&key);
                if !self.state.full {
                    let entry =
                        Entry { position, held: Held::Tombstone, in_rows: false, bytes: 0, checksum: None };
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

    /// Adds a row to the totals.
    fn count(&mut self, key: &str, entry: &Entry) {
        self.bytes += entry.bytes();
        self.vectors += 1;
        self.sum = self.sum.wrapping_add(expected::term(key, entry.position));
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.note_change(&key);
        self.count(&key, &entry);
        self.listing.note(&key, Some(&entry), None);
        if let Some(old) = self.entries.insert(key.clone(), entry) {
            self.forget(&key, &old);
        }
        self.peak_rows = self.peak_rows.max(self.vectors);
    }

    fn remove(&mut self, key: &Key) {
        if let Some(old) = self.entries.remove(key) {
            self.note_change(key);
            self.listing.note(key, None, None);
            self.forget(key, &old);
            self.fresh.remove(key);
            self.refused.remove(key);
            if old.in_rows {
                self.pending_deletes.insert(key.clone());
            }
        }
    }

    fn forget(&mut self, key: &Key, old: &Entry) {
        if old.held != Held::Tombstone {
            self.bytes -= old.bytes();
            self.vectors -= 1;
            self.sum = self.sum.wrapping_sub(expected::term(key, old.position));
            self.clear_stage(key);
        }
        if old.in_rows {
            self.superseded = self.superseded.max(old.position);
        }
    }

    /// Returns the entries in the range of `chunk`.
    fn covered_by(&self, chunk: &Chunk) -> impl Iterator<Item = (&Key, &Entry)> {
        let start = chunk.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let end = chunk.upto.as_ref().map_or(Bound::Unbounded, Bound::Included);
        self.entries.range((start, end))
    }

    fn fill_range(&mut self, epoch: Epoch, base: Position, chunk: Chunk) {
        // Overwrite a value with an equal stamp too: the source sent it because the two values differ.
        let in_range = self.covered_by(&chunk);
        let placeholders: BTreeMap<_, _> = chunk
            .writes
            .iter()
            .filter(|write| write.is_placeholder())
            .map(|write| (&write.key, write.position))
            .collect();
        let leave: Vec<Key> = in_range
            .filter(|(_, entry)| !entry.is_forwarded(epoch, base))
            .filter(|(key, entry)| placeholders.get(key) != Some(&entry.position))
            .map(|(key, _)| key.clone())
            .collect();
        for key in &leave {
            self.remove(key);
        }
        for write in chunk.writes {
            let newer = |entry: &Entry| entry.position > write.position;
            if !self.entries.get(&write.key).is_some_and(newer) {
                self.put_copied(write);
            }
        }
    }

    pub(crate) fn entry(&self, key: &str) -> Option<(&Key, &Entry)> {
        self.entries.get_key_value(key)
    }

    /// Returns the keys that start with `prefix` and are not lost, in ascending order.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<Key> {
        self.entries
            .with_prefix(prefix, None)
            .map(|(key, _)| key)
            .filter(|key| self.stage(key) != Some(Stage::Lost))
            .cloned()
            .collect()
    }

    /// Returns the value of `key`, if it is unflushed.
    pub(crate) fn fresh_value(&self, key: &str) -> Option<Value> {
        self.fresh.get(key).cloned()
    }

    /// Returns the live entries after `after` in ascending order, and the key that ends the range. The range ends at `until`, or
    /// after `max_bytes`, which is exceeded by at most one entry.
    pub(crate) fn range(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> (Vec<(Key, Entry)>, Option<Key>) {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let in_range = |(key, _): &(&Key, &Entry)| until.is_none_or(|until| *key <= until);
        let mut found: Vec<(Key, Entry)> = Vec::new();
        let mut bytes = 0;
        for (key, entry) in self.entries.range((start, Bound::Unbounded)).take_while(in_range) {
            if entry.held == Held::Tombstone {
                continue;
            }
            if let Some((last, _)) = found.last().filter(|_| bytes >= max_bytes) {
                let upto = Some(last.clone());
                return (found, upto);
            }
            bytes += entry.bytes();
            found.push((key.clone(), entry.clone()));
        }
        (found, until.cloned())
    }

    /// Returns up to `limit` unflushed rows.
    pub(crate) fn fresh(&self, limit: usize) -> Vec<Row> {
        self.rows_of(self.fresh.iter(), limit)
    }

    fn rows_of<'a>(&self, fresh: impl Iterator<Item = (&'a Key, &'a Value)>, limit: usize) -> Vec<Row> {
        let row = |(key, value): (&Key, &Value)| {
            let entry = self.entries.get(key).filter(|entry| entry.held == Held::Fresh)?;
            Some(Row { key: key.clone(), position: entry.position, value: value.clone() })
        };
        fresh.filter_map(row).take(limit).collect()
    }

    /// Returns the keys whose value is only in the database, in ascending order.
    pub(crate) fn keys_in_database(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().filter(|(_, entry)| entry.held == Held::InDatabase).map(|(key, _)| key)
    }

    /// Returns the bytes of unflushed keys and values.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.fresh.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    /// Returns up to `limit` keys whose row must still be deleted from the database.
    pub(crate) fn pending_deletes(&self, limit: usize) -> Vec<Key> {
        self.pending_deletes.iter().take(limit).cloned().collect()
    }

    /// Returns the number of deleted keys whose row is still in the database.
    pub(crate) fn pending_delete_count(&self) -> u64 {
        self.pending_deletes.len() as u64
    }

    /// Returns the deleted keys whose row is still in the database, excluding `others`.
    pub(crate) fn pending_deletes_except(&self, others: Vec<Key>) -> BTreeSet<Key> {
        self.pending_deletes.difference(&BTreeSet::from_iter(others)).cloned().collect()
    }

    /// Replaces the pending deletes, for a new database that has rows for only these deleted keys.
    pub(crate) fn set_pending_deletes(&mut self, pending_deletes: BTreeSet<Key>) {
        self.pending_deletes = pending_deletes;
        self.peak_rows = self.vectors;
    }

    /// Returns the keys whose value is in the database, with their stamps.
    pub(crate) fn stored(&self) -> Vec<(Key, Position)> {
        let stored = self.entries.iter().filter(|(_, entry)| matches!(entry.held, Held::InDatabase));
        stored.map(|(key, entry)| (key.clone(), entry.position)).collect()
    }

    /// Starts a flush of up to `rows` writes and `keys` deletes. Until [`end_flush`](Content::end_flush), it is unknown which of
    /// them the database has applied. A key that changes in the meantime stays pending for the next flush.
    pub(crate) fn begin_flush(&mut self, rows: usize, keys: usize) -> (Vec<Row>, Vec<Key>) {
        let fresh = self.rows_of(self.fresh.iter().filter(|(key, _)| !self.refused.contains(*key)), rows);
        let pending_deletes = self.pending_deletes(keys);
        for row in &fresh {
            if let Some(entry) = self.entries.get_mut(&row.key) {
                entry.in_rows = true;
            }
        }
        (fresh, pending_deletes)
    }

    /// Completes a flush that wrote `rows` and deleted `keys`.
    pub(crate) fn end_flush(&mut self, rows: &[Row], keys: &[Key]) {
        for Row { key, position, value } in rows {
            // A fill may have set another value with the same stamp in the meantime.
            let is_as_flushed =
                |entry: &&mut Entry| entry.position == *position && self.fresh.get(key) == Some(value);
            if let Some(entry) = self.entries.get_mut(key).filter(is_as_flushed) {
                entry.held = Held::InDatabase;
                self.fresh.remove(key);
            }
        }
        for key in keys {
            self.pending_deletes.remove(key);
        }
        if self.fresh.is_empty() && self.pending_deletes.is_empty() && !self.has_damage() {
            self.superseded = Position::default();
        }
    }

    /// Records that the database rejected these rows. They stay in the journal, and are not flushed again until they change.
    /// Returns the total number of rejected rows.
    pub(crate) fn refuse(&mut self, rows: &[Row]) -> usize {
        let is_there =
            |row: &&Row| self.entries.get(&row.key).is_some_and(|entry| entry.position == row.position);
        let refused: Vec<Key> = rows.iter().filter(is_there).map(|row| row.key.clone()).collect();
        self.refused.extend(refused.into_iter().filter(|key| self.fresh.contains_key(key)));
        self.refused.len()
    }

    /// Returns the number of unflushed rows, excluding rejected ones.
    pub(crate) fn unflushed_rows(&self) -> usize {
        self.fresh.len() - self.refused.len()
    }

    /// Returns the number of changes that can be flushed.
    pub(crate) fn unflushed(&self) -> usize {
        self.unflushed_rows() + self.pending_deletes.len()
    }

    /// Returns the bytes of keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of keys that have a value.
    pub(crate) fn vectors(&self) -> u64 {
        self.vectors
    }
}
