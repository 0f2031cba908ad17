//! The part of the cluster's health and status that only the leader knows.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::{Finding, Moving};
use serde::{Deserialize, Serialize};

use super::answer::{self, Answer};
use super::app::App;
use super::error::ApiError;
use super::limits::LARGE_BODY_LIMIT_BYTES;
use super::parameters::Params;
use super::{security, stalls, to_leader};
use crate::health::{data_nodes, drains};
use crate::metadata::Metadata;

/// The leader's report about the data nodes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LeaderReport {
    pub(super) troubles: Vec<Finding>,
    /// Nodes that announced their shutdown and have not returned.
    #[serde(default)]
    pub(super) stopped: Vec<NodeId>,
    #[serde(default)]
    pub(super) moving: Moving,
    /// How many data nodes can take copies.
    pub(super) takers: Option<usize>,
}

/// `GET /v1/troubles`. A stale read on a follower returns an empty report.
pub(super) async fn list(State(app): State<Arc<App>>, params: Params) -> Answer {
    let state = app.read(&params).await?;
    answer::ok(state.revision(), &leader_report(&app, &state).await)
}

/// Builds the report locally. It is empty on a follower.
pub(super) async fn leader_report(app: &Arc<App>, state: &Arc<Metadata>) -> LeaderReport {
    let Some(leader_view) = app.leader_view() else { return LeaderReport::default() };
    let mut troubles = data_nodes::troubles(state, &leader_view);
    troubles.extend(data_nodes::behind(state, &leader_view, app.now().wall_ms));
    for (node, drain) in stalls::drains(app, state, &leader_view).await {
        troubles.extend(drains::stalled(state, &node, &drain.blocked));
    }
    troubles.extend(drains::stalled_migrations(state, &leader_view, app.now()));
    troubles.extend(super::resume::recovery::leader_findings(app, state, &leader_view));
    troubles.extend(app.nodes_ahead.finding());
    troubles.extend(security::reasons_of_data_nodes(app, state));
    LeaderReport {
        troubles,
        takers: Some(data_nodes::takers(state, &leader_view)),
        stopped: data_nodes::stopped(state, &leader_view),
        moving: drains::moving(state, &leader_view),
    }
}

/// Fetches the leader's report. It is empty if the leader's build lacks the endpoint.
///
/// # Errors
/// 503 if the leader doesn't respond.
pub(super) async fn as_leader_knows(app: &Arc<App>) -> Result<LeaderReport, ApiError> {
    if app.leads() {
        return Ok(leader_report(app, &app.published()).await);
    }
    let response = to_leader::ask_leader(app, "/v1/troubles").await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(LeaderReport::default());
    }
    let bytes = axum::body::to_bytes(response.into_body(), LARGE_BODY_LIMIT_BYTES).await.unwrap_or_default();
    serde_json::from_slice(&bytes).map_err(|_| ApiError::no_leader())
}
