//! Decides how the replicated state catches up with the leader's security directory, or with its `--trust`.

use ruvector_cluster_protocol::wire::Lineage;
use ruvector_cluster_protocol::wire::security::Trust;

use crate::engine::metadata::{Command, FirstTokens, Metadata, RecoveryCommand, SecurityChange};

/// What a control node's security directory and certificate files say.
#[derive(Debug)]
pub(crate) struct SecurityDirectory {
    /// The directory's trust id and initial tokens. Without a directory, the domain and no tokens.
    pub(crate) first: FirstTokens,
    /// The domain of `--trust`.
    pub(crate) external: Option<Trust>,
    /// When its signing CA was created, in milliseconds since 1970.
    pub(crate) made_ms: u64,
    /// The generation of its signing CA, unless a rotation is in progress.
    pub(crate) only_ca: Option<u32>,
}

impl SecurityDirectory {
    /// Returns the command that brings the state up to date with the directory, if any.
    pub(super) fn due(&self, state: &Metadata) -> Option<Command> {
        if self.first.trust.is_domain() && !state.can_use_external_ca() {
            return None;
        }
        let committed = state.security();
        let committed_domain = self.external.as_ref().filter(|domain| committed.trust() == Some(*domain));
        if state.awaits_security() {
            let first = match committed_domain {
                Some(domain) => FirstTokens { trust: domain.clone(), tokens: Vec::new() },
                None => self.first.clone(),
            };
            return Some(Command::Recovery(RecoveryCommand::Secure(first)));
        }
        // The cluster has left the directory behind, or is doing so. Importing it again would drop all tokens.
        if committed_domain.is_some() || committed.previous_trust() == Some(&self.first.trust) {
            return None;
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::metadata::tests::collections::Cluster;

    const DOMAIN: &str = "vec.example.com";

    fn first(trust: &str) -> FirstTokens {
        FirstTokens { trust: trust.to_owned().try_into().unwrap(), tokens: Vec::new() }
    }

    fn leader(trust: &str, external: Option<&str>) -> SecurityDirectory {
        let external = external.map(|domain| first(domain).trust);
        SecurityDirectory { first: first(trust), external, made_ms: 0, only_ca: Some(2) }
    }

    #[test]
    fn open_cluster_begins_with_a_domain_only_from_version_13() {
        let cluster = Cluster::new();
        let leader = leader(DOMAIN, Some(DOMAIN));
        assert_eq!(leader.due(&cluster.at_version_12()), None);
        assert_eq!(
            leader.due(&cluster.state),
            Some(Command::Secure { change: SecurityChange::Begin(first(DOMAIN)) })
        );
        assert_eq!(leader.due(&Cluster::with_trust(DOMAIN).state), None);
    }

    #[test]
    fn directory_is_not_imported_again_during_or_after_a_move() {
        let mut cluster = Cluster::with_trust("t1");
        let with_both = leader("t1", Some(DOMAIN));
        assert_eq!(
            with_both.due(&cluster.state),
            Some(Command::Secure { change: SecurityChange::RetireBefore(2) })
        );
        cluster.secure(SecurityChange::Move(first(DOMAIN).trust));
        assert_eq!(with_both.due(&cluster.state), None);
        assert_eq!(leader("t1", None).due(&cluster.state), None);
        cluster.secure(SecurityChange::FinishMove);
        assert_eq!(with_both.due(&cluster.state), None);
    }

    #[test]
    fn restore_passes_the_domain_if_the_backup_has_it() {
        for trust in ["t1", DOMAIN] {
            let restored = Cluster::restored(&Cluster::with_trust(trust));
            let expected = Command::Recovery(RecoveryCommand::Secure(first(trust)));
            assert_eq!(leader("t1", Some(DOMAIN)).due(&restored.state), Some(expected));
        }
    }
}
