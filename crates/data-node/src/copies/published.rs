//! Holds the state that a copy's task publishes, so that the rest of the node can read it without waiting for the task.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::watch;

use super::unpoison;
use crate::replica::cutting::Local;
use crate::replica::{ReadPermit, Status};

/// The published state of one copy.
pub(super) struct Published {
    pub(super) status: Mutex<Status>,
    pub(super) local: Mutex<Local>,
    read_permit: Mutex<Option<ReadPermit>>,
    /// Requests served since the start.
    pub(super) reads: AtomicU64,
    pub(super) writes: AtomicU64,
    /// The copy is rolled back and still in the in-sync set, or could not be checked yet.
    pub(super) may_be_set_back: AtomicBool,
    /// The disk has stalled, and other copies serve the shard (`task/stall.rs`).
    pub(super) steps_back: watch::Sender<bool>,
}

impl Published {
    pub(super) fn new(status: Status, local: Local) -> Self {
        Self {
            status: Mutex::new(status),
            local: Mutex::new(local),
            read_permit: Mutex::new(None),
            reads: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            may_be_set_back: AtomicBool::new(false),
            steps_back: watch::Sender::new(false),
        }
    }

    /// Returns the replica's status as of the last input.
    pub(super) fn status(&self) -> Status {
        unpoison(&self.status).clone()
    }

    pub(super) fn read_permit(&self) -> Option<ReadPermit> {
        *unpoison(&self.read_permit)
    }

    pub(super) fn set_read_permit(&self, permit: Option<ReadPermit>) {
        *unpoison(&self.read_permit) = permit;
    }
}
