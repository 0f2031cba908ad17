//! Searches a copy's own damaged files for the rows that it lacks, and offers its rows to copies that lack them.
//!
//! A read error is no evidence of damage. So a file that had one is read again later, although its database has been replaced by
//! then. It supplies a row only with the stamp and checksum that the key still has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

use super::copy::{Copy, STEP_BYTES, unpoison};
use super::{Kept, Slot, evidence, journal};
use crate::disk::sectors::Sectors;
use crate::replica::Key;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::store::ShardStore;
use crate::store::content::{Record, Version};
use crate::store::damage::{guard_file, is_no_evidence};
use crate::store::row::Row;

/// How long read errors have to last before their rows count as lost. Outages of network volumes are shorter. Searches fail
/// meanwhile, so a bad sector must not keep them waiting for ever. A lost row is still tried again.
pub const READ_ERRORS_PASS_MS: u64 = 5 * 60 * 1_000;
/// The pause after a search, as a multiple of its duration.
const PAUSE_FACTOR: u64 = 10;
/// The longest pause while clients wait for the result.
const MAX_PAUSE_MS: u64 = 60_000;
/// The maximum number of rows in a list of missing rows.
const MAX_MISSING: usize = 1_024;

/// Whether the copy's own files may still have any of the rows that were searched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileSearch {
    /// They were read completely, or have had read errors for [`READ_ERRORS_PASS_MS`].
    Exhausted,
    /// They had read errors, or were not searched now.
    Open,
}

/// What is known from earlier searches. Times are on the boot clock.
#[derive(Default)]
pub(super) struct LastSearch {
    next_ms: u64,
    /// The last search has read all files to their end.
    was_complete: bool,
    /// When the first search with read errors ended, and when the latest began.
    unreadable_ms: Option<(u64, u64)>,
}

impl LastSearch {
    /// Records a search. Time alone never ends the wait for read errors: a later search has to fail too.
    fn note(&mut self, is_complete: bool, begun_ms: u64, now_ms: u64) -> FileSearch {
        // If no search was needed for a long time, these are new errors, which get their own time to pass.
        let earlier = self.unreadable_ms.filter(|_| begun_ms < self.next_ms + READ_ERRORS_PASS_MS);
        let since_ms = earlier.map_or(now_ms, |(since_ms, _)| since_ms);
        (self.was_complete, self.unreadable_ms) =
            (is_complete, (!is_complete).then_some((since_ms, begun_ms)));
        let pause_ms = now_ms.saturating_sub(begun_ms) * PAUSE_FACTOR;
        if self.may_pass() == Some(true) {
            self.next_ms = now_ms + pause_ms.min(MAX_PAUSE_MS);
            FileSearch::Open
        } else {
            self.next_ms = now_ms + pause_ms;
            FileSearch::Exhausted
        }
    }

    /// Whether the read errors may still pass, if there were any.
    fn may_pass(&self) -> Option<bool> {
        self.unreadable_ms.map(|(since_ms, latest_ms)| latest_ms < since_ms + READ_ERRORS_PASS_MS)
    }
}

/// Collects rows, and passes them on about [`STEP_BYTES`] at a time.
struct Batches<F> {
    rows: Vec<Write>,
    bytes: u64,
    send: F,
}

impl<F: FnMut(Vec<Write>) -> Result<(), StoreError>> Batches<F> {
    fn new(send: F) -> Self {
        Self { rows: Vec::new(), bytes: 0, send }
    }

    fn push(&mut self, row: Write) -> Result<(), StoreError> {
        self.bytes += row.size_bytes() as u64;
        self.rows.push(row);
        if self.bytes >= STEP_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.bytes = 0;
        if self.rows.is_empty() { Ok(()) } else { (self.send)(std::mem::take(&mut self.rows)) }
    }
}

impl<S: ShardStore> Kept<S> {
    /// Restores the damaged rows that the kept files have. Does nothing if that can't help, or shortly after the last search.
    pub(crate) fn search_files_if_due(&self) -> FileSearch {
        let has_new_damage = self.inspect(|content| content.awaited_rows() > 0).unwrap_or(false);
        let last = unpoison(self.repairs.search.lock());
        if last.was_complete && !has_new_damage {
            return FileSearch::Exhausted;
        }
        if SystemClock.boot_ms() < last.next_ms {
            return FileSearch::Open;
        }
        drop(last);
        self.search_files()
    }

    /// Restores the damaged rows that the kept files have.
    pub(crate) fn search_files(&self) -> FileSearch {
        let Ok(copy) = self.copy() else { return FileSearch::Open };
        let (begun_ms, mut batches) = (SystemClock.boot_ms(), Batches::new(|rows| self.restore(rows)));
        let mut visit = |row: Write| {
            let is_wanted = unpoison(copy.content.read()).is_repaired_by(&row);
            if is_wanted { batches.push(row) } else { Ok(()) }
        };
        let has_damage = unpoison(copy.content.read()).has_damage();
        let scanned = if has_damage { self.scan_files(Some(&copy), &mut visit) } else { Ok(true) };
        // If the rows can't be stored, nothing is known about the files.
        let Ok(is_complete) = scanned.and_then(|is_complete| batches.flush().map(|()| is_complete)) else {
            return FileSearch::Open;
        };
        self.update_lost_list();
        unpoison(self.repairs.search.lock()).note(is_complete, begun_ms, SystemClock.boot_ms())
    }

    /// Whether recent read errors may hide some of the damaged rows, so that this copy may still supply them.
    pub(crate) fn may_have_unreadable_rows(&self) -> bool {
        let may_pass = unpoison(self.repairs.search.lock()).may_pass();
        may_pass.unwrap_or_else(|| self.copy().is_ok_and(|copy| copy.unreadable_database().is_some()))
    }

    /// Visits the rows in the kept files, and in the database of `copy` if that has had read errors. Returns whether all files were
    /// read without an error of the system. Fails only if `visit` does.
    fn scan_files(
        &self,
        copy: Option<&Copy<S>>,
        visit: &mut dyn FnMut(Write) -> Result<(), StoreError>,
    ) -> Result<bool, StoreError> {
        // A replacement keeps the database before it takes over. So in this order, one of the two lists has it.
        let (unreadable, current) = (copy.and_then(Copy::unreadable_database), copy.map(Copy::database_path));
        let Ok(mut databases) = evidence::databases(&self.dir) else { return Ok(false) };
        databases
            .retain(|kept| current.as_ref().is_none_or(|current| kept.file_name() != current.file_name()));
        let journal = journal::salvage::<Record>(&evidence::journal(&self.dir));
        let (records, sectors) = journal.unwrap_or((Vec::new(), Sectors::Unreadable));
        records.iter().flat_map(Record::writes).cloned().try_for_each(&mut *visit)?;
        let mut is_complete = sectors == Sectors::Readable;
        for database in databases.iter().chain(&unreadable) {
            let mut visit =
                |Row { key, position, value }| Ok(visit(Write { position, key, value: Some(value) })?);
            let Err(error) = guard_file(|| S::scan_damaged(database, &self.options, &mut visit)) else {
                continue;
            };
            let error = match error.downcast::<StoreError>() {
                Ok(of_visit) => return Err(*of_visit),
                Err(error) => error,
            };
            tracing::debug!(file = %database.display(), %error, "cannot read all of a damaged database");
            is_complete &= !is_no_evidence(&error);
        }
        Ok(is_complete)
    }

    /// Returns the number of cuts, and the first damaged and lost rows after `after`, if the copy is full.
    pub(crate) fn missing_rows(&self, after: Option<&Key>) -> Option<(usize, Vec<Version>)> {
        self.inspect(|content| {
            let keys = content.damaged_after(after).take(MAX_MISSING);
            (
                content.cuts.len(),
                keys.filter_map(|(key, _)| Some(content.entry(key)?.1.version(key))).collect(),
            )
        })
    }

    /// Returns the open copy, even if it counts as lost. Most of its rows may still be readable.
    fn any_copy(&self) -> Option<Arc<Copy<S>>> {
        if let Slot::Open(copy) = &*unpoison(self.slot.read()) { Some(copy.clone()) } else { None }
    }

    /// Returns the number of cuts of the copy, if there are any rows or kept files that [`Kept::supply`] could use.
    pub(crate) fn supply_cuts(&self) -> Option<usize> {
        let copy = self.any_copy();
        let has_rows = copy.as_ref().is_some_and(|copy| copy.size().vectors > 0);
        (has_rows || self.has_kept_files.load(Ordering::Relaxed))
            .then(|| copy.map_or(0, |copy| copy.cuts().len()))
    }

    /// Passes to `send` those of another copy's `wanted` rows that this copy or its kept files have. Fails only if `send` does.
    pub(crate) fn supply(
        &self,
        wanted: Vec<Version>,
        send: impl FnMut(Vec<Write>) -> Result<(), StoreError>,
    ) -> Result<FileSearch, StoreError> {
        let (copy, mut batches, mut is_complete) = (self.any_copy(), Batches::new(send), true);
        let (begun_ms, mut rest) = (SystemClock.boot_ms(), BTreeMap::new());
        for version in wanted {
            let key = std::slice::from_ref(&version.key);
            let listing = copy.as_ref().filter(|copy| copy.stamps(key) == [Some(version.position)]);
            let read = listing.map(|copy| copy.read_rows(key, usize::MAX));
            is_complete &= read.as_ref().is_none_or(Result::is_ok);
            match read.and_then(|rows| rows.ok()?.pop()).filter(|row| version.matches(row)) {
                Some(row) => batches.push(row)?,
                None => _ = rest.insert(version.key.clone(), version),
            }
        }
        if rest.is_empty() {
            return batches.flush().map(|()| FileSearch::Exhausted);
        }
        let last = unpoison(self.repairs.search.lock());
        let is_pausing = last.may_pass() == Some(true) && begun_ms < last.next_ms;
        drop(last);
        if is_pausing {
            return batches.flush().map(|()| FileSearch::Open);
        }
        let mut visit = |row: Write| {
            let is_wanted = rest.get(&row.key).is_some_and(|version| version.matches(&row));
            if is_wanted && rest.remove(&row.key).is_some() { batches.push(row) } else { Ok(()) }
        };
        is_complete &= self.scan_files(copy.as_deref(), &mut visit)?;
        batches.flush()?;
        let found = unpoison(self.repairs.search.lock()).note(is_complete, begun_ms, SystemClock.boot_ms());
        Ok(if rest.is_empty() { FileSearch::Exhausted } else { found })
    }
}

#[cfg(test)]
mod tests {
    use super::FileSearch::{Exhausted, Open};
    use super::*;

    #[test]
    fn read_errors_are_given_up_only_by_a_later_search_that_fails_too() {
        let mut last = LastSearch::default();
        // The first search takes longer than read errors are waited for.
        assert_eq!((last.note(false, 0, 400_000), last.next_ms), (Open, 460_000));
        assert_eq!(last.note(false, 699_000, 701_000), Open);
        assert_eq!((last.note(false, 720_000, 730_000), last.next_ms), (Exhausted, 830_000));
        assert_eq!(last.note(false, 9_000_000, 9_000_000), Open);
        assert_eq!(last.note(true, 9_001_000, 9_001_000), Exhausted);
    }
}
