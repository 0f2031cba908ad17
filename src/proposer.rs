//! From a command to its outcome.
//!
//! The one way into the log, and so the one gate: a command with something of a newer version is refused until the rules of that
//! version hold, since control nodes that don't know it would stop. Only [`propose_upgrade`] and the founding of a secure
//! cluster raise the version.

use bytes::Bytes;
use ruvector_cluster_client::ids::Revision;
use ruvector_cluster_raft::{Committed, Leadership, Node, ProposeError};

use crate::metadata::{COMMAND_VERSION, Command, Envelope, Outcome, Rejection, RejectionCode};
use crate::state_machine::encode;

/// Proposes a command and waits for its outcome. Only the leader can.
///
/// # Errors
/// Why there is no outcome.
pub async fn propose(node: &Node, envelope: &Envelope) -> Result<Outcome, ProposeError> {
    if let Some(refused) = too_new(envelope, node.version_in_force()) {
        return Ok(refused);
    }
    outcome(node.propose(encoded(envelope)?).await?)
}

/// As [`propose`], refused unless this node still leads in that very term.
///
/// # Errors
/// As there.
pub async fn propose_fenced(
    node: &Node,
    leadership: Leadership,
    envelope: &Envelope,
) -> Result<Outcome, ProposeError> {
    if let Some(refused) = too_new(envelope, node.version_in_force()) {
        return Ok(refused);
    }
    outcome(node.propose_fenced(leadership, encoded(envelope)?).await?)
}

/// Proposes the first command of this build's version, which changes nothing else: from it on its rules hold. For the caller to be
/// sure of: all control nodes know them.
///
/// # Errors
/// As [`propose`].
pub async fn propose_upgrade(node: &Node, leadership: Leadership) -> Result<Outcome, ProposeError> {
    let command = Command::Coordinate { changes: Vec::new() };
    let envelope = Envelope { version: COMMAND_VERSION, ..Envelope::new("coordinator", None, command) };
    outcome(node.propose_fenced(leadership, encoded(&envelope)?).await?)
}

/// The refusal of a command that has more, or says more, than the version in force.
fn too_new(envelope: &Envelope, in_force: u32) -> Option<Outcome> {
    let needed = envelope.version.max(envelope.command.since());
    let detail = || {
        format!(
            "this needs command version {needed}, and version {in_force} is in force until all control nodes run a build that knows \
             the newer one: upgrade them, and ask again"
        )
    };
    // Its founders have met over TLS alone, which no build does that lacks the command.
    let is_known = matches!(envelope.command, Command::FoundSecure { .. });
    (needed > in_force && !is_known).then(|| Outcome {
        revision: Revision(0),
        result: Err(Rejection { code: RejectionCode::Conflict, detail: detail() }),
    })
}

fn encoded(envelope: &Envelope) -> Result<Bytes, ProposeError> {
    encode(envelope).map_err(|_| ProposeError::Unknown)
}

/// As the machine handed it over.
fn outcome(committed: Committed) -> Result<Outcome, ProposeError> {
    let outcome = committed.outcome.and_then(|outcome| outcome.downcast().ok());
    outcome.map(|outcome| *outcome).ok_or(ProposeError::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_newer_version_has_waits_until_its_rules_hold() {
        let old = Envelope::new("client", None, Command::SetPaused { paused: true });
        assert_eq!(too_new(&old, 1), None);
        let newer = Envelope { version: COMMAND_VERSION, ..old };
        assert_eq!(too_new(&newer, COMMAND_VERSION), None);
        let refused = too_new(&newer, COMMAND_VERSION - 1).unwrap().result.unwrap_err();
        assert!(refused.detail.contains("upgrade them"), "{refused}");
    }
}
