//! Admits the enforcement of access control, and the keys that data nodes want signed.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{Digest, EnforceRequest, SecurityReport, Stage};

use super::Refusal;
use crate::engine::metadata::{Command, Metadata, SecurityChange};

/// The maximum number of findings in a refusal.
const MAX_LISTED: usize = 8;

/// Returns whether the request turns enforcement on, and the operator has not waived the check.
pub(crate) fn needs_clean_status(state: &Metadata, request: &EnforceRequest) -> bool {
    !request.off && !request.anyway && !state.security().is_enforced()
}

/// Refuses enforcement while `security status` has `findings`, because it would lock those callers out.
pub(crate) fn check_enforcement(findings: &[String]) -> Result<(), Refusal> {
    if findings.is_empty() {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "cannot enforce security, because `security status` has findings ({}). Fix them and wait a minute, or use \
         --anyway.\n{}",
        findings.len(),
        findings[..findings.len().min(MAX_LISTED)].join("\n")
    )))
}

/// How the caller that wants a certificate has authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credential {
    NodeCertificate,
    Other,
}

/// Returns the command that records the node's `key`, or `None` if that key is recorded already.
pub(crate) fn plan_key(
    state: &Metadata,
    node: NodeId,
    key: Digest,
    credential: Credential,
) -> Result<Option<Command>, Refusal> {
    if state.security().key_of(&node) == Some(&key) {
        return Ok(None);
    }
    // Otherwise the holder of a stolen key could record it again just as the node is rekeyed.
    if credential == Credential::NodeCertificate {
        let detail = "a caller that authenticates with a node certificate can get a new certificate only for the node's \
                      recorded key: to have a different key signed, authenticate with a join token";
        return Err(Refusal::Conflict(detail.to_owned()));
    }
    Ok(Some(Command::Secure { change: SecurityChange::RecordKey(node, key) }))
}

/// Returns whether a data node needs a new certificate from the leader's CA, which is at `stage`. A node at a later stage has its
/// certificate from a CA that this leader has yet to load.
pub(crate) fn must_renew(report: &SecurityReport, stage: Stage, ca_sha256: Digest) -> bool {
    report.stage < stage || (report.stage == stage && report.ca_sha256 != ca_sha256)
}

/// Returns whether a data node's roster is outdated. A node that was just upgraded may have the revision, but no scoped tokens.
pub(crate) fn needs_roster(state: &Metadata, report: &SecurityReport) -> bool {
    let scoped = || state.security().tokens().filter(|token| state.scope_of(token).is_some()).count();
    report.roster_revision != state.security().revision().0
        || report.scoped_tokens.is_some_and(|count| count != scoped())
}
