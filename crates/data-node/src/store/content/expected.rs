//! Lets the journal vouch for a database when there is no manifest, because that is damaged or a released
//! build wrote the copy.
//!
//! Each frame that changes keys ends with a [`Record::Sum`]: the sum of the hashes of all keys and stamps. A
//! database that lacks a row, or has an older one, yields another sum after the replay. Released builds
//! recorded only a lower bound for the rows.

use std::collections::BTreeMap;

use twox_hash::XxHash64;

use super::{Alignment, Base, Chunk, Content, Held, Position, Record, Write};

/// Returns what a row adds to the sum.
pub(super) fn term(key: &str, position: Position) -> u64 {
    XxHash64::oneshot(position.epoch.0.rotate_left(40) ^ position.n, key.as_bytes())
}

impl Record {
    /// Returns the writes that the record carries.
    pub(crate) fn writes(&self) -> impl Iterator<Item = &Write> {
        let appended = if let Self::Append(entries) = self { entries.as_slice() } else { &[] };
        let others: &[Write] = match self {
            Self::Repair(writes)
            | Self::Base(Base { fresh: writes, .. })
            | Self::Align(Alignment { writes, .. })
            | Self::FillRange { chunk: Chunk { writes, .. }, .. } => writes,
            Self::Append(_) | Self::Adopt(_) | Self::BeginFill { .. } | Self::EndFill | Self::Sum(_) => &[],
        };
        appended.iter().map(|entry| &entry.write).chain(others)
    }

    fn may_remove_keys(&self) -> bool {
        matches!(self, Self::FillRange { .. }) || self.writes().any(|write| write.value.is_none())
    }
}

impl Content {
    /// Returns the number of keys whose current value is in the database.
    pub(crate) fn stored_rows(&self) -> u64 {
        self.vectors - (self.fresh.len() + self.damaged.len()) as u64
    }

    /// Returns the record that must end `frame`, if any. Call this before the frame is applied.
    pub(crate) fn sum_after(&self, frame: &[Record]) -> Option<Record> {
        // A copy that is being filled is compared with its source anyway.
        if !self.state.full && !matches!(frame, [Record::EndFill]) {
            return None;
        }
        let changes = frame.iter().filter(|record| matches!(record, Record::Append(_) | Record::Align(_)));
        let last_writes: BTreeMap<_, _> =
            changes.flat_map(Record::writes).map(|write| (&write.key, write)).collect();
        let mut sum = self.sum;
        for (key, write) in last_writes {
            if let Some(old) = self.entries.get(key).filter(|old| old.held != Held::Tombstone) {
                sum = sum.wrapping_sub(term(key, old.position));
            }
            if write.value.is_some() {
                sum = sum.wrapping_add(term(key, write.position));
            }
        }
        Some(Record::Sum(sum))
    }

    /// Whether the keys and stamps add up to `sum`.
    pub(crate) fn has_sum(&self, sum: u64) -> bool {
        self.sum == sum
    }
}

impl Base {
    /// Returns the sum of a full copy after the `later` records, unless a released build has written them
    /// all.
    pub(crate) fn sum_after(&self, later: &[Record]) -> Option<u64> {
        let sum = |record: &Record| if let Record::Sum(sum) = record { Some(*sum) } else { None };
        later.iter().rev().find_map(sum).or(self.sum)
    }

    /// Whether the copy is full after the `later` records.
    pub(crate) fn is_full_after(&self, later: &[Record]) -> bool {
        let last = later.iter().rfind(|record| matches!(record, Record::BeginFill { .. } | Record::EndFill));
        last.map_or(self.full, |record| matches!(record, Record::EndFill))
    }

    /// Returns the fewest rows that an intact database has, whichever of the `later` records were flushed to
    /// it.
    pub(crate) fn min_rows(&self, later: &[Record]) -> u64 {
        let bound =
            |record: &Record| if let Record::Base(base) = record { Some(base.stored_rows) } else { None };
        // After a downgrade, an older build may have removed keys without lowering the bound.
        if later.iter().rev().take_while(|record| bound(record).is_none()).any(Record::may_remove_keys) {
            return 0;
        }
        later.iter().rev().find_map(bound).unwrap_or(self.stored_rows)
    }
}
