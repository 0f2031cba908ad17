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
use crate::api::handlers::{new_leader, security};
use crate::api::parameters::{Consistency, Params};
use crate::api::peers::Peers;
use crate::api::peers::leader_wait::LeaderWait;
use crate::api::response::{self, HandlerResult};
use crate::engine::health::cluster::LeaderReport;
use crate::engine::health::time_left::Outlook;
use crate::engine::health::{overload, restore, shedding, unheard};
use crate::engine::metadata::Metadata;

/// `GET /v1/troubles`. A stale read on a follower returns an empty report.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    new_leader::wait_for_contact(&app).await;
    let state = app.read(&params).await?;
    let report = match local(&app, &state).await {
        None if params.consistency()? == Consistency::Linearizable => Err(HttpError::not_leading_any_more()),
        report => Ok(report.unwrap_or_default()),
    };
    let report = report?;
    Ok(response::with_issues(response::ok(state.revision(), &report)?, "/troubles", report.findings))
}

/// Builds the report locally. Returns `None` on a follower.
pub(crate) async fn local(app: &Arc<App>, state: &Arc<Metadata>) -> Option<LeaderReport> {
    let (leader_view, led_for_ms) = (app.leader_view()?, app.coordinator.led_for_ms()?);
    let drains = stalls::drains(app, state, &leader_view).await;
    let (storage, collections) =
        (app.coordinator.storage_reports(state), app.coordinator.collection_reports());
    let assess = {
        let (state, leader_view) = (state.clone(), leader_view.clone());
        let now = app.now();
        let planned = app.coordinator.planned_transfers();
        move || LeaderReport {
            moving: Outlook::of(&state, &leader_view, &planned, now).moving(),
            ..LeaderReport::new(&state, &leader_view, &drains, (&storage, &collections), now)
        }
    };
    let mut report = app.assess(assess).await;
    if app.coordinator.is_overloaded() {
        report.findings.insert(0, overload::finding(app.node.name()));
    }
    if report.findings.iter().any(shedding::is_about_watermark) {
        let excesses = stalls::excesses(app, state, &leader_view).await;
        report.findings.iter_mut().for_each(|finding| shedding::add_prospect(finding, state, &excesses));
    }
    let (returns, refusals) = (recovery::returns(app, state), recovery::refusals(app));
    report.findings.extend(restore::findings(state, &leader_view, &returns, &refusals));
    report.findings.extend(app.nodes_ahead.finding());
    report.findings.extend(security::data_node_findings(app, state));
    report.findings.extend(unheard::of_links(state, &leader_view, led_for_ms));
    Some(report)
}

/// Fetches the leader's report.
///
/// # Errors
/// 503 if the leader doesn't respond.
pub(crate) async fn from_leader(app: &Arc<App>) -> Result<LeaderReport, HttpError> {
    let mut wait = LeaderWait::until(app, LeaderWait::deadline());
    loop {
        if let Some(report) = Peers::new(app).leader_report().await? {
            return Ok(report);
        }
        new_leader::wait_for_contact(app).await;
        let state = app.published();
        match local(app, &state).await {
            // This node has lost the leadership meanwhile. An empty report would hide all problems.
            None if state.founded().is_some() => wait.pause(HttpError::stopping).await?,
            report => return Ok(report.unwrap_or_default()),
        }
    }
}
