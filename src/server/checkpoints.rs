//! The leader's task that commits new checkpoints. `src/coordinator/checkpoints.rs` derives those checkpoints from heartbeats.

use std::time::Duration;

use ruvector_cluster_raft::Node;
use tokio_util::sync::CancellationToken;

use crate::coordinator::Coordinator;
use crate::metadata::{Entry, Extension};
use crate::proposer;

/// The pause after each command, and the extra pause per shard in it. These limit checkpoints to 10 log entries and 1,000 shard
/// rows per second, however large the cluster is.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_PER_SHARD: Duration = Duration::from_millis(1);

/// Runs until the node ends.
pub(super) async fn run(node: Node, coordinator: Coordinator, ending: CancellationToken) {
    let mut leadership = node.leadership();
    let committing = async {
        while leadership.wait_for(|state| state.mine.is_some()).await.is_ok() {
            let batch = coordinator.next_checkpoints().await;
            let entry = Entry::new("coordinator", None, Extension::RaiseCheckpoints(batch.clone()));
            match proposer::propose_entry(&node, None, &entry).await {
                Ok(_) => coordinator.observe_checkpoints_applied(&batch),
                Err(error) => tracing::debug!(%error, "failed to commit checkpoints; will retry"),
            }
            let shards = u32::try_from(batch.shards.len()).unwrap_or(u32::MAX);
            tokio::time::sleep(PAUSE + PAUSE_PER_SHARD * shards).await;
        }
    };
    ending.run_until_cancelled(committing).await;
}
