//! Asks each control node for its version, its certificates, its round trips and its own problems, as input to
//! `GET /v1/health`. These requests work without a leader.

use std::sync::Arc;

use axum::extract::State;
use futures::future::join_all;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_raft::MemberFault;

use crate::api::app::App;
use crate::api::handlers::resume::recovery;
use crate::api::handlers::security;
use crate::api::peers::Peers;
use crate::api::peers::messages::SelfReport;
use crate::api::response::{self, HandlerResult};
use crate::engine::health::control_links::{ControlLinks, RoundTrips};
use crate::engine::health::control_nodes::Replacement;
use crate::engine::health::issue::Issue;
use crate::engine::health::{control_faults, control_nodes, full_classes};

/// `POST /v1/self`, from another control node.
pub(crate) async fn get(State(app): State<Arc<App>>) -> HandlerResult {
    response::ok(app.published().revision(), &local(&app))
}

/// Builds this control node's report.
pub(crate) fn local(app: &App) -> SelfReport {
    let full = NodeId::new(app.node.name()).ok().filter(|_| app.node.status().disk_full);
    let findings = full
        .iter()
        .map(control_nodes::disk_full)
        .chain(faults(app))
        .chain(recovery::refusals(app))
        .chain(full_classes(app));
    let report = app.security.as_ref().map(|security| security.report(&app.published()));
    let state = app.published();
    let pending = control_nodes::upgrade_pending(&state).filter(|_| app.setup.is_upgrade_manual);
    let replacement = app.setup.replace_voter_after_ms.map_or(Replacement::Off, Replacement::AfterMs);
    SelfReport {
        replacement: Some(replacement),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        certificates: report.map(|report| report.certificates).unwrap_or_default(),
        last_backup_ms: app.metrics.last_backup_ms(),
        findings: findings.chain(pending).chain(security::own_findings(app)).collect(),
        tls: security::tls_report(app),
        roots: security::roots(app),
        round_trips: round_trips(app),
    }
}

/// Describes this node's fault. The leader also describes those of the other members.
fn faults(app: &App) -> impl Iterator<Item = Issue> {
    let mut faults = app.node.member_faults();
    faults.retain(|raft_id, _| app.leads() || *raft_id == app.node.raft_id());
    app.node.members().into_iter().filter_map(move |member| {
        let describe = match faults.get(&member.info.raft_id)? {
            MemberFault::DiskStalled => control_faults::disk_stalled,
            MemberFault::LogStalled => control_faults::log_stalled,
            MemberFault::PeerPortBlocked => control_faults::peer_port_blocked,
            MemberFault::ClientPortBlocked => control_faults::client_port_blocked,
        };
        Some(describe(&NodeId::new(&member.info.name).ok()?))
    })
}

fn full_classes(app: &App) -> Vec<Issue> {
    let Ok(node) = NodeId::new(app.node.name()) else { return Vec::new() };
    let full = app.limits.classes.usage().into_iter().filter_map(|usage| usage.full);
    full.map(|full| full_classes::finding(&node, &full)).collect()
}

fn round_trips(app: &App) -> RoundTrips {
    let measured = app.node.round_trips();
    let named = app.node.members().into_iter().filter_map(|member| {
        let ms = measured.get(&member.info.raft_id)?.and_then(|time| u64::try_from(time.as_millis()).ok());
        Some((NodeId::new(&member.info.name).ok()?, ms))
    });
    named.collect()
}

/// Returns this control node's own links.
pub(crate) fn local_links(app: &App) -> ControlLinks {
    ControlLinks(NodeId::new(app.node.name()).into_iter().map(|own| (own, round_trips(app))).collect())
}

/// Returns the members' reports in order, with `None` for an unresponsive member. Members in `gone` are not queried.
pub(crate) async fn collect(app: &App, members: &[Member], skipped: &[&Member]) -> Vec<Option<SelfReport>> {
    join_all(members.iter().map(|member| report_of(app, member, skipped))).await
}

async fn report_of(app: &App, member: &Member, skipped: &[&Member]) -> Option<SelfReport> {
    if member.raft_id == app.node.raft_id() {
        return Some(local(app));
    }
    if skipped.contains(&member) {
        return None;
    }
    Peers::new(app).self_report(member.raft_id).await
}
