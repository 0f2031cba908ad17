//! Records Raft elections and membership changes in the replicated state, so that they appear in the cluster's event log
//! (`metadata/members.rs`). This task runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::metadata::members::RECORDS_MEMBERS;
use crate::metadata::{Entry, Metadata};
use crate::proposer;

/// How often Raft's membership is compared with the record.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Runs until the node ends.
pub(super) async fn run(node: Node, state: watch::Receiver<Arc<Metadata>>, ending: CancellationToken) {
    ending.run_until_cancelled(record(node, state)).await;
}

async fn record(node: Node, mut state: watch::Receiver<Arc<Metadata>>) {
    if state.wait_for(|state| state.command_version() >= RECORDS_MEMBERS).await.is_err() {
        return;
    }
    let mut leadership = node.leadership();
    while leadership.wait_for(|now| now.mine.is_some()).await.is_ok() {
        let due = || proposer::members_to_record(&node, &state.borrow().clone(), Vec::new());
        if due().is_some() {
            let _members = node.hold_members().await;
            if let Some((fence, command)) = due()
                && let Err(error) =
                    proposer::propose_entry(&node, Some(fence), &Entry::new("coordinator", None, command))
                        .await
            {
                tracing::debug!(%error, "failed to record the membership; retrying");
            }
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
