//! Tracks whether a copy's storage works. The start and the end of a fault are logged and reported, but individual failed
//! operations are not.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{CopyFault, FailingCopy};
use tokio::sync::mpsc;

use super::failing::Failing;
use super::task_input::TaskInput;
use crate::agent::LeaseWatch;

/// The initial and maximum backoff for retrying a failing store.
const FIRST_WAIT: Duration = Duration::from_millis(250);
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Exponential backoff.
pub(super) struct Waits(Duration);

impl Default for Waits {
    fn default() -> Self {
        Self(FIRST_WAIT)
    }
}

impl Waits {
    pub(super) fn next(&mut self) -> Duration {
        let wait = self.0;
        self.0 = (wait * 2).min(MAX_WAIT);
        wait
    }
}

/// The state of one copy's store.
pub(super) struct Health {
    shard: ShardId,
    lease: LeaseWatch,
    task: mpsc::UnboundedSender<TaskInput>,
    faults: Mutex<Faults>,
}

#[derive(Default)]
struct Faults {
    /// Why the replica's actions can't be executed.
    stuck: Option<Failing>,
    /// The fault that the store itself reports.
    store: Option<Failing>,
}

impl Faults {
    fn failing(&self) -> Option<&Failing> {
        self.stuck.as_ref().or(self.store.as_ref())
    }
}

impl Health {
    /// Creates the health tracker for the store of `shard`. `task` is the queue of the copy's task.
    pub(super) fn new(
        shard: ShardId,
        lease: LeaseWatch,
        task: mpsc::UnboundedSender<TaskInput>,
    ) -> Arc<Self> {
        Arc::new(Self { shard, lease, task, faults: Mutex::default() })
    }

    /// Records that no action could be executed. `store` is the fault that the store reports.
    pub(super) fn set_stuck(&self, store: Option<Failing>) {
        let stuck = store.clone().unwrap_or_else(|| Failing::new(CopyFault::DiskFull, "the disk is full"));
        self.update(|faults| *faults = Faults { stuck: Some(stuck), store });
    }

    /// Records that actions were executed. `store` is the fault that the store still reports.
    pub(super) fn set_working(&self, store: Option<Failing>) {
        self.update(|faults| *faults = Faults { stuck: None, store });
    }

    /// Records the fault that the store currently reports.
    pub(super) fn set_store_failing(&self, store: Option<Failing>) {
        self.update(|faults| faults.store = store);
    }

    /// Returns the heartbeat entry for the copy, if it is failing.
    pub(super) fn failing_copy(&self) -> Option<FailingCopy> {
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        Some(faults.failing()?.of(self.shard))
    }

    fn update(&self, change: impl FnOnce(&mut Faults)) {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        let before = faults.failing().cloned();
        change(&mut faults);
        let now = faults.failing();
        let shard = self.shard;
        let has_changed = now.map(Failing::cause) != before.as_ref().map(Failing::cause);
        match now {
            Some(failing) if has_changed => {
                let (why, remedy) = (failing.detail(), failing.remedy());
                tracing::error!(%shard, why, "the copy's storage is failing: {remedy}; the node keeps retrying, and other copies take over meanwhile");
            }
            None if has_changed => tracing::info!(%shard, "the copy's storage has recovered"),
            Some(_) | None => {}
        }
        let is_failing = now.is_some();
        if is_failing != before.is_some() && self.task.send(TaskInput::StoreFailing(is_failing)).is_err() {
            tracing::trace!(%shard, "the shard's task has exited");
        }
        if has_changed {
            self.lease.renew_soon();
        }
    }
}
