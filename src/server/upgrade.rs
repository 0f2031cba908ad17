//! Completes a rolling upgrade by raising the cluster's command version.
//!
//! The *command version* determines which commands exist, and by which rules they are applied. The leader raises the version to
//! the latest one that its build knows, but only after all control nodes support the new version.
//!
//! The leader queries every member, including learners. Once all members support the new version, the leader commits one command
//! of that version. From then on the new rules apply to all commands (`metadata/apply.rs`). Until then a cluster with mixed
//! builds follows the older rules.
//!
//! While any member runs with `--upgrade manual`, the leader leaves that moment to the operator (`POST /v1/cluster/upgrade`).
//!
//! A control node with an older build stops at the first command whose version that build doesn't support. The node also refuses
//! to load a stored state that has been upgraded to such a version.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::engine::metadata::{COMMAND_VERSION, Metadata};
use crate::proposer::upgrade::{Blocker, Holds, entry, upgrade};

/// How often the other members are queried.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Attempts the upgrade whenever this node leads. Returns once the version is in force.
pub(super) async fn run(node: Node, mut state: watch::Receiver<Arc<Metadata>>, ending: CancellationToken) {
    let mut leadership = node.leadership();
    let mut logged = None;
    loop {
        let (founded, is_active, holds) = {
            let state = state.borrow_and_update();
            let holds = if state.has_version_of_bootstrap() { Holds::Ignored } else { Holds::Respected };
            (state.founded().is_some(), state.command_version() >= COMMAND_VERSION, holds)
        };
        if is_active {
            return;
        }
        let mine = leadership.borrow_and_update().mine;
        if let Some(mine) = mine.filter(|_| founded) {
            let waits_for = tokio::select! {
                () = ending.cancelled() => return,
                done = upgrade((&node, mine), &mut state, entry("coordinator"), holds) => done.err(),
            };
            if let Some(why) = waits_for.as_ref().filter(|_| waits_for != logged) {
                let until = match why {
                    Blocker::Held(_) => "",
                    Blocker::Unresponsive(_) | Blocker::Older(_) => " until all control nodes support it",
                };
                tracing::info!("command version {COMMAND_VERSION} stays disabled{until}: {why}");
            }
            logged = waits_for;
        }
        tokio::select! {
            () = ending.cancelled() => return,
            () = tokio::time::sleep(POLL_EVERY) => {}
            // Try again right after a bootstrap that had to use an older version.
            Ok(_) = state.wait_for(|state| state.founded().is_some()), if !founded => {}
        }
    }
}
