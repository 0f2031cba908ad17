//! Provides the leader's report. The leader builds the report, and a follower fetches it from the leader.
//!
//! The *leader's report* is the part of the cluster's health and status that only the leader knows, such as a full disk on a live
//! data node.

use std::sync::Arc;

use axum::extract::State;

use super::stalls;
use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::handlers::resume::recovery;
use crate::api::handlers::security;
use crate::api::parameters::Params;
use crate::api::peers::Peers;
use crate::api::response::{self, HandlerResult};
use crate::health::cluster::LeaderReport;
use crate::health::restore;
use crate::metadata::Metadata;

/// `GET /v1/troubles`. A stale read on a follower returns an empty report.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    response::ok(state.revision(), &local(&app, &state).await)
}

/// Builds the report locally. It is empty on a follower.
pub(crate) async fn local(app: &Arc<App>, state: &Arc<Metadata>) -> LeaderReport {
    let Some(leader_view) = app.leader_view() else { return LeaderReport::default() };
    let drains = stalls::drains(app, state, &leader_view).await;
    let (storage, collections) =
        (app.coordinator.storage_reports(state), app.coordinator.collection_reports());
    let mut report = LeaderReport::new(state, &leader_view, &drains, (&storage, &collections), app.now());
    let (returns, refusals) = (recovery::returns(app, state), recovery::refusals(app));
    report.findings.extend(restore::findings(state, &leader_view, &returns, &refusals));
    report.findings.extend(app.nodes_ahead.finding());
    report.findings.extend(security::data_node_findings(app, state));
    report
}

/// Fetches the leader's report. It is empty if the leader's build lacks the endpoint.
///
/// # Errors
/// 503 if the leader doesn't respond.
pub(crate) async fn from_leader(app: &Arc<App>) -> Result<LeaderReport, HttpError> {
    match Peers::new(app).leader_report().await? {
        Some(report) => Ok(report),
        None => Ok(local(app, &app.published()).await),
    }
}
