//! Keeps a lower bound for the number of rows in a copy's database, so that a node notices at startup that rows were lost.
//!
//! Many databases open a truncated file as an empty database. Without the bound, a copy with such a file would still report the
//! last position in its write-ahead journal, stay in the in-sync set, and serve without its data.
//!
//! The journal's first record holds the bound. Records are appended in groups (*frames*). Each frame that removes keys ends
//! with a record that holds a new bound. That record is a [`Record::Base`] without content, because builds before 0.1.5 skip
//! it, whereas they would reject a new kind of record.

use std::collections::BTreeSet;

use super::{Alignment, Base, Content, Held, Record};

impl Record {
    fn may_remove_keys(&self) -> bool {
        match self {
            Self::Append(writes) | Self::Align(Alignment { writes, .. }) => {
                writes.iter().any(|write| write.value.is_none())
            }
            Self::FillRange { .. } => true,
            Self::Base(_) | Self::Adopt(_) | Self::BeginFill { .. } | Self::EndFill => false,
        }
    }
}

impl Content {
    /// Returns the number of keys whose current value is in the database.
    pub(super) fn stored_rows(&self) -> u64 {
        self.vectors - self.fresh.len() as u64
    }

    /// Returns the record that must end `frame`, if the frame may remove keys, or ends a fill, whose rows may have bypassed the
    /// journal. Call this before the frame is applied.
    pub(in crate::node) fn row_bound_after(&self, frame: &[Record]) -> Option<Record> {
        if !frame.iter().any(|record| record.may_remove_keys() || matches!(record, Record::EndFill)) {
            return None;
        }
        let mut removed = Vec::new();
        for record in frame {
            match record {
                Record::Append(writes) | Record::Align(Alignment { writes, .. }) => {
                    let deletes = writes.iter().filter(|write| write.value.is_none());
                    removed.extend(deletes.filter_map(|write| self.entry(&write.key)));
                }
                Record::FillRange { chunk, .. } => removed.extend(self.covered_by(chunk)),
                Record::Base(_) | Record::Adopt(_) | Record::BeginFill { .. } | Record::EndFill => {}
            }
        }
        let stored = removed.into_iter().filter(|(_, entry)| entry.held == Held::InDatabase);
        let distinct: BTreeSet<_> = stored.map(|(key, _)| key).collect();
        Some(Record::Base(Base {
            stored_rows: self.stored_rows() - distinct.len() as u64,
            ..Base::default()
        }))
    }
}

impl Base {
    /// Returns the fewest rows that an intact database has, whichever of the `later` records were flushed to it.
    pub(in crate::node) fn min_rows(&self, later: &[Record]) -> u64 {
        let bound =
            |record: &Record| if let Record::Base(base) = record { Some(base.stored_rows) } else { None };
        // After a downgrade, an older build may have removed keys without lowering the bound.
        if later.iter().rev().take_while(|record| bound(record).is_none()).any(Record::may_remove_keys) {
            return 0;
        }
        later.iter().rev().find_map(bound).unwrap_or(self.stored_rows)
    }
}
