//! Proposes commands to Raft and returns their outcomes.
//!
//! All commands enter the Raft log through this module, so the module also checks each command's *version*. A control node stops
//! if it has to apply a command whose version its build doesn't support. To prevent that, the cluster records one version that
//! all control nodes support: the version *in force*. This module rejects any command whose version is above the version in
//! force. Only `upgrade` raises the version in force.

pub(crate) mod upgrade;

use bytes::Bytes;
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_raft::{Committed, Leadership, MemberRole, Node, ProposeError};

use crate::engine::metadata::members::{MemberChange, RecordMembers, SeenMember, SeenMembers};
use crate::engine::metadata::{Command, LogEntry, Metadata, Outcome, Rejection, RejectionCode};
use crate::state_machine::encode;

/// Proposes an entry and waits for its outcome. Works only on the leader. With a `fence`, proposes only if this
/// node still leads in that term.
///
/// # Errors
/// The reason why there is no outcome.
pub(crate) async fn propose_log_entry(
    node: &Node,
    fence: Option<Leadership>,
    entry: &LogEntry,
) -> Result<Outcome, ProposeError> {
    if let Some(refused) = too_new(entry, node.version_in_force()) {
        return Ok(refused);
    }
    let bytes = encoded(entry)?;
    outcome(match fence {
        Some(leadership) => node.propose_fenced(leadership, bytes).await?,
        None => node.propose(bytes).await?,
    })
}

/// Proposes an entry whose version may be above the one in force.
async fn propose_unchecked(
    node: &Node,
    leadership: Leadership,
    entry: &LogEntry,
) -> Result<Outcome, ProposeError> {
    outcome(node.propose_fenced(leadership, encoded(entry)?).await?)
}

/// Returns the command that records the control nodes and `requested`, with its fence. Returns `None` if there is nothing new to
/// record, or this node does not lead.
///
/// Hold [`Node::hold_members`] from this call until the command is proposed, so that an older view never follows a newer one.
pub(crate) fn members_to_record(
    node: &Node,
    state: &Metadata,
    requested: Vec<MemberChange>,
) -> Option<(Leadership, Command)> {
    let (leadership, seen) = seen_members(node)?;
    Some((leadership, Command::RecordMembers(RecordMembers::due(state, seen, requested)?)))
}

/// Returns the control nodes as Raft lists them, or `None` if this node does not lead.
pub(crate) fn seen_members(node: &Node) -> Option<(Leadership, SeenMembers)> {
    let leadership = node.leadership().borrow().mine?;
    let members = node.members().into_iter().filter_map(|member| {
        Some(SeenMember {
            raft_id: member.info.raft_id,
            name: NodeId::new(&member.info.name).ok()?,
            is_voter: member.role == MemberRole::Voter,
            client_url: member.info.client_url,
        })
    });
    let seen = SeenMembers {
        term: leadership.term,
        leader: NodeId::new(node.name()).ok()?,
        members: members.collect(),
    };
    Some((leadership, seen))
}

/// Returns a rejection if the entry uses or declares a version above the one in force.
fn too_new(entry: &LogEntry, in_force: u32) -> Option<Outcome> {
    let needed = entry.version.max(entry.command.since());
    let detail = || {
        format!(
            "this request needs command version {needed}, and version {in_force} is in force until all control nodes run a \
             build that knows the newer one: upgrade them first"
        )
    };
    (needed > in_force).then(|| Outcome {
        revision: Revision(0),
        result: Err(Rejection { code: RejectionCode::Conflict, detail: detail() }),
    })
}

fn encoded(entry: &LogEntry) -> Result<Bytes, ProposeError> {
    encode(entry).map_err(|_| ProposeError::Unknown)
}

/// Extracts the outcome that the state machine returned.
fn outcome(committed: Committed) -> Result<Outcome, ProposeError> {
    let outcome = committed.outcome.and_then(|outcome| outcome.downcast().ok());
    outcome.map(|outcome| *outcome).ok_or(ProposeError::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::metadata::{COMMAND_VERSION, Command};

    #[test]
    fn newer_command_is_rejected_until_its_version_is_in_force() {
        let old = LogEntry::new("client", None, Command::SetPaused { paused: true });
        assert_eq!(too_new(&old, 1), None);
        let mut newer = old;
        newer.version = COMMAND_VERSION;
        assert_eq!(too_new(&newer, COMMAND_VERSION), None);
        let refused = too_new(&newer, COMMAND_VERSION - 1).unwrap().result.unwrap_err();
        assert!(refused.detail.contains("upgrade them"), "{refused}");
    }
}
