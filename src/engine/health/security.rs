//! Finds the security problems of single nodes, such as a certificate that expires soon. [`certificates`] compares nodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use chrono::SecondsFormat;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus;
use ruvector_cluster_protocol::wire::security::{
    CertificateEnd, ExternalReport, NodeSecurityStatus, SecurityReport, Stage,
};

use super::code::Code;
use super::issue::Issue;
use super::message::Message;
use super::{Remedy, certificates};
use crate::engine::metadata::view;
use crate::engine::text::some;

/// Health reports certificates that expire within this time, unless they have a warning time of their own.
const EXPIRES_SOON_MS: i64 = 14 * 86_400_000;
/// The maximum number of findings about data nodes.
const MAX_LISTED: usize = 8;

/// A control node's CA, and whether the node enforces security.
pub(crate) struct ControlSecurity {
    pub(crate) stage: Stage,
    pub(crate) ca_valid_from_ms: u64,
    pub(crate) is_enforced: bool,
    /// The node has certificates of both the built-in and an external CA, and the move is not finished.
    pub(crate) is_moving: bool,
}

/// Returns the findings of the control node `name` about itself.
pub(crate) fn of_control_node(
    name: &str,
    report: &SecurityReport,
    setup: &ControlSecurity,
    day_ms: u64,
) -> Vec<Issue> {
    let mut reasons = reasons(&format!("control node {name}"), report, day_ms);
    if !setup.stage.finished {
        let detail = format!("control node {name} still trusts the old CA");
        reasons.push(notice(Code::RotationUnfinished, detail).remedy(
            "Once all access files are refreshed, run this with the path of your copy of the security directory, and \
             then copy that directory to each control node",
            Remedy::FinishRotation,
        ));
    }
    if day_ms < setup.ca_valid_from_ms {
        let detail = format!(
            "the CA of control node {name} is not valid before {}, which is in the future by that node's clock; Python and curl \
             will reject the CA",
            view::time(setup.ca_valid_from_ms).to_rfc3339_opts(SecondsFormat::Secs, true)
        );
        reasons.push(notice(Code::CaNotYetValid, detail).remedy(
            "If that clock is right, the CA was created with a wrong clock. Create a new CA, with the path of your copy of \
             the security directory",
            Remedy::RotateCa,
        ));
    }
    if setup.is_moving {
        reasons.push(unfinished_move(report));
    }
    if !setup.is_enforced {
        let detail = "security is not enforced: unauthorized requests are still served".to_owned();
        reasons.push(
            notice(Code::SecurityNotEnforced, detail)
                .remedy("Once all callers have their access files", Remedy::EnforceSecurity),
        );
    }
    reasons
}

fn unfinished_move(report: &SecurityReport) -> Issue {
    if report.phase.is_built_in() {
        let detail = "the move to the external CA has not begun: nodes still use the built-in CA".to_owned();
        return notice(Code::CaMoveUnfinished, detail)
            .remedy("Once all nodes run with --trust and their certificate files", Remedy::MoveCa);
    }
    let detail = "the move to the external CA is not finished: nodes still accept the built-in CA".to_owned();
    notice(Code::CaMoveUnfinished, detail)
        .remedy("Once all access files are refreshed and handed out", Remedy::FinishMove)
}

/// Reports a [`missing_root`].
pub(crate) fn of_roots<'a>(reports: impl Iterator<Item = (&'a str, &'a ExternalReport)>) -> Option<Issue> {
    Some(notice(Code::CasDiffer, missing_root(reports)?).remedy(
        "Add that root to the --ca-file of every node, or new connections between them fail. Then check",
        Remedy::ShowSecurity,
    ))
}

/// Describes a root of an external CA that one node's certificate leads to, and that another node doesn't trust. Each report comes
/// with the name of its node.
pub(crate) fn missing_root<'a>(
    reports: impl Iterator<Item = (&'a str, &'a ExternalReport)>,
) -> Option<String> {
    let reports: Vec<(&str, &ExternalReport)> = reports.collect();
    // A root that passes is in every node's file, which has at most 64. That bounds the number of scans.
    let mut checked = BTreeSet::new();
    for root in reports.iter().map(|(_, report)| report.root_sha256) {
        if !checked.insert(String::from(root)) {
            continue;
        }
        let lacking = reports.iter().filter(|(_, report)| !report.roots.contains(&root));
        let lacking: Vec<&str> = lacking.map(|(name, _)| *name).collect();
        if lacking.is_empty() {
            continue;
        }
        let users = reports.iter().filter(|(_, report)| report.root_sha256 == root).map(|(name, _)| *name);
        return Some(format!(
            "the root CA of {} is missing from the --ca-file of {}",
            some(users),
            some(lacking)
        ));
    }
    None
}

/// Returns the worst findings about data nodes. `validity_ms` is that of the certificate of the `leader`.
pub(crate) fn of_data_nodes<'a>(
    reports: impl Iterator<Item = (&'a NodeId, SecurityReport)>,
    leader: &str,
    validity_ms: Option<RangeInclusive<u64>>,
    day_ms: u64,
) -> Vec<Issue> {
    let mut all = Vec::new();
    for (id, report) in reports {
        if let Some((clock_ms, validity_ms)) = report.clock_ms.zip(validity_ms.clone()) {
            all.extend(certificates::data_node_clock((id, clock_ms), (leader, day_ms), validity_ms));
        }
        all.extend(reasons(&format!("data node {id}"), &report, day_ms));
    }
    all.sort_by_key(|finding| Reverse(finding.status));
    all.truncate(MAX_LISTED);
    all
}

/// Returns the lines of `security status` about one node.
pub(crate) fn status_findings(node: &NodeSecurityStatus) -> Vec<String> {
    let name = format!("{} node {}", node.kind, node.id);
    let refused = node.report.iter().flat_map(|report| &report.refused).map(|refused| {
        format!(
            "{}, at {name}, {} s ago, {}: {}",
            refused.who,
            refused.ago_ms / 1_000,
            refused.request,
            refused.why
        )
    });
    node.missing.iter().map(|why| format!("{name} {why}")).chain(refused).collect()
}

fn reasons(node: &str, report: &SecurityReport, day_ms: u64) -> Vec<Issue> {
    let expiring =
        report.certificates.iter().filter(|end| ends_soon(end, day_ms)).map(|end| {
            let (what, advice, remedy) = match end.kind.as_str() {
                "ca" => (
                    "the CA",
                    "Create a new CA, with the path of your copy of the security directory",
                    Remedy::RotateCa,
                ),
                "own" => (
                    "your own certificate",
                    "Replace the files of --tls-cert and --tls-key. Then check",
                    Remedy::ShowSecurity,
                ),
                "external" => (
                    "the certificate",
                    "Have its issuer renew it, and replace the files of --cert-file and --key-file. Then check",
                    Remedy::ShowSecurity,
                ),
                "issuer" => (
                    "a CA in the certificate chain",
                    "Have the issuer replace that CA and the certificate. Add a new root to each --ca-file and access file \
                     before it is used. Then check",
                    Remedy::ShowSecurity,
                ),
                _ => (
                    "the certificate",
                    "Check the node's clock; its log says why the renewal fails. Then check",
                    Remedy::ShowSecurity,
                ),
            };
            // No node renews an external CA's certificate by itself, and some clients refuse it from now on.
            let has_expired = end.warn_at.is_some() && end.expires_at < view::time(day_ms);
            let status = if has_expired { HealthStatus::Degraded } else { HealthStatus::Healthy };
            let detail = format!("{what} of {node} is valid only until {}", end.expires_at.to_rfc3339());
            Issue::new(Code::CertificateEnds, status, detail).remedy(advice, remedy)
        });
    let fault = report.fault.iter().map(|fault| {
        notice(Code::SecurityFiles, Message::sentence(format!("{node}: {fault}")))
            .remedy("Fix the files. Then check", Remedy::ShowSecurity)
    });
    expiring.chain(fault).collect()
}

fn ends_soon(end: &CertificateEnd, day_ms: u64) -> bool {
    let warn_ms = match end.warn_at {
        Some(warn_at) => warn_at.timestamp_millis(),
        None => end.expires_at.timestamp_millis().saturating_sub(EXPIRES_SOON_MS),
    };
    warn_ms < i64::try_from(day_ms).unwrap_or(i64::MAX)
}

fn notice(code: Code, detail: impl Into<Message>) -> Issue {
    Issue::new(code, HealthStatus::Healthy, detail)
}
