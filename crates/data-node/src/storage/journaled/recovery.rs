//! Recovers a copy from system errors in its journal or database, such as a full disk. Until the copy works again, this module
//! tracks the fault, so that the data node can report it.

use std::io;
use std::sync::atomic::Ordering;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::wire::CopyFault;

use super::copy::{BadSectors, Copy, unpoison};
use super::{Cause, Kept, Slot, evidence};
use crate::copies::Failing;
use crate::disk;
use crate::replica::store::{StoreAction, StoreError};
use crate::store::ShardStore;

/// A disk with less free space than this, in bytes, counts as full, so that other copies take over before a write gets stuck.
const LOW_SPACE_BYTES: u64 = 1 << 20;
/// After a disk was full, retries wait for this much free space, in bytes. Otherwise the copy would fail again immediately.
pub(super) const MIN_SPACE_BYTES: u64 = 4 << 20;

/// The current faults.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// The journal can't be written.
    journal: Option<Failing>,
    /// The database can't be written or read.
    database: Option<Failing>,
    /// The disk has hardly any free space.
    is_low: bool,
}

/// Returns the temporary fault behind an error, or `None` if the copy is damaged.
pub(super) fn temporary_fault(error: &StoreError) -> Option<Failing> {
    match error {
        StoreError::Full => Some(Failing::new(CopyFault::DiskFull, "no space left on device")),
        StoreError::Unreachable(error) => {
            let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
            // The files are gone, or a record exceeds the journal's limit.
            if matches!(kind, Some(io::ErrorKind::NotFound | io::ErrorKind::InvalidInput)) {
                return None;
            }
            let error = error.to_string();
            Some(Failing::told_by(&error).unwrap_or_else(|| Failing::new(CopyFault::Store, error)))
        }
        StoreError::Missing | StoreError::Damaged(_) => None,
    }
}

impl<S: ShardStore> Kept<S> {
    /// Removes the files of a deleted copy, if there are any. Returns whether that freed space.
    pub(super) fn frees_space(&self) -> bool {
        let _maintenance = self.lock_maintenance();
        self.has_trash.load(Ordering::SeqCst) && self.remove_trash().is_ok()
    }

    /// Tries to open a copy that is not open yet.
    pub(super) fn retry_open(&self, bad_sectors: BadSectors) {
        let is_unopened = || matches!(&*unpoison(self.slot.read()), Slot::Unopened(..));
        if !is_unopened() {
            return;
        }
        let (_maintenance, _changing) = (unpoison(self.maintenance.lock()), unpoison(self.actions.lock()));
        if is_unopened() {
            let slot = Slot::new(Copy::open(&self.dir, &self.options, bad_sectors));
            if matches!(slot, Slot::Open(_)) {
                self.load_forks();
            }
            self.observe_disk();
            *unpoison(self.slot.write()) = slot;
        }
    }

    /// Whether read errors in a part of its files keep the copy from opening.
    pub(crate) fn has_bad_sectors(&self) -> bool {
        matches!(&*unpoison(self.slot.read()), Slot::Unopened(_, Cause::BadSectors))
    }

    /// Opens such a copy without the unreadable parts. It then counts as lost, and its files are kept.
    pub(crate) fn skip_bad_sectors(&self) {
        self.retry_open(BadSectors::Skip);
    }

    /// Measures what heartbeats report about the copy's disk.
    pub(crate) fn observe_disk(&self) {
        self.known_free_bytes.store(self.available_bytes().unwrap_or(u64::MAX), Ordering::Relaxed);
        if let Ok(exists) = disk::exists(&evidence::dir_of(&self.dir)) {
            self.has_kept_files.store(exists, Ordering::Relaxed);
        }
    }

    /// Prepares for `action`: makes sure that the journal can be appended to, and isn't too long.
    pub(super) fn prepare_journal(&self, action: &StoreAction) -> Result<(), StoreError> {
        let Some(copy) = self.copy().ok().filter(|_| is_logged(action)) else { return Ok(()) };
        let was_full = unpoison(self.faults.lock()).journal.as_ref().is_some_and(is_full);
        if was_full {
            self.check_space()?;
        }
        if copy.is_journal_cut() {
            // An append would hide a truncation behind a hole, or acknowledge a write to a deleted file.
            self.check_files()?;
        }
        if copy.is_journal_full() {
            // A longer journal would take too long to replay on the next open.
            let _maintenance = self.lock_maintenance();
            if copy.is_journal_full() {
                let rotated = self.recover_database(&copy).and_then(|()| self.rotate_journal(&copy));
                self.note_database(rotated.as_ref().err());
                rotated.map_err(|error| io::Error::other(with_causes(&error)))?;
            }
        }
        if copy.needs_new_journal() {
            let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
            copy.rebase()?;
        }
        Ok(())
    }

    /// Reopens the database if it failed, and replaces it if it is damaged.
    /// Returns an error if the disk was full and still is.
    pub(super) fn recover_database(&self, copy: &Copy<S>) -> Result<(), StoreError> {
        if copy.needs_reopen() {
            copy.reopen_database(&self.options)?;
        }
        if copy.is_rewrite_due() {
            self.rewrite_database(copy)?;
        }
        let was_full = unpoison(self.faults.lock()).database.as_ref().is_some_and(is_full);
        if was_full { self.check_space() } else { Ok(()) }
    }

    fn check_space(&self) -> Result<(), StoreError> {
        let is_full = self.available_bytes()? < MIN_SPACE_BYTES;
        if is_full { Err(StoreError::Full) } else { Ok(()) }
    }

    pub(super) fn available_bytes(&self) -> io::Result<u64> {
        let parent = disk::parent_of(&self.dir);
        match disk::space(&parent) {
            Some(space) => Ok(space.free_bytes),
            // Some file systems report no size.
            None => disk::metadata(&parent)?.map(|_| u64::MAX).ok_or_else(|| io::ErrorKind::NotFound.into()),
        }
    }

    /// Records the result of an action.
    pub(super) fn note_action(&self, action: &StoreAction, failing: Option<Failing>) {
        let failing = failing.map(|failing| self.named(&failing));
        let mut faults = unpoison(self.faults.lock());
        if !matches!(action, StoreAction::ReadKeys(_) | StoreAction::ReadChunk { .. }) {
            faults.journal = failing;
        } else if failing.is_some() {
            // Cleared by the next maintenance, which reopens the database.
            faults.database = failing;
        }
    }

    /// Records the result of database maintenance.
    pub(super) fn note_database(&self, error: Option<&StoreError>) {
        let failing = error.and_then(temporary_fault).map(|failing| self.named(&failing));
        unpoison(self.faults.lock()).database = failing;
    }

    /// Records a database failure during a client's read, and returns the result.
    pub(super) fn note_read<T>(&self, read: Result<T, StoreError>) -> Result<T, StoreError> {
        let read = match read {
            Err(error @ StoreError::Damaged(_)) => {
                self.repairs.shared.alarm.notify_one();
                self.copy()?.probe_database().and(Err(error))
            }
            read => read,
        };
        if let Err(error @ (StoreError::Full | StoreError::Unreachable(_))) = &read {
            self.note_database(Some(error));
        }
        read
    }

    /// Returns the copy's current fault, if any.
    pub(super) fn current_fault(&self) -> Option<Failing> {
        if let Slot::Unopened(failing, _) = &*unpoison(self.slot.read()) {
            return Some(self.named(failing));
        }
        let mut faults = unpoison(self.faults.lock());
        let is_there = matches!(&*unpoison(self.slot.read()), Slot::Open(_));
        let enough = if faults.is_low { MIN_SPACE_BYTES } else { LOW_SPACE_BYTES };
        faults.is_low = is_there && self.known_free_bytes.load(Ordering::Relaxed) < enough;
        let low = || {
            faults.is_low.then(|| self.named(&Failing::new(CopyFault::DiskFull, "the disk is almost full")))
        };
        faults.journal.clone().or_else(|| faults.database.clone()).or_else(low)
    }

    /// Adds the copy's directory to a fault.
    fn named(&self, failing: &Failing) -> Failing {
        let dir = self.dir.display().to_string();
        let detail = failing.detail();
        let detail = if detail.starts_with(&dir) { detail.to_owned() } else { format!("{dir}: {detail}") };
        Failing::new(failing.cause(), detail)
    }
}

fn is_full(failing: &Failing) -> bool {
    failing.cause() == CopyFault::DiskFull
}

/// Whether the action becomes a record of the journal.
fn is_logged(action: &StoreAction) -> bool {
    match action {
        StoreAction::Adopt(_)
        | StoreAction::Append(_)
        | StoreAction::Align(_)
        | StoreAction::BeginFill { .. }
        | StoreAction::FillRange { .. }
        | StoreAction::EndFill => true,
        StoreAction::Create
        | StoreAction::Delete
        | StoreAction::ReadKeys(_)
        | StoreAction::ReadChunk { .. } => false,
    }
}

// Defined here because the replica, which declares the error, must not know about I/O.
impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::StorageFull {
            Self::Full
        } else {
            Self::Unreachable(Box::new(error))
        }
    }
}
