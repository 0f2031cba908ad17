//! The part of the replicated state that concerns access control. It holds the hashes of tokens and of data nodes' TLS keys, and
//! says whether access control is enforced, and which CA issues the certificates. It holds no secrets.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::security::{CaPhase, Digest, NodeKind, Role, TokenRecord, Trust};
use serde::{Deserialize, Serialize};

use super::cow::CowMap;

/// Maximum number of former trust ids retained.
pub(super) const MAX_FORMER: usize = 64;
/// Bounded because each node holds all names, at up to 75 bytes each.
pub(super) const MAX_REMOVED_NAMES: usize = 10_000;
/// Bounded because each request with a certificate is compared with all denied keys.
pub(super) const MAX_DENIED_KEYS: usize = 1_000;

/// A change of security.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum SecurityChange {
    /// Imports a security directory, once. Drops the tokens and keys of another trust id, or is rejected if those are enforced.
    Begin(FirstTokens),
    /// Adds a token.
    CreateToken(TokenRow),
    /// Removes the token with this name.
    RevokeToken(String),
    /// Records the hash of a data node's key. Rejected while another one is recorded.
    RecordKey(NodeId, Digest),
    /// Clears a data node's recorded key.
    ClearKey(NodeId),
    /// Sets whether roles are enforced.
    Enforce(bool),
    /// Records that a rotation has dropped the CAs before this generation.
    RetireBefore(u32),
    /// Begins the move from the built-in CA to an external one, with this domain.
    Move(Trust),
    /// Ends that move, and revokes the join tokens.
    FinishMove,
    /// Refuses the external CA's certificates for one key.
    Deny(DeniedRow),
    /// Accepts the external CA's certificates for a removed node again.
    Readmit(NodeKind, NodeId),
    /// Makes the leader of a cluster with an external CA generate another gossip key.
    ReplaceGossipKey,
}

/// A denied certificate, as stored in the log and the rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeniedRow {
    /// The hash of its public key.
    pub key: Digest,
    /// Its name, for display.
    pub subject: String,
    /// Its expiry in wall-clock milliseconds since 1970. A later denial then drops this one.
    pub until_ms: u64,
}

/// The data that the state imports from a security directory. With an external CA, it is the domain and no tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirstTokens {
    /// Its trust id.
    pub trust: Trust,
    /// Its tokens.
    pub tokens: Vec<TokenRow>,
}

impl FirstTokens {
    /// Removes the admin, manager and operator tokens, which a restore revokes.
    pub(crate) fn without_commanding(mut self) -> Self {
        self.tokens.retain(|token| !token.is_commanding());
        self
    }
}

/// A token, as stored in the log and the rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenRow {
    /// Its name.
    pub name: String,
    /// What its holder may do.
    pub role: Role,
    /// The hash of the secret.
    pub sha256: Digest,
    /// Its expiry in wall-clock milliseconds since 1970. `apply` reads it only to make room for a new token.
    pub expires_ms: Option<u64>,
}

impl TokenRow {
    fn is_commanding(&self) -> bool {
        matches!(self.role, Role::Admin | Role::Manager | Role::Operator)
    }
}

impl From<TokenRecord> for TokenRow {
    fn from(TokenRecord { name, role, sha256, expires_ms }: TokenRecord) -> Self {
        Self { name, role, sha256, expires_ms }
    }
}

impl From<TokenRow> for TokenRecord {
    fn from(TokenRow { name, role, sha256, expires_ms }: TokenRow) -> Self {
        Self { name, role, sha256, expires_ms }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SecurityRow {
    pub(super) trust: Trust,
    /// Earlier trust ids. Their initial tokens may have been revoked, and are not imported again.
    pub(super) former: Vec<Trust>,
    pub(super) oldest_ca: u32,
    pub(super) enforced: bool,
    pub(super) revision: Revision,
    /// During a move to an external CA: the trust id of the built-in one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) previous: Option<Trust>,
    /// Set only with a domain.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub(super) gossip_revision: Revision,
}

fn is_unset(revision: &Revision) -> bool {
    revision.0 == 0
}

/// The replicated part of security. Empty in an open cluster.
#[derive(Clone, Debug, Default)]
pub struct SecurityState {
    pub(super) row: Option<Arc<SecurityRow>>,
    pub(super) tokens: CowMap<String, Arc<TokenRow>>,
    pub(super) keys: CowMap<NodeId, Digest>,
}

impl SecurityState {
    /// Returns the trust id of the imported security directory, or the domain of the external CA.
    pub fn trust(&self) -> Option<&Trust> {
        self.row.as_ref().map(|row| &row.trust)
    }

    /// Returns which CA the cluster uses.
    pub fn phase(&self) -> CaPhase {
        match self.previous_trust() {
            Some(_) => CaPhase::Moving,
            None if self.has_domain() => CaPhase::External,
            None => CaPhase::BuiltIn,
        }
    }

    /// Returns the trust id of the built-in CA during a move to an external one.
    pub fn previous_trust(&self) -> Option<&Trust> {
        self.row.as_ref()?.previous.as_ref()
    }

    /// Returns the revision of the last change that requires a new gossip key, or 0 if there was none.
    pub fn gossip_revision(&self) -> Revision {
        self.row.as_ref().map_or(Revision(0), |row| row.gossip_revision)
    }

    /// Whether a data node can authenticate with a certificate. One of an external CA needs no recorded key.
    pub fn is_secured(&self, node: &NodeId) -> bool {
        self.has_domain() || self.keys.contains(node)
    }

    /// Whether the cluster uses an external CA, or is moving to one.
    pub(crate) fn has_domain(&self) -> bool {
        self.trust().is_some_and(Trust::is_domain)
    }

    /// Whether roles are enforced.
    pub fn is_enforced(&self) -> bool {
        self.row.as_ref().is_some_and(|row| row.enforced)
    }

    /// The generation of the oldest CA that no rotation has dropped.
    pub fn oldest_ca(&self) -> u32 {
        self.row.as_ref().map_or(1, |row| row.oldest_ca)
    }

    /// Returns the revision of the last security change.
    pub fn revision(&self) -> Revision {
        self.row.as_ref().map_or(Revision(0), |row| row.revision)
    }

    /// All tokens, ascending by name.
    pub fn tokens(&self) -> impl Iterator<Item = &TokenRow> {
        self.tokens.iter().map(|(_, row)| &**row)
    }

    /// All recorded keys, ascending by node.
    pub fn keys(&self) -> impl Iterator<Item = (&NodeId, &Digest)> {
        self.keys.iter()
    }

    /// The recorded key of a node.
    pub fn key_of(&self, node: &NodeId) -> Option<&Digest> {
        self.keys.get(node)
    }

    /// Returns the security state of a restored cluster. Admin, manager and operator tokens are removed, because any token may
    /// have been revoked after the backup.
    pub(super) fn restored(&self, revision: Revision) -> Self {
        let mut restored = self.clone();
        restored.row.iter_mut().for_each(|row| Arc::make_mut(row).revision = revision);
        for token in self.tokens().filter(|token| token.is_commanding()) {
            restored.tokens.remove(&token.name);
        }
        restored
    }
}
