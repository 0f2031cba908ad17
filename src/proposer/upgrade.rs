//! Puts this build's command version in force, once all control nodes support it.

use std::sync::Arc;

use ruvector_cluster_raft::unstable::command_versions;
use ruvector_cluster_raft::{Leadership, Node, ProposeError};
use tokio::sync::watch;

use crate::engine::metadata::{COMMAND_VERSION, Command, LogEntry, Metadata, Outcome};

/// Why the version can't be put in force yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Blocker {
    #[error(
        "control node {0} does not respond; if it is permanently lost, run `ruvector-cluster members remove {0}`"
    )]
    Unresponsive(String),
    #[error(
        "some control nodes support command versions only up to {0}; upgrade them (`ruvector-cluster members list` shows the versions)"
    )]
    Older(u32),
    #[error(
        "these control nodes run with --upgrade manual: {0}; to finish the upgrade, run `ruvector-cluster cluster upgrade`"
    )]
    Held(String),
}

/// Whether `--upgrade manual` applies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holds {
    Respected,
    Ignored,
}

/// Proposes `first` as the version's first command, if all control nodes support the version. Returns the result of the proposal.
pub(crate) async fn upgrade(
    (node, leadership): (&Node, Leadership),
    state: &mut watch::Receiver<Arc<Metadata>>,
    first: LogEntry,
    holds: Holds,
) -> Result<Result<Outcome, ProposeError>, Blocker> {
    // Keep a node of an older build from joining between the query and the command.
    let _members = node.hold_members().await;
    let (known, holders) =
        command_versions(node).await.map_err(|silent| Blocker::Unresponsive(silent.name))?;
    if known < COMMAND_VERSION {
        return Err(Blocker::Older(known));
    }
    if holds == Holds::Respected && !holders.is_empty() {
        return Err(Blocker::Held(holders.join(", ")));
    }
    let proposed = super::propose_unchecked(node, leadership, &first).await;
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

/// Returns an entry that changes nothing but the version.
pub(crate) fn entry(actor: impl Into<String>) -> LogEntry {
    LogEntry::upgrading(actor, Command::Coordinate { changes: Vec::new() })
}
