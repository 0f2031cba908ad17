//! Runs the background work of a copy: flushes, new journals and compactions.

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

use super::Kept;
use super::copy::{Copy, unpoison};
use crate::copies::Idle;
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
