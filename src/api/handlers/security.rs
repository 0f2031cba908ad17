//! Endpoints that show the security status of all nodes, and turn on the enforcement of access control. This module also collects
//! the inputs from which [`crate::engine::health::security`] finds security problems.

use std::sync::Arc;

use axum::extract::State;
use futures::future::join_all;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{
    CaPhase, DeniedKey, EnforceRequest, ExternalReport, NodeSecurityStatus, SecurityReport, SecurityStatus,
};
use ruvector_cluster_protocol::wire::{Member, Time};
use serde_json::json;

use crate::api::app::App;
use crate::api::extract::Write;
use crate::api::handlers::members;
use crate::api::peers::{NoSecurityReport, Peers};
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::security::{check_enforcement, needs_clean_status};
use crate::engine::health::certificates::TlsReport;
use crate::engine::health::issue::Issue;
use crate::engine::health::security::{self, ControlSecurity};
use crate::engine::metadata::{Command, DeniedRow, Metadata, SecurityChange};
use crate::security::{Security, no_key};

/// The most data nodes whose roots the leader passes on to health. A replacement of the root causes only a few combinations.
const MAX_ROOT_REPORTS: usize = 16;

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
    let off = write.body.off;
    let (state, security) = app.read_secure().await?;
    let is_retry = App::recorded_outcome(&state, write.key.as_ref())?.is_some();
    if !is_retry && needs_clean_status(&state, &write.body) {
        check_enforcement(&gather(&app, &state, security).await.findings)?;
    }
    let (revision, _) = app
        .propose_for(&write.caller, write.key, Command::Secure { change: SecurityChange::Enforce(!off) })
        .await?;
    response::ok(revision, &json!({ "enforced": !off, "revision": revision }))
}

/// Collects the security status of all nodes. Only the leader has the data nodes' reports.
pub(super) async fn gather(app: &App, state: &Metadata, security: &Security) -> SecurityStatus {
    let members = members::members(app);
    let reports = join_all(members.iter().map(|member| report_of(app, state, security, member))).await;
    let mut nodes: Vec<_> =
        members.iter().zip(reports).map(|(member, report)| row("control", &member.id, report)).collect();
    nodes.extend(data_nodes(state, security));
    let (trust, ca_pem) = security.anchor(state);
    let committed = state.security();
    SecurityStatus {
        trust,
        ca_pem,
        enforced: committed.is_enforced(),
        findings: nodes.iter().flat_map(security::status_findings).collect(),
        nodes,
        phase: committed.phase(),
        previous_trust: committed.previous_trust().cloned(),
        removed: state.removed_names().map(str::to_owned).collect(),
        denied: state.denied_keys().map(denied_key).collect(),
    }
}

fn row(kind: &str, id: &NodeId, report: Result<SecurityReport, &str>) -> NodeSecurityStatus {
    NodeSecurityStatus {
        id: id.clone(),
        kind: kind.to_owned(),
        missing: report.as_ref().err().map(|why| (*why).to_owned()),
        report: report.ok(),
        is_unregistered: false,
    }
}

fn data_nodes(state: &Metadata, security: &Security) -> Vec<NodeSecurityStatus> {
    let committed = state.security();
    let silent = if committed.phase().is_built_in() {
        "has not reported recently: start it, or remove it from the cluster; if it is running, see its log"
    } else {
        "has not reported recently: start it with --trust, --ca-file, --cert-file and --key-file, or remove it from the \
         cluster; if it is running with those, see its log"
    };
    let embedded = no_key();
    let mut nodes = Vec::new();
    for id in state.nodes().map(|node| &node.id) {
        let report = if !committed.is_secured(id) {
            Err("has no recorded key: start it with --access join.json")
        } else if committed.key_of(id) == embedded.as_ref() {
            // The data node of an embedded cluster has the credentials of its control node.
            continue;
        } else {
            security.report_of(id).ok_or(silent)
        };
        nodes.push(row("data", id, report));
    }
    // After a move, the recorded keys admit nobody.
    if committed.phase() == CaPhase::External {
        return nodes;
    }
    for (id, _) in committed.keys().filter(|(id, _)| state.node(id).is_none()) {
        let why = format!(
            "has a signed key but is not registered: start it, or run `ruvector-cluster nodes rekey {id}`"
        );
        nodes.push(NodeSecurityStatus { is_unregistered: true, ..row("data", id, Err(why.as_str())) });
    }
    nodes
}

fn denied_key(row: &DeniedRow) -> DeniedKey {
    let expires_at = i64::try_from(row.until_ms).ok().and_then(Time::from_timestamp_millis);
    DeniedKey {
        key_sha256: row.key,
        subject: row.subject.clone(),
        expires_at: expires_at.unwrap_or(Time::MAX_UTC),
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
    Peers::new(app).security_report(member.raft_id).await.map_err(|error| match error {
        NoSecurityReport::SecurityDisabled => "runs without security: restart it with --security-dir or --trust",
        NoSecurityReport::Unresponsive => {
            "does not respond: start it with the current security directory or certificate, or remove it from the cluster"
        }
    })
}

/// Returns the security findings about this control node.
pub(crate) fn own_findings(app: &App) -> Vec<Issue> {
    let Some(security) = app.security.as_ref() else { return Vec::new() };
    let state = app.published();
    let is_enforced = security.roster(&state).enforced;
    let dir = security.dir();
    let report = security.report(&state);
    let setup = ControlSecurity {
        stage: report.stage,
        ca_valid_from_ms: dir.as_ref().map_or(0, |dir| dir.authority.validity().from_ms),
        is_enforced,
        is_moving: dir.is_some() && security.has_certificates(),
    };
    security::of_control_node(app.node.name(), &report, &setup, security.now_ms())
}

/// Returns the roots of an external CA that health compares, by node: this node's, and on the leader those of one data node for
/// each combination of roots.
pub(crate) fn roots(app: &App) -> Vec<(String, ExternalReport)> {
    let Some(security) = app.security.as_ref() else { return Vec::new() };
    let Some(own) = security.credentials().external() else { return Vec::new() };
    let mut all = vec![(format!("control node {}", app.node.name()), ExternalReport::from(own))];
    if !app.leads() {
        return all;
    }
    let state = app.published();
    for node in state.nodes() {
        let Some(report) = security.report_of(&node.id).and_then(|report| report.external) else { continue };
        let is_listed = all
            .iter()
            .any(|(_, other)| other.root_sha256 == report.root_sha256 && other.roots == report.roots);
        if !is_listed && all.len() <= MAX_ROOT_REPORTS {
            all.push((format!("data node {}", node.id), report));
        }
    }
    all
}

/// Returns the finding about a root that some node doesn't trust. `reports` are results of [`roots`].
pub(crate) fn roots_finding<'a>(
    reports: impl Iterator<Item = &'a (String, ExternalReport)>,
) -> Option<Issue> {
    security::of_roots(reports.map(|(node, report)| (node.as_str(), report)))
}

/// Returns the TLS details that health compares between control nodes. `None` if security is disabled.
pub(crate) fn tls_report(app: &App) -> Option<TlsReport> {
    let security = app.security.as_ref()?;
    let report = security.report(&app.published());
    Some(TlsReport {
        clock_ms: security.now_ms(),
        ca_generation: report.stage.generation,
        ca_sha256: report.ca_sha256,
        refusals: security.refusals(),
    })
}

/// Returns the security findings about data nodes. Only the leader has their reports.
pub(crate) fn data_node_findings(app: &App, state: &Metadata) -> Vec<Issue> {
    let Some(security) = app.security.as_ref() else { return Vec::new() };
    let reports = state.nodes().filter_map(|node| Some((&node.id, security.report_of(&node.id)?)));
    let built_in = security.credentials().validity();
    let external = security.credentials().external().map(|external| external.validity);
    // Data nodes verify the certificate of the CA that they call with.
    let in_use =
        if state.security().phase().is_built_in() { built_in.or(external) } else { external.or(built_in) };
    let validity = in_use.map(|own| own.from_ms..=own.until_ms);
    security::of_data_nodes(reports, app.node.name(), validity, security.now_ms())
}

/// Returns the expiry of each kind of certificate, in seconds since the Unix epoch. The leader adds the earliest among the data
/// nodes.
pub(crate) fn certificate_ends(app: &App) -> Vec<(String, i64)> {
    let (Some(security), state) = (app.security.as_ref(), app.published()) else { return Vec::new() };
    let of_nodes =
        state.nodes().filter_map(|node| security.report_of(&node.id)).flat_map(|report| report.certificates);
    let earliest = of_nodes.map(|end| ("data_nodes".to_owned(), end.expires_at)).min();
    let own = security.report(&state).certificates.into_iter().map(|end| (end.kind, end.expires_at));
    own.chain(earliest).map(|(kind, at)| (kind, at.timestamp())).collect()
}
