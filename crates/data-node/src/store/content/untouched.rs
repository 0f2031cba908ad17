//! Tracks the keys that a replay of the journal can't remove, so that their rows may be written directly to the database.
//!
//! A replay applies all records again, on top of a database that may have later rows. An old delete, or an old range of a fill,
//! would then remove a row that has no record of its own. A new copy's journal has no such records, and its first fill adds
//! ranges in ascending order. So the keys after the last journaled range are safe.
//!
//! The exceptions are keys that were written during the fill. They have an entry, even if they were deleted, and their rows are
//! journaled in any case.

use super::{Alignment, Chunk, Content, Epoch, Key, Position, Record, Write};

/// The keys that no record has removed without leaving a tombstone.
#[derive(Clone, Debug, Default)]
pub(super) enum Untouched {
    /// All keys after this one, or all keys.
    After(Option<Key>),
    /// The copy was opened from disk, or has removed keys anywhere.
    #[default]
    Unknown,
}

impl Untouched {
    /// Accounts for a journaled record. `is_full` is the copy's state before it.
    pub(super) fn note(&mut self, record: &Record, is_full: bool) {
        let Self::After(after) = self else { return };
        match record {
            Record::FillRange { chunk: Chunk { upto: upto @ Some(_), .. }, .. } => {
                *after = after.take().max(upto.clone());
            }
            Record::Append(_) | Record::Align(_) if !is_full => {}
            Record::Base(_)
            | Record::Sum(_)
            | Record::Repair(_)
            | Record::Adopt(_)
            | Record::BeginFill { .. } => {}
            Record::FillRange { .. } | Record::Append(_) | Record::Align(_) | Record::EndFill => {
                *self = Self::Unknown
            }
        }
    }
}

impl Content {
    /// Declares that the copy has just been created.
    pub(crate) fn created(self) -> Self {
        Self { untouched: Untouched::After(None), ..self }
    }

    /// Whether a range of a fill removes nothing, and its rows would survive a replay without a record.
    pub(crate) fn may_fill_directly(&self, epoch: Epoch, base: Position, chunk: &Chunk) -> bool {
        !self.state.full
            && !chunk.writes.iter().any(Write::is_placeholder)
            && matches!(&self.untouched, Untouched::After(after) if *after <= chunk.after)
            && self.covered_by(chunk).all(|(_, entry)| entry.is_forwarded(epoch, base))
    }

    /// Adds the new keys of such a range as unflushed rows. Returns the record for the other keys that the range changes.
    pub(crate) fn fill_directly(&mut self, chunk: &Chunk) -> Option<Record> {
        let mut writes: Vec<Write> = Vec::new();
        for write in &chunk.writes {
            match self.entries.get(&write.key) {
                None => self.put(write.clone()),
                Some(entry) if entry.position <= write.position => writes.push(write.clone()),
                Some(_) => {}
            }
        }
        let last = self.state.tail.last();
        let alignment = Alignment { expect: last, common: last, tail: Vec::new(), writes, last };
        (!alignment.writes.is_empty()).then_some(Record::Align(alignment))
    }

    /// Whether any of the keys of `chunk` is unflushed.
    pub(crate) fn has_unflushed_of(&self, chunk: &Chunk) -> bool {
        chunk.writes.iter().any(|write| self.fresh.contains_key(&write.key))
    }
}
