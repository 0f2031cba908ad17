//! Lets the caller of an embedded `Cluster` follow the committed changes of shards, nodes and migrations.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::control::ControlError;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::WatchEvent;

use super::live::Live;
use super::{ClusterError, Result};

/// The long-poll timeout.
const WAIT_MS: u64 = 30_000;

/// The pause after an empty poll.
const PAUSE: Duration = Duration::from_millis(20);

/// Follows the cluster's changes. Made by [`Cluster::watch`](super::Cluster::watch).
#[must_use]
pub struct ClusterWatch {
    live: Arc<Live>,
    from: Revision,
    pending: VecDeque<WatchEvent>,
}

impl ClusterWatch {
    pub(super) fn new(live: Arc<Live>) -> Result<Self> {
        let from = {
            let state = live.state.borrow();
            state.founded().ok_or(ClusterError::NotFounded)?;
            state.revision()
        };
        Ok(Self { live, from, pending: VecDeque::new() })
    }

    /// Returns the revision up to which changes have been delivered.
    pub fn revision(&self) -> Revision {
        self.from
    }

    /// Waits for the next revision's changes. Cancel safe.
    ///
    /// # Errors
    /// [`ClusterError::Compacted`] if the next change is no longer retained. Other errors are transient, so call it again.
    pub async fn next(&mut self) -> Result<WatchEvent> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                self.from = event.revision;
                return Ok(event);
            }
            if let Some(failure) = self.live.failure() {
                return Err(failure);
            }
            // Try the local control node first.
            let request = self.live.control.changes(self.from, WAIT_MS, 0);
            let response = tokio::select! {
                response = request => response,
                failure = self.live.failed() => return Err(failure),
            };
            let response = response.map_err(|error| match &error {
                ControlError::Refused(problem) if problem.status == 410 => {
                    ClusterError::Compacted(Box::new(error))
                }
                _ => error.into(),
            })?;
            if response.events.is_empty() {
                self.from = self.from.max(response.revision);
                // A stopping control node returns an empty response immediately, so avoid spinning.
                tokio::time::sleep(PAUSE).await;
            }
            self.pending = response.events.into();
        }
    }
}
