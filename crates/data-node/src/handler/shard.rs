//! Tracks one shard's *tasks*. An assignment may require a call to the data node's `ShardHandler`, and such a call is a task.
//! This module records the running task, the result of the previous task, and the task that is due next.
//!
//! This module only decides which task runs. The module `driver` makes the calls.

use std::sync::Arc;

use ruvector_cluster_protocol::control::Backoff;
use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{Assignment, Report};
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

use super::reports::{Reports, Topic};
use super::work::{Finished, Kind, TaskResult, Work};
use super::{DutyError, HandlerOptions, Progress, Standing};
use crate::copies::Failing;

/// A task that is running or waiting for a permit.
struct Running {
    id: u64,
    work: Work,
    cancel: CancellationToken,
    progress: Progress,
    backoff: Backoff,
    cancelled_at: Option<Instant>,
    /// The task is overdue after its cancellation, and that has been logged.
    is_overdue: bool,
}

/// The last task, kept as long as the assignment still requires it.
struct Last {
    finished: Finished,
    /// When to retry it, if it failed.
    retry_at: Instant,
    backoff: Backoff,
}

/// A task for the driver to start.
pub(super) struct Start {
    pub(super) id: u64,
    pub(super) kind: Kind,
    pub(super) assignment: Arc<Assignment>,
    pub(super) cancel: CancellationToken,
    pub(super) progress: Progress,
}

/// An assignment that the handler temporarily can't install, for example because its disk is full.
pub(super) struct Refused {
    pub(super) assignment: Arc<Assignment>,
    pub(super) failing: Failing,
    pub(super) retry_at: Instant,
    pub(super) backoff: Backoff,
}

/// A shard that is assigned to this node, or was and still has a running task.
#[derive(Default)]
pub(super) struct Shard {
    /// The handler may hold an assignment of it.
    pub(super) is_assigned: bool,
    /// The installed assignment; `None` during an installation.
    pub(super) in_force: Option<Arc<Assignment>>,
    pub(super) refused: Option<Refused>,
    running: Option<Running>,
    last: Option<Last>,
    pub(super) reports: Reports,
}

impl Shard {
    /// Suspends the assignment, and cancels the running task unless the next assignment requires the same one (`due`).
    pub(super) fn suspend(&mut self, due: Option<&Work>, now: Instant) {
        self.in_force = None;
        self.refused = None;
        if self.last.as_ref().is_some_and(|last| Some(&last.finished.work) != due) {
            self.last = None;
        }
        if let Some(running) = self.running.as_mut().filter(|running| Some(&running.work) != due) {
            running.cancel.cancel();
            running.cancelled_at.get_or_insert(now);
        }
    }

    /// Ends the session. Its reports get no more responses, and the next session sends its own.
    pub(super) fn end_session(&mut self, now: Instant) {
        self.suspend(None, now);
        self.reports = Reports::default();
    }

    /// Records that the task `id` has exited. `result` is `None` if it was cancelled before it started.
    pub(super) fn finish(
        &mut self,
        id: u64,
        result: Option<TaskResult>,
        now: Instant,
        options: &HandlerOptions,
    ) {
        let Some(mut running) = self.running.take_if(|running| running.id == id) else { return };
        let (None, Some(result)) = (running.cancelled_at, result) else { return };
        let mut wait_ms = running.backoff.next_ms();
        if matches!(&result, Err(DutyError::Gap | DutyError::NoAnswer | DutyError::Failed(_))) {
            // These failures are reported, and the coordinator usually responds with a new assignment.
            wait_ms = wait_ms.max(options.repeat_ms);
        }
        let retry_at = now + Duration::from_millis(wait_ms);
        let finished = Finished { work: running.work, result };
        self.last = Some(Last { finished, retry_at, backoff: running.backoff });
    }

    /// Returns the task to start, if one is due and none is running, and marks it as running.
    pub(super) fn start(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        id: u64,
        now: Instant,
        options: &HandlerOptions,
    ) -> Option<Start> {
        let assignment = self.in_force.clone()?;
        if self.running.is_some() {
            return None;
        }
        let work = Work::due(node, incarnation, &assignment)?;
        let mut backoff = Backoff::new(options.retry_ms, options.max_retry_ms);
        if let Some(last) = self.last.take_if(|last| last.finished.work == work) {
            if last.finished.result.is_ok() || now < last.retry_at {
                self.last = Some(last);
                return None;
            }
            backoff = last.backoff;
        }
        let (cancel, progress, kind) = (CancellationToken::new(), Progress::default(), work.kind);
        self.running = Some(Running {
            id,
            work,
            cancel: cancel.clone(),
            progress: progress.clone(),
            backoff,
            cancelled_at: None,
            is_overdue: false,
        });
        Some(Start { id, kind, assignment, cancel, progress })
    }

    /// Returns the reports that apply now, whether or not they were already sent.
    pub(super) fn current_reports(&self, node: &NodeId, standing: &Standing) -> Vec<(Topic, Report)> {
        let Some(assignment) = &self.in_force else { return Vec::new() };
        let running = self.running.as_ref().filter(|running| running.cancelled_at.is_none());
        let progress = running.map(|running| (&running.work, &running.progress));
        let finished = self.last.as_ref().map(|last| &last.finished);
        self.reports.current(node, assignment, finished, progress, standing)
    }

    /// Whether a task is still running `timeout` after its cancellation. Returns true once per task, so that it is logged once.
    pub(super) fn becomes_overdue(&mut self, now: Instant, timeout: Duration) -> bool {
        let is_late = |running: &&mut Running| {
            !running.is_overdue && running.cancelled_at.is_some_and(|since| now >= since + timeout)
        };
        self.running.as_mut().filter(is_late).map(|running| running.is_overdue = true).is_some()
    }

    /// Whether a cancelled task is still running after its timeout.
    pub(super) fn is_overdue(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.is_overdue)
    }

    /// Whether a task is running or waiting for a permit.
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the driver may drop this entry.
    pub(super) fn is_done_with(&self) -> bool {
        !self.is_assigned && self.in_force.is_none() && self.running.is_none()
    }
}
