//! The in-memory index of the write-ahead log. For each entry, the index holds the entry's cached bytes or its location in a
//! segment file. The index does no I/O.
//!
//! Invariants:
//! - The entries are contiguous.
//! - Every entry is cached in memory, has a file location, or both.
//! - The cached entries are the newest ones.
//! - The entries with a file location are the oldest ones, and may overlap with the cached entries. The field `durable` is the
//!   number of entries with a file location.

use std::collections::VecDeque;

use bytes::Bytes;

use super::frame::Record;

/// The bounds of a log, with its purged and its committed position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) first: u64,
    pub(crate) next: u64,
    pub(crate) purged: Option<(u64, Bytes)>,
    pub(crate) committed: Option<(u64, Bytes)>,
}

impl Extent {
    /// Returns whether an entry can be appended at `index`. An empty log that was never purged can start at any index.
    pub(crate) fn can_append(&self, index: u64) -> bool {
        index == self.next || (self.first == self.next && self.purged.is_none())
    }

    /// Returns the last index, or the purged index if the log is empty.
    pub(crate) fn end(&self) -> Option<u64> {
        if self.first == self.next { self.purged.as_ref().map(|p| p.0) } else { self.next.checked_sub(1) }
    }

    /// Applies a record. Returns false if it is inconsistent with the log.
    #[must_use]
    pub(crate) fn apply(&mut self, record: &Record) -> bool {
        match record {
            Record::State { first, next } => {
                if first > next {
                    return false;
                }
                (self.first, self.next) = (*first, *next);
            }
            Record::Entry { index, .. } => {
                if !self.can_append(*index) || *index == u64::MAX {
                    return false;
                }
                if self.first == self.next {
                    self.first = *index;
                }
                self.next = index + 1;
            }
            Record::Truncate { next } => self.next = self.next.min(*next).max(self.first),
            Record::Purge { upto, meta } => {
                let Some(first) = upto.checked_add(1) else { return false };
                if self.purged.as_ref().is_some_and(|p| p.0 > *upto) {
                    return true;
                }
                self.first = self.first.max(first);
                self.next = self.next.max(self.first);
                self.purged = Some((*upto, meta.clone()));
            }
            Record::Reset { upto, meta } => {
                let Some(first) = upto.checked_add(1) else { return false };
                (self.first, self.next) = (first, first);
                self.purged = Some((*upto, meta.clone()));
            }
            Record::Committed { index, meta } => self.committed = Some((*index, meta.clone())),
        }
        true
    }
}

/// The file location of an entry's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// Number of the segment.
    pub(crate) segment: u64,
    /// The record's offset in the segment.
    pub(crate) offset: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Slot {
    /// Distinguishes an entry from an earlier one with the same index.
    pub(crate) serial: u64,
    /// Length of the entry in bytes.
    pub(crate) len: u32,
    pub(crate) location: Option<Location>,
    pub(crate) body: Option<Bytes>,
}

/// The entries of a log.
#[derive(Debug, Default)]
pub(crate) struct Index {
    pub(crate) extent: Extent,
    slots: VecDeque<Slot>,
    next_serial: u64,
    /// The number of leading entries that have a file location.
    durable: usize,
    /// The number of trailing entries that are cached, and their total size.
    cached: usize,
    cached_bytes: u64,
}

impl Index {
    /// Applies a record, with its `location` if it is already on disk. Returns the serial for an entry, or `None` if the record
    /// is inconsistent with the log.
    #[must_use]
    pub(crate) fn apply(&mut self, record: &Record, location: Option<Location>) -> Option<u64> {
        let old_first = self.extent.first;
        let was_empty = self.slots.is_empty();
        if !self.extent.apply(record) {
            return None;
        }
        let serial = self.next_serial;
        match record {
            Record::State { first, next } => {
                self.clear();
                let missing = Slot { serial, len: 0, location: None, body: None };
                self.slots = (*first..*next).map(|_| missing.clone()).collect();
            }
            Record::Entry { body, .. } => {
                self.next_serial += 1;
                let cached = location.is_none().then(|| body.clone());
                if cached.is_some() {
                    self.cached += 1;
                    self.cached_bytes += body.len() as u64;
                }
                self.slots.push_back(Slot { serial, len: body.len() as u32, location, body: cached });
            }
            Record::Truncate { .. } => {
                let keep = usize::try_from(self.extent.next - self.extent.first).unwrap_or(usize::MAX);
                while self.slots.len() > keep {
                    let slot = self.slots.pop_back();
                    self.uncache(slot);
                }
                self.durable = self.durable.min(self.slots.len());
            }
            Record::Purge { .. } if was_empty => {}
            Record::Purge { .. } => {
                let gone = usize::try_from(self.extent.first - old_first)
                    .unwrap_or(usize::MAX)
                    .min(self.slots.len());
                for _ in 0..gone {
                    let slot = self.slots.pop_front();
                    self.uncache(slot);
                }
                self.durable = self.durable.saturating_sub(gone);
            }
            Record::Reset { .. } => self.clear(),
            Record::Committed { .. } => {}
        }
        Some(serial)
    }

    fn clear(&mut self) {
        self.slots.clear();
        (self.durable, self.cached, self.cached_bytes) = (0, 0, 0);
    }

    fn uncache(&mut self, slot: Option<Slot>) {
        if let Some(body) = slot.and_then(|s| s.body) {
            self.cached -= 1;
            self.cached_bytes -= body.len() as u64;
        }
    }

    /// Returns the first index, or `None` if the log is empty.
    pub(crate) fn first(&self) -> Option<u64> {
        (!self.slots.is_empty()).then_some(self.extent.first)
    }

    /// Returns the last index, or `None` if the log is empty.
    pub(crate) fn last(&self) -> Option<u64> {
        self.slots.len().checked_sub(1).map(|n| self.extent.first + n as u64)
    }

    /// Returns the entry at `index`.
    pub(crate) fn get(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.extent.first)?).ok()?)
    }

    /// Returns the total size of the entries above `index`. Takes linear time: about a millisecond per million entries.
    pub(crate) fn bytes_above(&self, index: u64) -> u64 {
        let below = index.saturating_add(1).saturating_sub(self.extent.first);
        let above = self.slots.iter().skip(usize::try_from(below).unwrap_or(usize::MAX));
        above.map(|slot| u64::from(slot.len)).sum()
    }

    /// Records an entry's file location, unless the entry was removed or replaced.
    pub(crate) fn set_location(&mut self, index: u64, serial: u64, location: Location) {
        let Some(at) = index.checked_sub(self.extent.first).and_then(|n| usize::try_from(n).ok()) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(at).filter(|s| s.serial == serial) {
            slot.location = Some(location);
        }
    }

    /// Returns the first entry that is neither cached nor in a file.
    pub(crate) fn first_missing(&self) -> Option<u64> {
        let at = self.slots.iter().position(|s| s.location.is_none() && s.body.is_none())?;
        Some(self.extent.first + at as u64)
    }

    /// Returns the highest index up to which all entries are on disk.
    pub(crate) fn durable(&mut self) -> Option<u64> {
        while self.slots.get(self.durable).is_some_and(|s| s.location.is_some()) {
            self.durable += 1;
        }
        match self.durable {
            0 => self.extent.purged.as_ref().map(|p| p.0),
            n => Some(self.extent.first + n as u64 - 1),
        }
    }

    /// Evicts the oldest durable entries from the cache until it holds at most `limit_bytes`.
    pub(crate) fn evict(&mut self, limit_bytes: u64) {
        while self.cached_bytes > limit_bytes {
            let oldest = self.slots.len() - self.cached;
            let Some(slot) = self.slots.get_mut(oldest).filter(|s| s.location.is_some()) else { return };
            if let Some(body) = slot.body.take() {
                self.cached -= 1;
                self.cached_bytes -= body.len() as u64;
            }
        }
    }
}
