//! Searches a copy's own damaged files for the rows that it lacks, and offers its rows to copies that lack them.
//!
//! A read error is no evidence of damage. So a file that had one is read again later, although its database has been replaced by
//! then. It supplies a row only with the stamp and checksum that the key still has.

use std::path::Path;

use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

use super::copy::{Copy, STEP_BYTES, unpoison};
use super::{Kept, evidence, journal};
use crate::replica::Key;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::store::ShardStore;
use crate::store::content::{Record, Version};
use crate::store::damage::{Damage, guard_file, system_fault};
use crate::store::row::{Row, StoreFault};

/// How long read errors have to last before their rows count as lost. Outages of network volumes are shorter. Searches fail
/// meanwhile, so a bad sector must not keep them waiting for ever. A lost row is still tried again.
pub(crate) const READ_ERRORS_PASS_MS: u64 = 5 * 60 * 1_000;
/// The pause after a search, as a multiple of its duration.
const PAUSE_FACTOR: u64 = 10;
/// The maximum number of rows in a list of missing rows.
const MAX_MISSING: usize = 1_024;

/// Whether the copy's own files may still have any of its damaged rows.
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
    pub(super) unreadable_since_ms: Option<u64>,
}

/// What a copy has of the rows that another lacks.
#[derive(Default)]
pub(crate) struct Offer {
    pub(crate) rows: Vec<Write>,
    /// It should have further rows, but they are damaged here too.
    pub(crate) lacks_some: bool,
    /// The wanted rows that did not fit into this offer.
    pub(crate) rest: Vec<Version>,
}

impl<S: ShardStore> Kept<S> {
    /// Restores the damaged rows that the kept files have. Does nothing if that can't help, or shortly after the last search.
    pub(crate) fn search_files_if_due(&self) -> FileSearch {
        let has_new_damage = self.copy().is_ok_and(|copy| unpoison(copy.content.read()).awaited_rows() > 0);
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
        let begun_ms = SystemClock.boot_ms();
        let is_complete = !unpoison(copy.content.read()).has_damage() || self.restore_from_files(&copy);
        self.update_lost_list();
        let (now_ms, mut last) = (SystemClock.boot_ms(), unpoison(self.repairs.search.lock()));
        last.next_ms = now_ms + now_ms.saturating_sub(begun_ms) * PAUSE_FACTOR;
        last.was_complete = is_complete;
        last.unreadable_since_ms = (!is_complete).then(|| last.unreadable_since_ms.unwrap_or(now_ms));
        let is_recent = |since_ms| now_ms < since_ms + READ_ERRORS_PASS_MS;
        if last.unreadable_since_ms.is_some_and(is_recent) { FileSearch::Open } else { FileSearch::Exhausted }
    }

    /// Whether recent read errors may hide some of the damaged rows, so that this copy may still supply them.
    pub(crate) fn may_have_unreadable_rows(&self) -> bool {
        let Ok(copy) = self.copy() else { return false };
        let since_ms = unpoison(self.repairs.search.lock()).unreadable_since_ms;
        let is_recent = |since_ms| SystemClock.boot_ms() < since_ms + READ_ERRORS_PASS_MS;
        since_ms.map_or_else(|| copy.unreadable_database().is_some(), is_recent)
    }

    /// Returns whether all files were read without an error of the system.
    fn restore_from_files(&self, copy: &Copy<S>) -> bool {
        // A replacement keeps the database before it takes over. So in this order, one of the two lists has it.
        let (unreadable, current) = (copy.unreadable_database(), copy.database_path());
        let Ok(mut databases) = evidence::databases(&self.dir) else { return false };
        databases.retain(|kept| kept.file_name() != current.file_name());
        let journaled = journal::salvage::<Record>(&evidence::journal(&self.dir)).map_err(StoreError::from);
        let writes = |records: Vec<Record>| records.iter().flat_map(Record::writes).cloned().collect();
        let mut is_complete = journaled.and_then(|records| self.restore(writes(records))).is_ok();
        for database in databases.iter().chain(&unreadable) {
            let Err(error) = self.restore_from(copy, database) else { continue };
            tracing::debug!(file = %database.display(), %error, "cannot read all of a damaged database");
            let is_unreadable = error.downcast_ref().is_some_and(Damage::is_unreadable);
            is_complete &= !is_unreadable && !error.is::<StoreError>() && system_fault(&error).is_none();
        }
        is_complete
    }

    fn restore_from(&self, copy: &Copy<S>, database: &Path) -> Result<(), StoreFault> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let mut visit = |Row { key, position, value }: Row| -> Result<(), StoreFault> {
            let row = Write { position, key, value: Some(value) };
            if unpoison(copy.content.read()).is_repaired_by(&row) {
                bytes += row.size_bytes() as u64;
                rows.push(row);
            }
            if bytes >= STEP_BYTES {
                bytes = 0;
                self.restore(std::mem::take(&mut rows))?;
            }
            Ok(())
        };
        let scanned = guard_file(|| S::scan_damaged(database, &self.options, &mut visit));
        self.restore(rows)?;
        scanned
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

    /// Reads those of the first `wanted` rows that this copy has, whether or not it is full.
    pub(crate) fn supply(&self, wanted: Vec<Version>) -> Result<Offer, StoreError> {
        let (mut offer, mut wanted, mut bytes) = (Offer::default(), wanted.into_iter(), 0);
        // A copy that has been lost meanwhile has nothing to offer, and its files are kept.
        let Ok(copy) = self.copy() else { return Ok(offer) };
        while bytes < STEP_BYTES as usize
            && let Some(version) = wanted.next()
        {
            let key = std::slice::from_ref(&version.key);
            if copy.stamps(key) != [Some(version.position)] {
                continue;
            }
            for row in copy.read_rows(key, usize::MAX)? {
                offer.lacks_some |= row.value.is_none();
                if version.matches(&row) {
                    bytes += row.size_bytes();
                    offer.rows.push(row);
                }
            }
        }
        Ok(Offer { rest: wanted.collect(), ..offer })
    }
}
