//! Collects a self-report from each control node. This works without a leader.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use futures::future::join_all;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::security::CertificateEnd;
use serde::{Deserialize, Serialize};

use super::answer::{self, Answer};
use super::app::App;
use super::{forward, security};
use crate::health::certificates::TlsReport;
use crate::health::control_nodes;

/// A control node that takes longer counts as unresponsive.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// A control node's report about itself. Empty for an older build, which responds with 404.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SelfReport {
    pub(super) version: Option<String>,
    pub(super) certificates: Vec<CertificateEnd>,
    pub(super) last_backup_ms: Option<u64>,
    pub(super) findings: Vec<Finding>,
    pub(super) tls: Option<TlsReport>,
}

/// `POST /v1/self`, from another control node.
pub(super) async fn answer(State(app): State<Arc<App>>) -> Answer {
    answer::ok(app.published().revision(), &own(&app))
}

pub(super) fn own(app: &App) -> SelfReport {
    let full = NodeId::new(app.node.name()).ok().filter(|_| app.node.status().disk_full);
    let findings = full.iter().map(control_nodes::disk_full).chain(super::resume::recovery::refusals(app));
    let report = app.security.get().map(|security| security.report(&app.published()));
    SelfReport {
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        certificates: report.map(|report| report.certificates).unwrap_or_default(),
        last_backup_ms: app.metrics.last_backup_ms(),
        findings: findings.chain(security::own_reasons(app)).collect(),
        tls: security::tls_report(app),
    }
}

/// Returns the members' reports in order, with `None` for an unresponsive member. Members in `gone` are not queried.
pub(super) async fn ask(app: &App, members: &[Member], gone: &[&Member]) -> Vec<Option<SelfReport>> {
    join_all(members.iter().map(|member| ask_one(app, member, gone))).await
}

async fn ask_one(app: &App, member: &Member, gone: &[&Member]) -> Option<SelfReport> {
    if member.raft_id == app.node.raft_id() {
        return Some(own(app));
    }
    if gone.contains(&member) {
        return None;
    }
    let answer = forward::ask_member(app, member.raft_id, "/v1/self", ASK_TIMEOUT).await?;
    Some(serde_json::from_slice(answer.body()).unwrap_or_default())
}
