//! Recovers a copy from system errors, and tracks the fault that the copy reports in the meantime.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::wire::CopyFault;

use super::copy::{Copy, unpoison};
use super::{Kept, Slot};
use crate::copies::Failing;
use crate::node::store::ShardStore;
use crate::replica::store::{StoreAction, StoreError};

/// A disk with less free space than this, in bytes, counts as full, so that other copies take over before a write gets stuck.
const LOW_ROOM_BYTES: u64 = 1 << 20;
/// After a disk was full, retries wait for this much free space, in bytes. Otherwise the copy would fail again immediately.
const MIN_ROOM_BYTES: u64 = 4 << 20;

/// Bytes on disk that a database may need for each byte of keys and values.
const DISK_BYTES_PER_BYTE: u64 = 8;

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
pub(super) fn may_pass(error: &StoreError) -> Option<Failing> {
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
        let _tending = self.lock_tending();
        self.has_remains.load(Ordering::SeqCst) && self.remove_remains().is_ok()
    }

    /// Retries opening a copy that could not be opened before.
    pub(super) fn open_again(&self) {
        if !matches!(&*unpoison(self.slot.read()), Slot::Unopened(_)) {
            return;
        }
        let (_tending, _changing) = (unpoison(self.tending.lock()), unpoison(self.actions.lock()));
        if matches!(&*unpoison(self.slot.read()), Slot::Unopened(_)) {
            let slot = Slot::new(Copy::open(&self.dir, &self.options));
            *unpoison(self.slot.write()) = slot;
        }
    }

    /// Prepares for `action`: makes sure that the journal can be appended to, and isn't too long.
    pub(super) fn mend_for(&self, action: &StoreAction) -> Result<(), StoreError> {
        let Some(copy) = self.copy().ok().filter(|_| is_logged(action)) else { return Ok(()) };
        let was_full = unpoison(self.faults.lock()).journal.as_ref().is_some_and(is_full);
        if was_full {
            self.check_room()?;
        }
        if copy.is_journal_full() {
            // A longer journal would take too long to replay on the next open.
            let _tending = self.lock_tending();
            if copy.is_journal_full() {
                let shortened = self.mend_database(&copy).and_then(|()| self.shorten_journal(&copy));
                self.note_database(shortened.as_ref().err());
                shortened.map_err(|error| io::Error::other(with_causes(&error)))?;
            }
        }
        if copy.is_journal_spent() {
            let (_tending, _changing) = (self.lock_tending(), unpoison(self.actions.lock()));
            copy.rebase()?;
        }
        Ok(())
    }

    /// Reopens the database if it failed. Returns an error if the disk was full and still is.
    pub(super) fn mend_database(&self, copy: &Copy<S>) -> Result<(), StoreError> {
        if copy.is_database_spent() {
            copy.reopen_database(&self.options)?;
        }
        let was_full = unpoison(self.faults.lock()).database.as_ref().is_some_and(is_full);
        if was_full { self.check_room() } else { Ok(()) }
    }

    fn check_room(&self) -> Result<(), StoreError> {
        let is_full = self.room_bytes()? < MIN_ROOM_BYTES;
        if is_full { Err(StoreError::Full) } else { Ok(()) }
    }

    /// Whether the disk has space for a second database of the copy, by a generous estimate.
    pub(super) fn has_room_for(&self, copy: &Copy<S>) -> bool {
        let wanted = copy.size().bytes.saturating_mul(DISK_BYTES_PER_BYTE).saturating_add(MIN_ROOM_BYTES);
        self.room_bytes().is_ok_and(|room| room >= wanted)
    }

    fn room_bytes(&self) -> io::Result<u64> {
        self.dir.parent().map_or(Ok(u64::MAX), free_bytes)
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
        let failing = error.and_then(may_pass).map(|failing| self.named(&failing));
        unpoison(self.faults.lock()).database = failing;
    }

    /// Records a database failure during a client's read, and returns the result.
    pub(super) fn note_read<T>(&self, read: Result<T, StoreError>) -> Result<T, StoreError> {
        let read = match read {
            Err(error @ StoreError::Damaged(_)) => self.copy()?.probe_database().and(Err(error)),
            read => read,
        };
        if let Err(error @ (StoreError::Full | StoreError::Unreachable(_))) = &read {
            self.note_database(Some(error));
        }
        read
    }

    /// Returns the copy's current fault, if any.
    pub(super) fn current_fault(&self) -> Option<Failing> {
        if let Slot::Unopened(failing) = &*unpoison(self.slot.read()) {
            return Some(self.named(failing));
        }
        let mut faults = unpoison(self.faults.lock());
        let is_there = matches!(&*unpoison(self.slot.read()), Slot::Open(_));
        let enough = if faults.is_low { MIN_ROOM_BYTES } else { LOW_ROOM_BYTES };
        faults.is_low = is_there && self.room_bytes().is_ok_and(|room| room < enough);
        let low = || {
            faults.is_low.then(|| self.named(&Failing::new(CopyFault::DiskFull, "the disk is almost full")))
        };
        faults.journal.clone().or_else(|| faults.database.clone()).or_else(low)
    }

    /// Adds the copy's directory to a fault.
    fn named(&self, failing: &Failing) -> Failing {
        let place = self.dir.display().to_string();
        let detail = failing.detail();
        let detail =
            if detail.starts_with(&place) { detail.to_owned() } else { format!("{place}: {detail}") };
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

fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
