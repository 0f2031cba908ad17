//! Collects the inputs of [`crate::health`]: the state, the leader's report and each control node's self-report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::operator::{Finding, HealthReport, Moving};
use ruvector_cluster_protocol::wire::{HealthStatus, Member};
use ruvector_cluster_raft::{Phase, REMOVED};
use tokio::time::Instant;

use super::answer::{self, Answer};
use super::app::App;
use super::error::ApiError;
use super::parameters::{Consistency, Params};
use super::roll_call::{self, SelfReport};
use super::troubles::{self, LeaderReport};
use super::{members, security};
use crate::health::certificates::{self, TlsReport};
use crate::health::data_nodes;
use crate::health::{control_nodes, state::assess};
use crate::leader_view::LeaderView;
use crate::metadata::Metadata;

/// How long a health check waits for a leader. This covers many elections at the default timeout.
const LEADER_PATIENCE: Duration = Duration::from_secs(3);

/// The polling interval of `wait_for`. Health seldom depends on the replicated state alone, so watching it is not enough.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// `GET /v1/health`. Returns 200 for every health status. Without a leader the status is `unavailable`.
pub(super) async fn health(State(app): State<Arc<App>>, params: Params) -> Answer {
    let wanted = match params.given("wait_for") {
        None => None,
        Some("healthy") => Some(HealthStatus::Healthy),
        Some("degraded") => Some(HealthStatus::Degraded),
        Some(other) => {
            return Err(ApiError::malformed(format!(
                "query parameter `wait_for` is `healthy` or `degraded`, not {other:?}"
            )));
        }
    };
    let (wait, consistency) = (params.wait()?, params.consistency()?);
    let _permit = app.limits.stream()?;
    let deadline = Instant::now() + wait;
    loop {
        let (revision, health) = match consistency {
            Consistency::Stale => as_known_here(&app).await,
            Consistency::Linearizable => {
                let look = look(&app).await;
                (look.state.revision(), look.health)
            }
        };
        let met = wanted.is_none_or(|wanted| health.status <= wanted);
        if met || Instant::now() >= deadline || app.shutdown.is_cancelled() {
            return answer::ok(revision, &health);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The result of one health check.
pub(super) struct Look {
    pub(super) state: Arc<Metadata>,
    /// Names a leader only if a quorum has confirmed it.
    pub(super) health: HealthReport,
    pub(super) members: Vec<Member>,
    /// One entry per member. `None` if the member didn't respond.
    pub(super) reports: Vec<Option<SelfReport>>,
    pub(super) moving: Moving,
}

/// Queries the leader, and then the control nodes that the leader is in contact with. Without a leader, queries all of them.
pub(super) async fn look(app: &Arc<App>) -> Look {
    let asked = async {
        let confirmed = tokio::time::timeout(LEADER_PATIENCE, app.node.read_index()).await;
        confirmed.map_err(|_| ApiError::no_leader())??;
        let (members, known) =
            tokio::try_join!(members::as_leader_knows(app), troubles::as_leader_knows(app))?;
        Ok((leader(app).ok_or_else(ApiError::no_leader)?, members, known))
    };
    let (leader, members, known): (Result<_, ApiError>, _, _) = match asked.await {
        Ok((leader, members, known)) => (Ok(leader), members, known),
        Err(error) => {
            let unconfirmed = |member| Member { matched: None, last_contact_ms: None, ..member };
            (
                Err(error),
                members::members(app).into_iter().map(unconfirmed).collect(),
                LeaderReport::default(),
            )
        }
    };
    let (state, moving) = (app.published(), known.moving);
    let unheard = control_nodes::unheard(leader.as_ref().ok(), &members);
    let reports = roll_call::ask(app, &members, &unheard).await;
    let silent = members.iter().zip(&reports).filter(|(_, report)| report.is_none());
    let silent: Vec<&Member> = silent.map(|(member, _)| member).collect();
    let leader = leader.map_err(|error| {
        leaderless(
            app,
            &format!(
                "the control cluster does not answer: {}",
                error.detail.trim_end_matches("; nothing was done")
            ),
            &silent,
        )
    });
    let tls = members.iter().zip(&reports);
    let tls = tls.filter_map(|(member, report)| Some((&member.id, report.as_ref()?.tls.as_ref()?))).collect();
    let mut health = judge(app, &state, leader, &members, known, &tls);
    health.extend(reports.iter().flatten().flat_map(|report| report.findings.clone()));
    Look { state, health, members, reports, moving }
}

/// Assesses health from local state only, without contacting other nodes.
pub(super) async fn as_known_here(app: &Arc<App>) -> (Revision, HealthReport) {
    let state = app.published();
    let known = troubles::leader_report(app, &state).await;
    let leader = leader(app).filter(|_| !app.is_removed());
    let leader = leader.ok_or_else(|| leaderless(app, "no control node is known to lead", &[]));
    let own = NodeId::new(app.node.name()).ok().zip(security::tls_report(app));
    let tls = own.iter().map(|(id, report)| (id, report)).collect();
    (state.revision(), judge(app, &state, leader, &members::members(app), known, &tls))
}

fn judge(
    app: &App,
    state: &Metadata,
    leader: Result<NodeId, Finding>,
    members: &[Member],
    known: LeaderReport,
    tls: &BTreeMap<&NodeId, &TlsReport>,
) -> HealthReport {
    let heard_of = app.coordinator.heard_of().without(&known.stopped);
    let takers = known.takers.unwrap_or_else(|| data_nodes::takers(state, &LeaderView::default()));
    let mut health = assess(
        state,
        leader.as_ref().ok().cloned(),
        members,
        &heard_of,
        (known.troubles, takers),
        app.clock.wall_ms(),
    );
    let (findings, mut lost) = certificates::compare(members, health.leader.as_ref(), tls);
    health.extend(findings);
    lost.extend(control_nodes::unheard(health.leader.as_ref(), members));
    health.failures_tolerated = control_nodes::failures_tolerated(members, &lost);
    if leader.is_ok() {
        let most_voters = state.members().map_or(0, |row| row.most_voters);
        health.extend(control_nodes::redundancy(members, health.failures_tolerated, most_voters));
    }
    if let Err(leaderless) = leader {
        (health.status, health.failures_tolerated) = (HealthStatus::Unavailable, 0);
        health.reasons.insert(0, leaderless);
    }
    health.extend(roll_call::own(app).findings);
    health
}

/// Returns the finding for a control node that has no leader.
pub(super) fn leaderless(app: &App, why: &str, silent: &[&Member]) -> Finding {
    if app.is_removed() {
        control_nodes::removed(REMOVED.to_owned())
    } else if let Phase::Waiting { why } = &*app.node.phase().borrow() {
        control_nodes::founding("no_leader", why.clone())
    } else {
        control_nodes::no_leader(why, silent)
    }
}

fn leader(app: &App) -> Option<NodeId> {
    app.node.leadership().borrow().leader.as_ref().and_then(|leader| NodeId::new(&leader.name).ok())
}
