//! Completes a rolling upgrade by raising the cluster's command version.
//!
//! The *command version* determines which commands exist, and by which rules they are applied. The leader raises the version to
//! the latest one that its build knows, but only after all control nodes support the new version.
//!
//! The leader queries every member, including learners. Once all members support the new version, the leader commits one command
//! of that version. From then on the new rules apply to all commands (`metadata/apply.rs`). Until then a cluster with mixed
//! builds follows the older rules.
//!
//! A control node with an older build stops at the first command whose version that build doesn't support. The node also refuses
//! to load a stored state that has been upgraded to such a version.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::{Leadership, Node, ProposeError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::engine::metadata::{COMMAND_VERSION, Command, Metadata, Outcome};
use crate::proposer;

/// How often the other members are queried.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Attempts the upgrade whenever this node leads. Returns once the version is in force.
pub(super) async fn run(node: Node, mut state: watch::Receiver<Arc<Metadata>>, ending: CancellationToken) {
    let mut leadership = node.leadership();
    let mut logged = None;
    loop {
        let (founded, is_active) = {
            let state = state.borrow_and_update();
            (state.founded().is_some(), state.command_version() >= COMMAND_VERSION)
        };
        if is_active {
            return;
        }
        let mine = leadership.borrow_and_update().mine;
        if let Some(mine) = mine.filter(|_| founded) {
            let waits_for = tokio::select! {
                () = ending.cancelled() => return,
                done = upgrade(&node, mine, &mut state, Command::Coordinate { changes: Vec::new() }) => done.err(),
            };
            if let Some(why) = waits_for.as_ref().filter(|_| waits_for != logged) {
                tracing::info!(
                    "command version {COMMAND_VERSION} stays disabled until all control nodes support it: {why}"
                );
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

/// Why the version can't be put in force yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Blocker {
    #[error(
        "control node {0} does not respond; if it is permanently lost, run `ruvector-cluster members remove {0}`"
    )]
    Unresponsive(String),
    #[error("some control nodes support command versions only up to {0}; upgrade them")]
    Older(u32),
}

/// Proposes `first` as the version's first command, if all control nodes support the version. Returns the result of the proposal.
pub(super) async fn upgrade(
    node: &Node,
    leadership: Leadership,
    state: &mut watch::Receiver<Arc<Metadata>>,
    first: Command,
) -> Result<Result<Outcome, ProposeError>, Blocker> {
    // Keep a node of an older build from joining between the query and the command.
    let _members = node.hold_members().await;
    let known = node.command_version().await.map_err(|silent| Blocker::Unresponsive(silent.name))?;
    if known < COMMAND_VERSION {
        return Err(Blocker::Older(known));
    }
    let proposed = proposer::propose_in_newest_version(node, leadership, first).await;
    if matches!(proposed, Err(ProposeError::Unknown)) {
        // It may still be committed, as long as this node leads.
        let mut leads = node.leadership();
        tokio::select! {
            _ = state.wait_for(|state| state.command_version() >= COMMAND_VERSION) => {}
            _ = leads.wait_for(|now| now.mine != Some(leadership)) => {}
        }
    }
    Ok(proposed)
}
