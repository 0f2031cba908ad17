//! Follows `GET /v1/watch`, and checks every change of placement against the rack rule.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_check::racks::RackWatch;
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_witness::control::{Update, follow_watch};
use tokio::task::JoinSet;

/// Follows the watch until it is dropped.
pub(crate) struct RackFollower {
    seen: Arc<Mutex<RackWatch>>,
    _tasks: JoinSet<()>,
}

impl RackFollower {
    pub(crate) fn start(control: ControlClient) -> Self {
        let seen = Arc::new(Mutex::new(RackWatch::default()));
        let mut tasks = JoinSet::new();
        let shared = Arc::clone(&seen);
        tasks.spawn(follow_watch(control, Revision(0), move |update| {
            let mut seen = shared.lock().unwrap_or_else(PoisonError::into_inner);
            match update {
                Update::Snapshot(map) => {
                    seen.begin_full(&map);
                    seen.add_collections(&map);
                }
                Update::Change(event, shards) => {
                    seen.take(&event);
                    shards.iter().for_each(|shard| seen.take_shard(event.revision, shard));
                }
                Update::Bookmark(revision) => seen.revision = seen.revision.max(revision),
            }
        }));
        Self { seen, _tasks: tasks }
    }

    fn lock(&self) -> MutexGuard<'_, RackWatch> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the last revision seen.
    pub(crate) fn revision(&self) -> Revision {
        self.lock().revision
    }

    /// Returns the number of revisions checked, and the violations at those revisions and in the final placement.
    pub(crate) fn result(&self) -> (usize, Vec<String>) {
        let mut seen = self.lock().clone();
        seen.check_final_placement();
        (seen.revisions, seen.violations.into_iter().map(|violation| violation.detail).collect())
    }
}
