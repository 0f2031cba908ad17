//! Recovers the changes from before this node's start, so that a watch can resume across a restart.
//!
//! sled holds the state, but not its history. The first watch that needs older changes makes the node replay its snapshot and log
//! into a second, temporary state. Most starts never pay for that.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_raft::Node;
use ruvector_cluster_raft::{blocking, replay_skipped};
use tokio_util::sync::CancellationToken;

use crate::api::error::{ErrorCode, HttpError};
use crate::engine::admission::recovery::is_of_predecessor;
use crate::engine::metadata::Metadata;
use crate::state_machine::{ChangeLog, Compacted, Machine};

/// How long a watch waits for the replay, which then continues. It is below the clients' timeouts.
const WAIT: Duration = Duration::from_secs(3);

/// Runs the replay at most once.
#[derive(Default)]
pub(crate) struct EarlierHistory {
    /// Set when the replay starts, and cancelled when it ends.
    ended: OnceLock<CancellationToken>,
}

impl EarlierHistory {
    /// Tries to extend `changes` back to `from`, if they lack it because of this node's start.
    pub(crate) async fn recover(&self, node: &Node, changes: &Arc<ChangeLog>, from: Revision) {
        let Err(compacted) = changes.after(from, from, 0) else { return };
        if compacted.known_since.0 > node.loaded_state().index {
            return;
        }
        let ended = self.ended.get_or_init(|| {
            let ended = CancellationToken::new();
            let (replaying, guard) = (replay(node.clone(), changes.clone()), ended.clone().drop_guard());
            node.spawn(async move {
                replaying.await;
                drop(guard);
            });
            ended
        });
        tokio::time::timeout(WAIT, ended.cancelled()).await.ok();
    }
}

/// Refuses a revision of the cluster from whose backup this one was restored.
pub(crate) fn check_not_of_predecessor(state: &Metadata, from: Revision) -> Result<(), HttpError> {
    if !is_of_predecessor(state, from) {
        return Ok(());
    }
    Err(HttpError::new(
        ErrorCode::Compacted,
        format!("revision {from} is from before the restore: read the map again"),
    ))
}

/// Returns the error for a request whose changes are no longer retained.
pub(crate) fn compacted(from: Revision, compacted: Compacted) -> HttpError {
    HttpError::new(
        ErrorCode::Compacted,
        format!(
            "changes after revision {from} were compacted, and the history starts at revision {}: read the map again",
            compacted.known_since
        ),
    )
}

async fn replay(node: Node, changes: Arc<ChangeLog>) {
    let (machine, state, earlier) = Machine::new(None);
    match replay_skipped(&node, Box::new(machine)).await {
        Ok(()) => changes.prepend(&earlier, state.borrow().revision()),
        Err(error) => {
            tracing::warn!(%error, "cannot recover earlier changes; watchers must read the map again")
        }
    }
    // Freeing a large state would delay Raft's heartbeats.
    blocking(move || drop((state, earlier))).await.ok();
}
