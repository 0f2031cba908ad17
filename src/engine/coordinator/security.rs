//! Decides how the replicated state catches up with the leader's security directory.

use ruvector_cluster_protocol::wire::Lineage;

use crate::engine::metadata::{Command, FirstTokens, Metadata, RecoveryCommand, SecurityChange};

/// What a control node's security directory says.
#[derive(Debug)]
pub(crate) struct SecurityDirectory {
    /// Its trust id and initial tokens.
    pub(crate) first: FirstTokens,
    /// When its signing CA was created, in milliseconds since 1970.
    pub(crate) made_ms: u64,
    /// The generation of its signing CA, unless a rotation is in progress.
    pub(crate) only_ca: Option<u32>,
}

impl SecurityDirectory {
    /// Returns the command that brings the state up to date with the directory, if any.
    pub(super) fn due(&self, state: &Metadata) -> Option<Command> {
        if state.awaits_security() {
            return Some(Command::Recovery(RecoveryCommand::Secure(self.first.clone())));
        }
        let committed = state.security();
        let change = if committed.trust() == Some(&self.first.trust) {
            SecurityChange::RetireBefore(self.only_ca.filter(|ca| *ca > committed.oldest_ca())?)
        } else if !committed.is_enforced() {
            SecurityChange::Begin(self.first_tokens(state))
        } else {
            // A node with a foreign directory must not take over a cluster that enforces security.
            return None;
        };
        Some(Command::Secure { change })
    }

    /// Omits the admin token if the directory predates a restore, since it may have been revoked.
    fn first_tokens(&self, state: &Metadata) -> FirstTokens {
        let restored_ms = state.founded().map_or(0, |founded| Lineage::of(&founded.cluster_id).start / 1_000);
        if self.made_ms < restored_ms { self.first.clone().without_commanding() } else { self.first.clone() }
    }
}
