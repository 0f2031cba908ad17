//! Waits briefly for a leader, so that a request survives an election.

use std::time::Duration;

use ruvector_cluster_raft::{LeadershipState, MemberInfo};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::error::HttpError;

/// How long a request waits for a leader. This is longer than an election takes.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// The retry interval while no leadership change is signalled.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The leader, as far as this node knows.
pub(crate) enum Leader {
    ThisNode,
    Other(MemberInfo),
    /// There is none, or this node was elected and has not applied its term's first entry yet.
    Unknown,
}

/// Paces one request's attempts to reach the leader.
pub(crate) struct LeaderWait<'a> {
    app: &'a App,
    leadership: watch::Receiver<LeadershipState>,
    deadline: Instant,
}

impl<'a> LeaderWait<'a> {
    /// Returns the deadline of a request that makes its first attempt now.
    pub(crate) fn deadline() -> Instant {
        Instant::now() + LEADER_WAIT
    }

    pub(crate) fn until(app: &'a App, deadline: Instant) -> Self {
        let mut leadership = app.node.leadership();
        // Leadership may have changed during an attempt that preceded this subscription.
        leadership.mark_changed();
        Self { app, leadership, deadline }
    }

    pub(crate) fn leader(&mut self) -> Leader {
        let state = self.leadership.borrow_and_update();
        match &state.leader {
            _ if state.mine.is_some() => Leader::ThisNode,
            Some(leader) if leader.raft_id != self.app.node.raft_id() => Leader::Other(leader.clone()),
            Some(_) | None => Leader::Unknown,
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Waits until the next attempt is due.
    ///
    /// # Errors
    /// 503 after the deadline. `stopping` if this node is shutting down and knows no other leader.
    pub(crate) async fn pause(&mut self, stopping: fn() -> HttpError) -> Result<(), HttpError> {
        if self.has_expired() {
            return Err(HttpError::no_leader());
        }
        let changed = tokio::time::timeout(RETRY_PAUSE, self.leadership.changed()).await;
        // A node that has transferred leadership can still forward to the new leader while it stops.
        let own_id = self.app.node.raft_id();
        let has_leader =
            self.leadership.borrow().leader.as_ref().is_some_and(|leader| leader.raft_id != own_id);
        if (self.app.shutdown.is_cancelled() && !has_leader) || matches!(changed, Ok(Err(_))) {
            return Err(stopping());
        }
        Ok(())
    }
}
