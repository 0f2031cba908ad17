//! Endpoints that show the security status of all nodes, and turn on the enforcement of access control. This module also detects
//! security problems for `GET /v1/health`, such as a certificate that expires soon.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::extract::State;
use futures::future::join_all;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::security::{
    EnforceRequest, NodeSecurityStatus, SecurityReport, SecurityStatus,
};
use ruvector_cluster_protocol::wire::{HealthStatus, Member};
use ruvector_cluster_security::time_text;
use serde_json::json;

use crate::api::app::App;
use crate::api::error::{ApiError, Code};
use crate::api::extract::Write;
use crate::api::handlers::members;
use crate::api::peers::NoSecurityReport;
use crate::api::response::{self, HandlerResult};
use crate::health::Remedy;
use crate::health::certificates::{self, TlsReport};
use crate::metadata::{Command, Metadata, SecurityChange};
use crate::security::{Security, no_key};

/// Health reports certificates that expire within this time.
const EXPIRES_SOON_MS: u64 = 14 * 86_400_000;
/// The maximum number of findings in a rejection, and of health findings about data nodes.
const MAX_LISTED: usize = 8;

/// `GET /v1/security`.
pub(crate) async fn status(State(app): State<Arc<App>>) -> HandlerResult {
    let (state, security) = app.read_secure().await?;
    response::ok(state.revision(), &gather(&app, &state, security).await)
}

/// `POST /v1/security/report`, from the leader.
pub(crate) async fn report(State(app): State<Arc<App>>) -> HandlerResult {
    let state = app.published();
    response::ok(state.revision(), &app.security()?.report(&state))
}

/// `POST /v1/security/enforce`. A rejection is not recorded under the idempotency key, since its findings are transient.
pub(crate) async fn enforce(State(app): State<Arc<App>>, write: Write<EnforceRequest>) -> HandlerResult {
    let EnforceRequest { off, anyway } = write.body;
    let (state, security) = app.read_secure().await?;
    let is_retry = App::recorded_outcome(&state, write.key.as_ref())?.is_some();
    if !(off || anyway || is_retry || state.security().is_enforced()) {
        let findings = gather(&app, &state, security).await.findings;
        if !findings.is_empty() {
            let detail = format!(
                "cannot enforce security, because `security status` has findings ({}). Fix them and wait a minute, or use \
                 --anyway.\n{}",
                findings.len(),
                findings[..findings.len().min(MAX_LISTED)].join("\n")
            );
            return Err(ApiError::new(Code::Conflict, detail));
        }
    }
    let (revision, _) = app
        .propose_for(&write.caller, write.key, Command::Secure { change: SecurityChange::Enforce(!off) })
        .await?;
    response::ok(revision, &json!({ "enforced": !off, "revision": revision }))
}

async fn gather(app: &App, state: &Metadata, security: &Security) -> SecurityStatus {
    let row = |kind: &str, id: &NodeId, report: Result<SecurityReport, &str>| NodeSecurityStatus {
        id: id.clone(),
        kind: kind.to_owned(),
        missing: report.as_ref().err().map(|why| (*why).to_owned()),
        report: report.ok(),
    };
    let members = members::members(app);
    let reports = join_all(members.iter().map(|member| report_of(app, state, security, member))).await;
    let mut nodes: Vec<_> =
        members.iter().zip(reports).map(|(member, report)| row("control", &member.id, report)).collect();
    let embedded = no_key();
    for id in state.nodes().map(|node| &node.id) {
        let report = match state.security().key_of(id) {
            None => Err("has no recorded key: start it with --access join.json"),
            // The data node of an embedded cluster has the credentials of its control node.
            Some(key) if Some(*key) == embedded => continue,
            Some(_) => security
                .report_of(id)
                .ok_or("has not reported recently: start it, or remove it from the cluster; if it is running, see its log"),
        };
        nodes.push(row("data", id, report));
    }
    for (id, _) in state.security().keys().filter(|(id, _)| state.node(id).is_none()) {
        nodes.push(row(
            "data",
            id,
            Err("has a signed key but is not registered: start it, or run `nodes rekey` for it"),
        ));
    }
    let authority = &security.dir().authority;
    SecurityStatus {
        trust: authority.trust().clone(),
        ca_pem: authority.ca_pem(),
        enforced: state.security().is_enforced(),
        findings: nodes.iter().flat_map(findings).collect(),
        nodes,
    }
}

async fn report_of(
    app: &App,
    state: &Metadata,
    security: &Security,
    member: &Member,
) -> Result<SecurityReport, &'static str> {
    if member.raft_id == app.node.raft_id() {
        return Ok(security.report(state));
    }
    app.peers().security_report(member.raft_id).await.map_err(|error| match error {
        NoSecurityReport::SecurityDisabled => "runs without security: restart it with --security-dir",
        NoSecurityReport::Unresponsive => {
            "does not respond: start it with the current security directory, or remove it from the cluster"
        }
    })
}

fn findings(node: &NodeSecurityStatus) -> Vec<String> {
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

/// Returns the security findings about this control node.
pub(crate) fn own_findings(app: &App) -> Vec<Finding> {
    let Some(security) = app.security.get() else { return Vec::new() };
    let state = app.published();
    let mut reasons =
        reasons(&format!("control node {}", app.node.name()), &security.report(&state), security.now_ms());
    if !security.dir().authority.stage().finished {
        let detail = format!("control node {} still trusts the old CA", app.node.name());
        reasons.push(notice("rotation_unfinished", detail).remedy(
            "Once all access files are refreshed, run this in the directory where you ran `security init`, and \
             copy `control` to each control node",
            "security rotate --finish --security-dir control",
        ));
    }
    let (start_ms, now_ms) = (security.dir().authority.validity().from_ms, security.now_ms());
    if now_ms < start_ms {
        let detail = format!(
            "the CA of control node {} is not valid before {}, which is in the future by that node's clock; Python and curl \
             will reject the CA",
            app.node.name(),
            time_text(start_ms)
        );
        reasons.push(notice("ca_not_yet_valid", detail).remedy(
            "If that clock is right, the CA was created with a wrong clock. Create a new CA in the directory where you ran `security init`",
            "security rotate --security-dir control",
        ));
    }
    if !security.roster(&state).enforced {
        let detail = "security is not enforced: unauthorized requests are still served".to_owned();
        reasons.push(
            notice("security_not_enforced", detail)
                .remedy("Once all callers have their access files", "security enforce"),
        );
    }
    reasons
}

/// Returns the TLS details that health compares between control nodes. `None` if security is disabled.
pub(crate) fn tls_report(app: &App) -> Option<TlsReport> {
    let security = app.security.get()?;
    let authority = &security.dir().authority;
    Some(TlsReport {
        clock_ms: security.now_ms(),
        ca_generation: authority.stage().generation,
        ca_sha256: authority.sha256(),
        refusals: security.refusals(),
    })
}

/// Returns the security findings about data nodes. Only the leader has their reports.
pub(crate) fn data_node_findings(app: &App, state: &Metadata) -> Vec<Finding> {
    let Some(security) = app.security.get() else { return Vec::new() };
    let (now_ms, own) = (security.now_ms(), security.credentials().validity());
    let of = |id| {
        let report = security.report_of(id)?;
        let clock = report.clock_ms.zip(own).and_then(|(clock_ms, own)| {
            certificates::data_node_clock(
                (id, clock_ms),
                (app.node.name(), now_ms),
                own.from_ms..=own.until_ms,
            )
        });
        Some(clock.into_iter().chain(reasons(&format!("data node {id}"), &report, now_ms)))
    };
    let mut all: Vec<Finding> = state.nodes().filter_map(|node| of(&node.id)).flatten().collect();
    all.sort_by_key(|finding| Reverse(finding.status));
    all.truncate(MAX_LISTED);
    all
}

fn reasons(node: &str, report: &SecurityReport, now_ms: u64) -> Vec<Finding> {
    let soon_ms = i64::try_from(now_ms + EXPIRES_SOON_MS).unwrap_or(i64::MAX);
    let expiring =
        report.certificates.iter().filter(|end| end.expires_at.timestamp_millis() < soon_ms).map(|end| {
            let (what, advice, arguments) = match end.kind.as_str() {
                "ca" => (
                    "the CA",
                    "Create a new CA in the directory where you ran `security init`",
                    "security rotate --security-dir control",
                ),
                "own" => (
                    "your own certificate",
                    "Replace the files of --tls-cert and --tls-key. Then check",
                    "security status",
                ),
                _ => (
                    "the certificate",
                    "Check the node's clock; its log says why the renewal fails. Then check",
                    "security status",
                ),
            };
            notice(
                "certificate_ends",
                format!("{what} of {node} is valid only until {}", end.expires_at.to_rfc3339()),
            )
            .remedy(advice, arguments)
        });
    let fault = report.fault.iter().map(|fault| {
        notice("security_files", format!("{node}: {fault}"))
            .remedy("Fix the files. Then check", "security status")
    });
    expiring.chain(fault).collect()
}

fn notice(code: &str, detail: String) -> Finding {
    Finding::new(HealthStatus::Healthy, code, detail)
}

/// Returns the expiry of each kind of certificate, in seconds since the Unix epoch. The leader adds the earliest among the data
/// nodes.
pub(crate) fn certificate_ends(app: &App) -> Vec<(String, i64)> {
    let (Some(security), state) = (app.security.get(), app.published()) else { return Vec::new() };
    let of_nodes =
        state.nodes().filter_map(|node| security.report_of(&node.id)).flat_map(|report| report.certificates);
    let earliest = of_nodes.map(|end| ("data_nodes".to_owned(), end.expires_at)).min();
    let own = security.report(&state).certificates.into_iter().map(|end| (end.kind, end.expires_at));
    own.chain(earliest).map(|(kind, at)| (kind, at.timestamp())).collect()
}
