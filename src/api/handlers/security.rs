//! Endpoints that show the security status of all nodes, and turn on the enforcement of access control. This module also collects
//! the inputs from which [`crate::engine::health::security`] finds security problems.

use std::sync::Arc;

use axum::extract::State;
use futures::future::join_all;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_protocol::wire::security::{
    EnforceRequest, NodeSecurityStatus, SecurityReport, SecurityStatus,
};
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
use crate::engine::metadata::{Command, Metadata, SecurityChange};
use crate::security::{Security, no_key};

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
        findings: nodes.iter().flat_map(security::status_findings).collect(),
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
    Peers::new(app).security_report(member.raft_id).await.map_err(|error| match error {
        NoSecurityReport::SecurityDisabled => "runs without security: restart it with --security-dir",
        NoSecurityReport::Unresponsive => {
            "does not respond: start it with the current security directory, or remove it from the cluster"
        }
    })
}

/// Returns the security findings about this control node.
pub(crate) fn own_findings(app: &App) -> Vec<Issue> {
    let Some(security) = app.security.as_ref() else { return Vec::new() };
    let (state, authority) = (app.published(), &security.dir().authority);
    let setup = ControlSecurity {
        stage: authority.stage(),
        ca_valid_from_ms: authority.validity().from_ms,
        is_enforced: security.roster(&state).enforced,
    };
    security::of_control_node(app.node.name(), &security.report(&state), &setup, security.now_ms())
}

/// Returns the TLS details that health compares between control nodes. `None` if security is disabled.
pub(crate) fn tls_report(app: &App) -> Option<TlsReport> {
    let security = app.security.as_ref()?;
    let authority = &security.dir().authority;
    Some(TlsReport {
        clock_ms: security.now_ms(),
        ca_generation: authority.stage().generation,
        ca_sha256: authority.sha256(),
        refusals: security.refusals(),
    })
}

/// Returns the security findings about data nodes. Only the leader has their reports.
pub(crate) fn data_node_findings(app: &App, state: &Metadata) -> Vec<Issue> {
    let Some(security) = app.security.as_ref() else { return Vec::new() };
    let reports = state.nodes().filter_map(|node| Some((&node.id, security.report_of(&node.id)?)));
    let validity = security.credentials().validity().map(|own| own.from_ms..=own.until_ms);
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
