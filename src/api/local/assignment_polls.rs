//! Wakes the long poll of each data node whose assignments have changed, and no other.
//!
//! A change of one node alters the assignments of hundreds of others. If many nodes change at once, each of those would get
//! hundreds of responses. So the responses are paced, and each then has all changes since the last.

use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::pace::RateLimit;
use crate::engine::metadata::Metadata;

/// The time that is set aside for a response. With the next request, it takes about 100 us, so the responses get a fifth of a core.
const COST_PER_RESPONSE: Duration = Duration::from_micros(500);
/// A failover causes up to three responses for each of the failed node's peers. This lets 2,000 responses through at once.
const ALLOWANCE: Duration = Duration::from_secs(1);
/// The longest delay of a response. A node that its heartbeat shows to be behind doesn't wait, but requests without `wait_ms`.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// The pause after a search, for each poll that waits. Checking one takes about 0.1 us.
const PAUSE_PER_POLL: Duration = Duration::from_micros(1);

struct Poll {
    node: NodeId,
    since: Revision,
    wake: oneshot::Sender<()>,
}

type Polls = Arc<Mutex<Vec<Poll>>>;

pub(crate) struct AssignmentPolls {
    published: watch::Receiver<Arc<Metadata>>,
    waiting: Polls,
    /// The first poll starts the task that wakes them.
    task: Once,
    pace: RateLimit,
}

impl AssignmentPolls {
    pub(crate) fn new(published: watch::Receiver<Arc<Metadata>>) -> Self {
        Self {
            published,
            waiting: Polls::default(),
            task: Once::new(),
            pace: RateLimit::new(ALLOWANCE, MAX_DELAY),
        }
    }

    /// Waits until the node's assignments have changed after `since`, and it is the turn of their response.
    pub(crate) async fn wait(&self, node: &NodeId, since: Revision, shutdown: &CancellationToken) {
        self.task.call_once(|| {
            let waking = wake(self.published.clone(), self.waiting.clone());
            tokio::spawn(shutdown.clone().run_until_cancelled_owned(waking));
        });
        if let Some(woken) = self.enter(node, since) {
            woken.await.ok();
        }
        self.pace.wait(COST_PER_RESPONSE).await;
    }

    /// Adds a poll, unless it has an update already.
    fn enter(&self, node: &NodeId, since: Revision) -> Option<oneshot::Receiver<()>> {
        let mut waiting = lock(&self.waiting);
        // Checked under the lock, so that a search either finds the poll, or began with an older state.
        if has_update(&self.published.borrow(), node, since) {
            return None;
        }
        // Polls that have ended are removed before the list grows.
        if waiting.len() == waiting.capacity() {
            waiting.retain(|poll| !poll.wake.is_closed());
            let open = waiting.len();
            waiting.reserve(open);
        }
        let (wake, woken) = oneshot::channel();
        waiting.push(Poll { node: node.clone(), since, wake });
        Some(woken)
    }
}

/// Returns whether a node at revision `since` gets a response immediately. A state older than `since` has no update.
pub(crate) fn has_update(state: &Metadata, node: &NodeId, since: Revision) -> bool {
    match state.node(node) {
        _ if since == Revision(0) => true,
        Some(row) => row.assignments_revision > since,
        None => state.revision() >= since,
    }
}

async fn wake(mut published: watch::Receiver<Arc<Metadata>>, waiting: Polls) {
    let mut seen = Revision(0);
    loop {
        let changed = published.wait_for(|state| state.assignments_revision() > seen).await;
        let Ok(state) = changed.map(|state| state.clone()) else { return };
        seen = state.assignments_revision();
        let pause = {
            let mut waiting = lock(&waiting);
            for poll in waiting.extract_if(.., |poll| has_update(&state, &poll.node, poll.since)) {
                // The poll may have ended.
                poll.wake.send(()).ok();
            }
            PAUSE_PER_POLL * u32::try_from(waiting.len()).unwrap_or(u32::MAX)
        };
        drop(state);
        // A timer takes at least a millisecond, which a small cluster should not wait for.
        if pause >= Duration::from_micros(100) {
            tokio::time::sleep(pause).await;
        }
    }
}

fn lock(polls: &Polls) -> MutexGuard<'_, Vec<Poll>> {
    polls.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
