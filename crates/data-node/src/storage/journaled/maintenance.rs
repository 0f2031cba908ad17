//! Runs the background work of a copy: flushes, new journals and compactions.

use std::io;
use std::sync::Arc;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

use super::copy::{Copy, unpoison};
use super::names::DATABASE;
use super::{Kept, evidence};
use crate::copies::Idle;
use crate::disk;
use crate::replica::store::StoreError;
use crate::store::ShardStore;

impl<S: ShardStore> Kept<S> {
    /// Runs the maintenance that is due: journal rotation, compaction or a flush. Returns whether there is more to do.
    pub(super) fn maintain(&self, copy: &Copy<S>, idle: Idle) -> Result<bool, StoreError> {
        let mut waits = false;
        if copy.is_journal_long() {
            self.rotate_journal(copy)?;
        } else if copy.needs_compaction(idle) && self.has_space_for(copy) {
            waits = !self.compact_database(copy)?;
        }
        copy.release_kept();
        let is_behind = copy.tend(idle)?;
        if !is_behind && copy.is_manifest_due(idle) {
            self.rotate_journal(copy)?;
        }
        // A database that is about to be replaced need not reclaim its space.
        Ok(waits || self.reclaim(copy, idle)? || is_behind)
    }

    /// Flushes most of the journal's content to the database, and starts a new journal.
    pub(super) fn rotate_journal(&self, copy: &Copy<S>) -> Result<(), StoreError> {
        copy.flush_most()?;
        let _changing = unpoison(self.actions.lock());
        copy.rebase()
    }

    /// Flushes the rows of a fill that is about to end. A hand-over may follow at once. Clients wait for its fsyncs, and each of
    /// them would take many times longer while the disk is busy with these rows. A failure is left to maintenance, which retries.
    pub(super) fn flush_fill(&self) {
        let Some(copy) = self.copy().ok().filter(|copy| copy.has_flush_backlog() || copy.needs_index())
        else {
            return;
        };
        let _maintenance = self.lock_maintenance();
        let flushed = self.recover_database(&copy).and_then(|()| self.rotate_journal(&copy));
        // An index counts as ready only for the rows that it was given.
        let flushed = flushed.and_then(|()| if copy.needs_index() { copy.flush().map(drop) } else { Ok(()) });
        self.note_database(flushed.as_ref().err());
    }

    /// Compacts the copy into a new database, since the old one retains the space of deleted rows. Returns false if it has to
    /// wait for another copy's compaction.
    fn compact_database(&self, copy: &Copy<S>) -> Result<bool, StoreError> {
        let Some(_compacting) = copy.lock_compaction() else { return Ok(false) };
        let begun_ms = SystemClock.boot_ms();
        copy.flush_most()?;
        let moved = self.compact(copy);
        if !matches!(moved, Ok(true)) {
            copy.back_off(begun_ms);
        }
        if let Err(error) = moved {
            let (dir, error) = (self.dir.display(), with_causes(&error));
            tracing::warn!(%dir, error, "compaction failed, so deleted rows still use disk space; retrying later");
        }
        Ok(true)
    }

    /// Replaces the database with its index, the journal and the manifest, so that no file has a row that was deleted or
    /// overwritten before this call. Only the keys in the log's tail remain, which replication needs. Returns false if other work
    /// was in the way, so that a later call may succeed.
    pub(crate) fn erase_deleted(&self) -> Result<bool, StoreError> {
        let _maintenance = unpoison(self.maintenance.lock());
        let copy = self.copy()?;
        self.remove_trash()?;
        // A fill retains deleted keys, and the halves of a split have rows of their own.
        if self.inspect(|content| content.changed.is_none()) != Some(true) {
            return Ok(false);
        }
        if !self.has_space_for(&copy) {
            return Err(StoreError::Full);
        }
        let Some(_compacting) = copy.lock_compaction() else { return Ok(false) };
        // A long journal would abort the compaction.
        self.rotate_journal(&copy)?;
        if !self.compact(&copy)? {
            return Ok(false);
        }
        {
            let _changing = unpoison(self.actions.lock());
            if !Arc::ptr_eq(&self.copy()?, &copy) {
                return Ok(false);
            }
            copy.restart_manifest();
            copy.rebase()?;
        }
        copy.release_kept_again();
        // They may be the last trace of lost rows, so only the operator deletes them.
        if !evidence::databases(&self.dir)?.is_empty() || disk::exists(&evidence::journal(&self.dir))? {
            let kept = evidence::dir_of(&self.dir);
            let why = format!("{} has damaged files: delete it once you no longer need them", kept.display());
            return Err(io::Error::other(why).into());
        }
        if self.has_displaced_rows() {
            return Err(
                io::Error::other("the shard has displaced rows: restore or discard them first").into()
            );
        }
        // A long search may still read the old database.
        let path = copy.database_path();
        let own = path.file_name().unwrap_or_default().to_string_lossy();
        let is_other =
            |entry: &disk::Entry| entry.name().starts_with(DATABASE) && !entry.name().starts_with(&*own);
        Ok(!disk::list(&self.dir)?.iter().any(is_other))
    }

    /// Moves the copy into a new database without the deleted rows. Returns whether it did.
    pub(super) fn compact(&self, copy: &Copy<S>) -> Result<bool, StoreError> {
        if !copy.remove_retired() {
            return Ok(false);
        }
        let Some(compacted) = copy.compact(&self.options)? else { return Ok(false) };
        {
            let _changing = unpoison(self.actions.lock());
            copy.move_into(compacted)?;
        }
        copy.remove_retired();
        Ok(true)
    }
}
