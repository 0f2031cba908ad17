//! `GET /v1/health`: collects the inputs from which [`crate::engine::health`] assesses the cluster.
//!
//! The inputs are the replicated state, the leader's report about the data nodes, and each control node's report about itself.

pub(crate) mod leader_report;
pub(crate) mod self_report;
pub(crate) mod stalls;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::operator::HealthReport;
use ruvector_cluster_protocol::wire::{HealthStatus, Member};
use ruvector_cluster_raft::{Phase, REMOVED};
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::handlers::collections;
use crate::api::handlers::members;
use crate::api::handlers::new_leader;
use crate::api::handlers::security;
use crate::api::local::health_checks::HealthCheck;
use crate::api::parameters::{Consistency, Params};
use crate::api::peers::messages::SelfReport;
use crate::api::response::{self, HandlerResult};
use crate::engine::health::cluster::{self, ControlCluster, LeaderReport};
use crate::engine::health::code::Code;
use crate::engine::health::collections::assessment;
use crate::engine::health::control_links::ControlLinks;
use crate::engine::health::issue::{Assessment, Issue};
use crate::engine::health::{control_nodes, control_zones, unheard};
use crate::engine::metadata::Metadata;

/// How long a health check waits for a leader. This covers many elections at the default timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// The polling interval of `wait_for`. Health seldom depends on the replicated state alone, so watching it is not enough.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// `GET /v1/health`. Returns 200 for every health status. Without a leader the status is `unavailable`.
pub(crate) async fn health(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let wanted = match params.given("wait_for") {
        None => None,
        Some("healthy") => Some(HealthStatus::Healthy),
        Some("degraded") => Some(HealthStatus::Degraded),
        Some(other) => {
            return Err(HttpError::malformed(format!(
                "query parameter `wait_for` must be `healthy` or `degraded`, not {other:?}"
            )));
        }
    };
    let (wait, consistency) = (params.wait()?, params.consistency()?);
    let deadline = Instant::now() + wait;
    loop {
        let (revision, assessment) = match consistency {
            Consistency::Stale => {
                let own = app.clone();
                app.health_checks.stale.join(Box::pin(async move { assess_locally(&own).await })).await
            }
            Consistency::Linearizable => {
                let checked = check(&app).await;
                (checked.state.revision(), checked.health)
            }
        };
        let mut health = assessment.render();
        if let Some(name) = params.text("collection") {
            health = of_collection(&app, name, health, consistency).await?;
        }
        let met = wanted.is_none_or(|wanted| health.status <= wanted);
        if met || Instant::now() >= deadline || app.shutdown.is_cancelled() {
            let response = response::ok(revision, &health)?;
            if params.text("collection").is_some() {
                // A collection's findings come from the leader as sentences.
                return Ok(response);
            }
            return Ok(response::with_issues(response, "/reasons", assessment.issues));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Narrows the cluster's report to the collection that has this name now.
async fn of_collection(
    app: &App,
    name: &str,
    report: HealthReport,
    consistency: Consistency,
) -> Result<HealthReport, HttpError> {
    let state = app.published();
    // Without a leader, this node can't even tell whether the collection exists.
    if report.leader.is_none() || state.founded().is_none() {
        return Ok(report);
    }
    let row = collections::resolve(&state, name)?;
    let from_leader = collections::health(app, Arc::clone(&row), consistency).await;
    Ok(assessment::narrow(&state, &row, report, from_leader))
}

/// Checks health, together with the other requests that wait for that.
pub(crate) async fn check(app: &Arc<App>) -> HealthCheck {
    let own = app.clone();
    app.health_checks.linearizable.join(Box::pin(async move { run_check(&own).await })).await
}

/// Queries the leader, and then the control nodes that the leader is in contact with. Without a leader, queries all of them.
async fn run_check(app: &Arc<App>) -> HealthCheck {
    let query = async {
        let confirmed = tokio::time::timeout(LEADER_TIMEOUT, app.node.read_index()).await;
        confirmed.map_err(|_| HttpError::no_leader())??;
        // A new leader delays its report until the members have responded, so the report comes first.
        let from_leader = leader_report::from_leader(app).await?;
        let members = members::from_leader(app).await?;
        Ok((leader(app).ok_or_else(HttpError::no_leader)?, members, from_leader))
    };
    let (leader, members, from_leader): (Result<_, HttpError>, _, _) = match query.await {
        Ok((leader, members, from_leader)) => (Ok(leader), members, from_leader),
        Err(error) => {
            let unconfirmed = |member| Member { matched: None, last_contact_ms: None, ..member };
            (
                Err(error),
                members::members(app).into_iter().map(unconfirmed).collect(),
                LeaderReport::default(),
            )
        }
    };
    let (state, moving) = (app.published(), from_leader.moving);
    let out_of_contact = control_nodes::out_of_contact(leader.as_ref().ok(), &members);
    let reports = self_report::collect(app, &members, &out_of_contact).await;
    let responses =
        || members.iter().zip(&reports).filter_map(|(member, report)| Some((&member.id, report.as_ref()?)));
    let links =
        ControlLinks(responses().map(|(id, report)| (id.clone(), report.round_trips.clone())).collect());
    let leader = leader.map_err(|error| {
        let why = if error.code == ErrorCode::NoLeader { HttpError::NO_LEADER } else { &error.detail };
        leaderless(app, &format!("the control cluster is not responding: {why}"), &links)
    });
    let tls = responses().filter_map(|(id, report)| Some((id, report.tls.as_ref()?))).collect();
    let mut findings = self_report::local(app).findings;
    findings.extend(responses().flat_map(|(_, report)| report.findings.clone()));
    findings.extend(security::roots_finding(responses().flat_map(|(_, report)| &report.roots)));
    findings.extend(leader.as_ref().ok().and_then(|leader| unheard::of_control_nodes(leader, &members)));
    let of_leader = responses().find(|(id, _)| leader.as_ref().is_ok_and(|leader| leader == *id));
    let replacement = of_leader.and_then(|(_, report)| report.replacement);
    let control = ControlCluster { leader, members: &members, links: &links, tls: &tls, findings: &findings };
    let health = assess(app, &state, control, from_leader, replacement);
    HealthCheck { state, health, members, reports, moving }
}

/// Assesses health from local state only, without contacting other nodes.
pub(crate) async fn assess_locally(app: &Arc<App>) -> (Revision, Assessment) {
    new_leader::wait_for_contact(app).await;
    let state = app.published();
    let from_leader = leader_report::local(app, &state).await.unwrap_or_default();
    let leader = leader(app).filter(|_| !app.is_removed());
    let links = self_report::local_links(app);
    let leader = leader.ok_or_else(|| leaderless(app, "no leader is known", &links));
    let own = NodeId::new(app.node.name()).ok().zip(security::tls_report(app));
    let tls = own.iter().map(|(id, report)| (id, report)).collect();
    let (members, SelfReport { mut findings, replacement, roots, .. }) =
        (members::members(app), self_report::local(app));
    findings.extend(security::roots_finding(roots.iter()));
    let as_leader = leader.as_ref().ok().filter(|leader| leader.as_str() == app.node.name());
    findings.extend(as_leader.and_then(|leader| unheard::of_control_nodes(leader, &members)));
    let replacement = as_leader.and(replacement);
    let control = ControlCluster { leader, members: &members, links: &links, tls: &tls, findings: &findings };
    (state.revision(), assess(app, &state, control, from_leader, replacement))
}

fn assess(
    app: &App,
    state: &Metadata,
    control: ControlCluster<'_>,
    from_leader: LeaderReport,
    replacement: Option<control_nodes::Replacement>,
) -> Assessment {
    let (members, in_raft) = (control.members, app.node.members());
    let mut health =
        cluster::assess(state, control, from_leader, app.coordinator.heard_of(), app.clock.wall_ms());
    let entry = |one: &Member| in_raft.iter().find(|it| it.info.raft_id == one.raft_id);
    let may_vote = |one: &Member| entry(one).is_some_and(|it| !it.learner_only);
    let is_spare = |one: &Member| entry(one).is_some_and(|it| !it.learner_only && !it.is_in_maintenance);
    control_nodes::offer_spare(&mut health.issues, members, is_spare, replacement);
    control_zones::add_notice(&mut health, state, members, may_vote);
    // This node's state is empty, but the cluster's is not.
    if matches!(*app.node.phase().borrow(), Phase::Waiting { is_outside_cluster: true, .. }) {
        health.issues.retain(|issue| issue.code != Code::NotFounded);
    }
    health
}

/// Returns the finding for a control node that has no leader.
pub(crate) fn leaderless(app: &App, why: &str, links: &ControlLinks) -> Issue {
    if app.is_removed() {
        control_nodes::removed(REMOVED.to_owned())
    } else if let Phase::Waiting { why, is_outside_cluster } = &*app.node.phase().borrow() {
        if *is_outside_cluster {
            control_nodes::outside_cluster(why.clone())
        } else {
            control_nodes::bootstrapping(Code::NoLeader, why.clone())
        }
    } else {
        control_nodes::no_leader(&app.published(), why, &members::members(app), links)
    }
}

fn leader(app: &App) -> Option<NodeId> {
    app.node.leadership().borrow().leader.as_ref().and_then(|leader| NodeId::new(&leader.name).ok())
}
