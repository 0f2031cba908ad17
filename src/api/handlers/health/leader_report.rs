//! Provides the leader's report. The leader builds the report, and a follower fetches it from the leader.
//!
//! The *leader's report* is the part of the cluster's health and status that only the leader knows, such as a full disk on a live
//! data node.

use std::sync::Arc;

use axum::extract::State;

use super::stalls;
use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::extract::parameters::Params;
use crate::api::handlers::resume::recovery;
use crate::api::handlers::security;
use crate::api::peers::messages::LeaderReport;
use crate::api::response::{self, HandlerResult};
use crate::health::{damage, data_nodes, drains, newest_copy, splits};
use crate::metadata::Metadata;

/// `GET /v1/troubles`. A stale read on a follower returns an empty report.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    response::ok(state.revision(), &local(&app, &state).await)
}

/// Builds the report locally. It is empty on a follower.
pub(crate) async fn local(app: &Arc<App>, state: &Arc<Metadata>) -> LeaderReport {
    let Some(leader_view) = app.leader_view() else { return LeaderReport::default() };
    let mut findings = data_nodes::findings(state, &leader_view);
    findings.extend(data_nodes::behind(state, &leader_view, app.now().wall_ms));
    for (node, drain) in stalls::drains(app, state, &leader_view).await {
        findings.extend(drains::stalled(state, &node, &drain.blocked));
    }
    findings.extend(drains::stalled_migrations(state, &leader_view, app.now()));
    findings.extend(splits::findings(state, &leader_view, app.now()));
    findings.extend(damage::findings(state, &leader_view, &app.damage.reports(state), app.now().wall_ms));
    findings.extend(recovery::leader_findings(app, state, &leader_view));
    findings.extend(app.nodes_ahead.finding());
    findings.extend(security::data_node_findings(app, state));
    LeaderReport {
        findings,
        eligible_targets: Some(data_nodes::eligible_targets(state, &leader_view)),
        newest_copies: newest_copy::summary(state, &leader_view, state.shards()),
        stopped: data_nodes::stopped(state, &leader_view),
        moving: drains::moving(state, &leader_view),
    }
}

/// Fetches the leader's report. It is empty if the leader's build lacks the endpoint.
///
/// # Errors
/// 503 if the leader doesn't respond.
pub(crate) async fn from_leader(app: &Arc<App>) -> Result<LeaderReport, ApiError> {
    match app.peers().leader_report().await? {
        Some(report) => Ok(report),
        None => Ok(local(app, &app.published()).await),
    }
}
