//! Admits the enforcement of access control, the keys that data nodes want signed, the move to an external CA, and the denial of
//! that CA's certificates.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{
    CaPhase, DenyRequest, Digest, EnforceRequest, ExternalReport, MoveRequest, NodeSecurityStatus,
    SecurityReport, SecurityStatus, Stage, Trust,
};
use ruvector_cluster_security::check_label;

use super::Refusal;
use crate::engine::health::security::missing_root;
use crate::engine::metadata::{Command, DeniedRow, Metadata, SecurityChange, view};
use crate::engine::text::some;

/// The maximum number of findings in a refusal.
const MAX_LISTED: usize = 8;

/// Returns whether the request turns enforcement on, and the operator has not waived the check.
pub(crate) fn needs_clean_status(state: &Metadata, request: &EnforceRequest) -> bool {
    !request.off && !request.anyway && !state.security().is_enforced()
}

/// Refuses enforcement while `security status` has `findings`, because it would lock those callers out.
pub(crate) fn check_enforcement(findings: &[String]) -> Result<(), Refusal> {
    check_findings("enforce security", findings)
}

fn check_findings(action: &str, findings: &[String]) -> Result<(), Refusal> {
    if findings.is_empty() {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "cannot {action}, because `security status` has findings ({}). Fix them and wait a minute, or use \
         --anyway.\n{}",
        findings.len(),
        findings[..findings.len().min(MAX_LISTED)].join("\n")
    )))
}

/// Refuses the ids of nodes for which no external CA could issue a certificate.
pub(crate) fn check_ids<'a>(ids: impl Iterator<Item = &'a str>) -> Result<(), Refusal> {
    let invalid: BTreeSet<&str> = ids.filter(|id| check_label(id).is_err()).collect();
    if invalid.is_empty() {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "with --trust, a node's id must be one lower-case DNS label (1 to 63 characters of a-z, 0-9 and inner hyphens). First \
         replace these nodes by nodes with such ids: {}",
        some(invalid)
    )))
}

/// Returns the command that begins or finishes the move to an external CA, or `None` if that step is done. `own` is the leader's
/// `--trust`. Refuses a step that would lock out a node or a client.
pub(crate) fn plan_move(
    state: &Metadata,
    own: Option<&Trust>,
    status: &SecurityStatus,
    request: &MoveRequest,
) -> Result<Option<Command>, Refusal> {
    match (state.security().phase(), request.finish) {
        (CaPhase::External, _) | (CaPhase::Moving, false) => return Ok(None),
        (CaPhase::BuiltIn, true) => {
            let detail = "no move to an external CA has begun: first run `ruvector-cluster security move`";
            return Err(Refusal::Conflict(detail.to_owned()));
        }
        (CaPhase::BuiltIn, false) | (CaPhase::Moving, true) => {}
    }
    if !state.can_use_external_ca() {
        let detail = "an external CA requires command version 13: upgrade all control nodes, and run \
                      `ruvector-cluster cluster upgrade`";
        return Err(Refusal::Conflict(detail.to_owned()));
    }
    // A key without a registered node belongs to no node that the move could lock out.
    let nodes: Vec<&NodeSecurityStatus> = status.nodes.iter().filter(|node| !node.is_unregistered).collect();
    check_ids(nodes.iter().map(|node| node.id.as_str()))?;
    let committed = state.security().trust().filter(|trust| trust.is_domain());
    let Some(domain) = committed.or(own) else {
        let detail = "the leader has no certificate of an external CA: restart each node with --trust, --ca-file, \
                      --cert-file and --key-file";
        return Err(Refusal::Conflict(detail.to_owned()));
    };
    check_certificates(domain, &nodes)?;
    if !request.anyway {
        check_all_report(&nodes)?;
    }
    if !request.finish {
        return Ok(Some(Command::Secure { change: SecurityChange::Move(domain.clone()) }));
    }
    check_all_moving(&nodes)?;
    if !request.anyway {
        check_findings("finish the move", &status.findings)?;
    }
    Ok(Some(Command::Secure { change: SecurityChange::FinishMove }))
}

fn name_of(node: &NodeSecurityStatus) -> String {
    format!("{} node {}", node.kind, node.id)
}

/// Checks that the nodes that report have certificates for `domain`, and would accept each other's.
fn check_certificates(domain: &Trust, nodes: &[&NodeSecurityStatus]) -> Result<(), Refusal> {
    let mut ready: Vec<(String, &ExternalReport)> = Vec::new();
    let mut lacking = Vec::new();
    for node in nodes {
        let Some(report) = &node.report else { continue };
        match &report.external {
            Some(external) if external.trust == *domain => ready.push((name_of(node), external)),
            Some(_) | None => lacking.push(name_of(node)),
        }
    }
    if !lacking.is_empty() {
        return Err(Refusal::Conflict(format!(
            "these nodes have no certificate for {domain}: {}. Restart them with --trust {domain}, --ca-file, --cert-file and \
             --key-file",
            some(lacking)
        )));
    }
    match missing_root(ready.iter().map(|(name, external)| (name.as_str(), *external))) {
        Some(detail) => Err(Refusal::Conflict(format!("{detail}: add it there"))),
        None => Ok(()),
    }
}

fn check_all_report(nodes: &[&NodeSecurityStatus]) -> Result<(), Refusal> {
    let silent: Vec<String> =
        nodes.iter().copied().filter(|node| node.report.is_none()).map(name_of).collect();
    if silent.is_empty() {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "these nodes have not reported their certificates, and could be locked out: {}. Start or remove them, or use --anyway",
        some(silent)
    )))
}

/// Checks that no node that reports still calls others with the built-in CA's certificate, or would after a restart.
fn check_all_moving(nodes: &[&NodeSecurityStatus]) -> Result<(), Refusal> {
    let is_behind = |report: &SecurityReport| report.phase.is_built_in() || report.is_unsaved;
    let behind = nodes.iter().copied().filter(|node| node.report.as_ref().is_some_and(is_behind));
    let behind: Vec<String> = behind.map(name_of).collect();
    if behind.is_empty() {
        return Ok(());
    }
    Err(Refusal::Busy(format!(
        "these nodes have yet to store that the move has begun: {}. Retry in a few seconds, or see their logs",
        some(behind)
    )))
}

/// Returns the command that denies a certificate. `now_ms` is the leader's wall clock.
pub(crate) fn plan_denial(
    row: DeniedRow,
    status: &SecurityStatus,
    request: &DenyRequest,
    now_ms: u64,
) -> Result<Command, Refusal> {
    if row.until_ms < now_ms {
        return Err(Refusal::invalid(format!(
            "the certificate expired at {}, so nodes already refuse it. If a later certificate has the same key, deny that one",
            view::time(row.until_ms).to_rfc3339()
        )));
    }
    let uses_key = |node: &&NodeSecurityStatus| {
        let external = node.report.as_ref().and_then(|report| report.external.as_ref());
        node.kind == "control" && external.is_some_and(|external| external.key_sha256 == row.key)
    };
    if !request.anyway
        && let Some(node) = status.nodes.iter().find(uses_key)
    {
        return Err(Refusal::Conflict(format!(
            "{} uses this key, and locking it out could cost the cluster its quorum: first give it a certificate for a new \
             key, or use --anyway",
            name_of(node)
        )));
    }
    Ok(Command::Secure { change: SecurityChange::Deny(row) })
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

#[cfg(test)]
mod tests;
