//! The leader's task that drives splits. `src/coordinator/splits.rs` makes the decisions.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::Node;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::coordinator::splits::{plan_automatic_splits, plan_split_steps};
use crate::coordinator::{Coordinator, aside};
use crate::metadata::{Entry, Extension, Metadata};
use crate::proposer;

/// The pause between two rounds. Shards serve until their cut, so no request waits for it.
const PAUSE: Duration = Duration::from_millis(100);
/// How often all shards are checked against the settings, and the extra pause per shard. A million shards are checked every 11 s.
const POLICY_PAUSE: Duration = Duration::from_secs(1);
const POLICY_PAUSE_PER_SHARD_US: u64 = 10;

/// Runs until the node ends.
pub(super) async fn run(
    node: Node,
    coordinator: Coordinator,
    published: watch::Receiver<Arc<Metadata>>,
    ending: CancellationToken,
) {
    let (mut leadership, mut policy_due) = (node.leadership(), Instant::now());
    let driving = async {
        while leadership.wait_for(|state| state.mine.is_some()).await.is_ok() {
            tokio::time::sleep(PAUSE).await;
            let (state, now) = (published.borrow().clone(), coordinator.now());
            let policy = state.split_policy();
            let checks_policy = (policy.hot || policy.bytes.is_some()) && policy_due <= Instant::now();
            if !checks_policy && state.active_splits().next().is_none() {
                continue;
            }
            let Some((fence, view)) = coordinator.heard() else { continue };
            let mut commands = plan_split_steps(&state, &view, now);
            if checks_policy && commands.is_empty() {
                policy_due = Instant::now()
                    + POLICY_PAUSE
                    + Duration::from_micros(POLICY_PAUSE_PER_SHARD_US * state.shard_counts().total);
                commands = aside(move || plan_automatic_splits(&state, &view, now)).await.unwrap_or_default();
            }
            for command in commands {
                let entry = Entry::new("coordinator", None, Extension::Split(command));
                if let Err(error) = proposer::propose_entry(&node, Some(fence), &entry).await {
                    tracing::debug!(%error, "failed to commit a step of a split; will decide again");
                    break;
                }
            }
        }
    };
    ending.run_until_cancelled(driving).await;
}
