//! API types for tokens, certificates, and the cluster's security status (docs/operating/security.md).

pub use ruvector_cluster_security::{
    CaPhase, Digest, GossipKey, NodeKind, Refused, Role, Roster, ScopedToken, Stage, TokenRecord, Trust,
};
use ruvector_cluster_security::{Credentials, ExternalInfo, Validity};
use serde::{Deserialize, Serialize};

use super::Time;
use crate::ids::NodeId;

/// A header of heartbeat responses. When its value changes, the data node fetches the roster.
pub const SECURITY_VERSION: http::HeaderName = http::HeaderName::from_static("x-security-version");

/// The value of `WWW-Authenticate` in every 401 response. RFC 6750, section 3, requires a parameter.
pub const CHALLENGE: &str = r#"Bearer realm="ruvector-cluster""#;

/// Clock skew above this is reported. It is half of the one day of skew that certificates tolerate.
pub const MAX_SKEW_MS: u64 = 12 * 3_600_000;

/// Maximum number of denied callers in a node's report.
const MAX_REFUSED: usize = 32;

/// The request body of `POST /v1/tokens`. The client generates the token and sends only its hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateTokenRequest {
    /// The token's name: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    #[cfg_attr(
        feature = "schema",
        schemars(length(max = 64), regex(pattern = r"^\.*[A-Za-z0-9_-][A-Za-z0-9._-]*$"))
    )]
    pub name: String,
    /// The role that the token grants. `manager` gets 409 while the cluster's `command_version` is below 13.
    pub role: Role,
    /// The SHA-256 of the token's text. It is written in hexadecimal.
    pub sha256: Digest,
    /// The token's lifetime, measured by the leader's wall clock. If absent, the token is valid until it is revoked.
    #[serde(default)]
    pub expires_in_ms: Option<u64>,
    /// Limits a reader or a writer to the data of 1 to 16 collections or aliases. `team-*` stands for all names that begin so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collections: Option<Vec<String>>,
}

/// A token in `GET /v1/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TokenInfo {
    /// The token's name.
    pub name: String,
    /// The role that the token grants. It is `operator` for a manager, since clients of 0.1.17 reject an unknown role.
    pub role: Role,
    /// Present and true if the token has the role `manager`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manager: bool,
    /// When the token expires.
    pub expires_at: Option<Time>,
    /// The names whose data it may use. Absent if it applies to all collections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collections: Option<Vec<String>>,
}

impl TokenInfo {
    /// Returns the role that the token was created with.
    pub fn granted_role(&self) -> Role {
        if self.is_manager { Role::Manager } else { self.role }
    }
}

/// The request body of `POST /v1/security/enforce`. Turning enforcement on gets 409 while `GET /v1/security` has `findings`,
/// unless `anyway` is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct EnforceRequest {
    /// Turns enforcement off.
    pub off: bool,
    /// Turns enforcement on even if that would lock out a caller.
    pub anyway: bool,
}

/// The request body of `POST /v1/security/move`, which moves a cluster from the built-in CA to an external one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct MoveRequest {
    /// Ends the move, so that nodes no longer accept or present certificates of the built-in CA.
    pub finish: bool,
    /// Proceeds even if that would lock out a silent node or a client.
    pub anyway: bool,
}

/// The request body of `POST /v1/security/deny`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DenyRequest {
    /// The certificate whose key is to be refused.
    pub certificate_pem: String,
    /// Denies the key even if a control node uses it.
    #[serde(default)]
    pub anyway: bool,
}

/// The request body of `POST /v1/security/readmit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ReadmitRequest {
    /// The kind of the removed node.
    pub kind: NodeKind,
    /// The id of the removed node.
    pub id: NodeId,
}

/// The request body of `POST /v1/security/sync`, which only control nodes send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SyncRequest {
    /// The revision of the sender's roster.
    pub roster_revision: u64,
}

/// The request body of `POST /v1/nodes/{id}/certificate`. It gets 409 while the node has a different recorded key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CertificateRequest {
    /// The node's public key.
    pub public_key_pem: String,
}

/// The expiry of a certificate that a node uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CertificateEnd {
    /// Which certificate: `node`, `ca`, `own` for `--tls-cert`, `external` for `--cert-file`, or `issuer` for the CA on that
    /// certificate's path that expires first.
    pub kind: String,
    /// When the certificate expires.
    pub expires_at: Time,
    /// When health begins to warn of the expiry. Absent means 14 days before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warn_at: Option<Time>,
}

impl CertificateEnd {
    /// Describes a certificate whose warning period is fixed.
    fn new(kind: &str, validity: Validity) -> Option<Self> {
        Some(Self { kind: kind.to_owned(), expires_at: time_of(validity.until_ms)?, warn_at: None })
    }

    /// Describes a certificate whose warning period is in proportion to its lifetime.
    fn of_external(kind: &str, validity: Validity) -> Option<Self> {
        Some(Self { warn_at: time_of(validity.warn_ms()), ..Self::new(kind, validity)? })
    }
}

fn time_of(ms: u64) -> Option<Time> {
    Time::from_timestamp_millis(ms.try_into().ok()?)
}

/// A node's certificate of an external CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExternalReport {
    /// The domain of `--trust`.
    pub trust: Trust,
    /// The hash of the node's public key.
    pub key_sha256: Digest,
    /// The hash of the public key of the root that the certificate leads to.
    pub root_sha256: Digest,
    /// The hashes of the public keys of all roots in `--ca-file`, of which there are at most 64.
    pub roots: Vec<Digest>,
}

impl From<ExternalInfo> for ExternalReport {
    fn from(info: ExternalInfo) -> Self {
        Self {
            trust: info.trust,
            key_sha256: info.key_sha256,
            root_sha256: info.root_sha256,
            roots: info.roots,
        }
    }
}

/// A node's report of its security state. Also the request body of `POST /v1/nodes/{id}/roster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SecurityReport {
    /// The rotation stage that the node has reached.
    pub stage: Stage,
    /// The hash of the public key of the CA that signed the node's certificate.
    pub ca_sha256: Digest,
    /// The revision of the node's roster.
    pub roster_revision: u64,
    /// Whether the node rejects requests that fail authorization.
    pub enforced: bool,
    /// When the node's certificates expire.
    pub certificates: Vec<CertificateEnd>,
    /// A problem with the node's security files, if any.
    pub fault: Option<String>,
    /// The callers that the node denied within the last minute.
    pub refused: Vec<Refused>,
    /// The node's wall-clock time when it made this report, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub clock_ms: Option<u64>,
    /// The number of scoped tokens in the node's roster. A roster that an older build has stored lacks them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scoped_tokens: Option<usize>,
    /// Present and true if the node has failed to save its roster or certificate, so that a restart would bring back older ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unsaved: bool,
    /// The node's certificate of an external CA, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalReport>,
    /// Which CA the node's roster says to use. Absent means `built_in`.
    #[serde(default, skip_serializing_if = "CaPhase::is_built_in")]
    pub phase: CaPhase,
}

impl SecurityReport {
    /// Creates a report from these credentials. `ca` is the built-in CA's validity period, if the node holds that CA. The only
    /// fault that it includes is that of the files of an external CA.
    pub fn new(credentials: &Credentials, stage: Stage, ca_sha256: Digest, ca: Option<Validity>) -> Self {
        let fixed = [("node", credentials.validity()), ("own", credentials.own_validity()), ("ca", ca)];
        let mut certificates: Vec<CertificateEnd> =
            fixed.into_iter().filter_map(|(kind, validity)| CertificateEnd::new(kind, validity?)).collect();
        let external = credentials.external();
        if let Some(info) = &external {
            certificates.extend(CertificateEnd::of_external("external", info.validity));
            certificates.extend(CertificateEnd::of_external("issuer", info.issuer_validity));
        }
        let roster = credentials.roster();
        Self {
            stage,
            ca_sha256,
            roster_revision: roster.revision,
            enforced: roster.enforced,
            certificates,
            fault: credentials.external_fault().map(|fault| fault.to_string()),
            refused: credentials.audit().recent().into_iter().take(MAX_REFUSED).collect(),
            clock_ms: None,
            scoped_tokens: None,
            is_unsaved: false,
            external: external.map(ExternalReport::from),
            phase: roster.phase,
        }
    }

    /// Creates the report of a node that doesn't use the built-in CA. Its stage has generation 0. Returns `None` if the node has
    /// no certificate of an external CA.
    pub fn of_external(credentials: &Credentials) -> Option<Self> {
        let root_sha256 = credentials.external()?.root_sha256;
        Some(Self::new(credentials, Stage { generation: 0, finished: true }, root_sha256, None))
    }
}

/// The response of `POST /v1/nodes/{id}/roster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RosterResponse {
    /// The current roster, or null if the node already has it. It shows a manager as an operator.
    pub roster: Option<Roster>,
    /// Whether the node must renew its certificate because the CA has changed.
    pub renew: bool,
    /// The secret key for gossip, in a cluster with an external CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gossip_key: Option<GossipKey>,
}

/// A node in `GET /v1/security`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeSecurityStatus {
    /// The node's id.
    pub id: NodeId,
    /// `control` or `data`.
    pub kind: String,
    /// The node's report.
    pub report: Option<SecurityReport>,
    /// If there is no report: the reason and the remedy.
    pub missing: Option<String>,
    /// Present and true if the node has a recorded key, but is not registered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unregistered: bool,
}

/// A public key that an admin has denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeniedKey {
    /// The hash of the public key.
    pub key_sha256: Digest,
    /// The name in the denied certificate.
    pub subject: String,
    /// When that certificate expires. The denial may be forgotten afterwards.
    pub expires_at: Time,
}

/// The response of `GET /v1/security`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SecurityStatus {
    /// The cluster's trust id.
    pub trust: Trust,
    /// The certificate of the CA that the leader signs with, or the roots in its `--ca-file`. Access files include it.
    pub ca_pem: String,
    /// Whether requests that fail authorization are rejected.
    pub enforced: bool,
    /// All control nodes, then all data nodes.
    pub nodes: Vec<NodeSecurityStatus>,
    /// One sentence for each node without a report, and for each caller that was denied within the last minute.
    pub findings: Vec<String>,
    /// Which CA the cluster uses. Absent means `built_in`.
    #[serde(default, skip_serializing_if = "CaPhase::is_built_in")]
    pub phase: CaPhase,
    /// During a move to an external CA: the trust id of the built-in CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_trust: Option<Trust>,
    /// The removed nodes whose names are refused, such as `data/d1`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    /// The keys that are refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denied: Vec<DeniedKey>,
}
