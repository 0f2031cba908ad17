//! Endpoints that plan, start, pause and resume rebalancing. This module also has the endpoints for the *rebalance policy*, which
//! holds the operator's settings for placing and moving copies.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::{Plan, RebalancePolicy, RebalanceRequest, WhatIfRequest};
use serde_json::json;

use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::extract::{JsonBody, NoBody, Write};
use crate::api::handlers::new_leader;
use crate::api::parameters::Params;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::migrations::{forecast, plan_rebalance, rebalance_options};
use crate::engine::metadata::{Answer, Command};
use crate::engine::placement;

/// A what-if plan starts no further round after this time, so that a follower that forwarded it is still waiting.
const WHAT_IF_BUDGET_MS: u64 = 5_000;

/// `POST /v1/rebalance`: computes a plan and, unless it is a dry run, queues its migrations.
/// The response lists the queued moves, and the next request plans the rest.
pub(crate) async fn rebalance(State(app): State<Arc<App>>, write: Write<RebalanceRequest>) -> HandlerResult {
    new_leader::wait_for_contact(&app).await;
    let state = app.linearizable_state().await?;
    if let Some(recorded) = App::recorded_outcome(&state, write.key.as_ref())? {
        return queued(recorded, None);
    }
    let leader_view = app.leader_view().ok_or_else(HttpError::no_leader)?;
    let (planned_from, options) =
        (state.clone(), rebalance_options(&state, &write.body, app.clock.wall_ms()));
    let plan = app
        .plan(move || placement::plan(&planned_from, &leader_view, planned_from.policy(), &options))
        .await?;
    if write.body.dry_run {
        return response::ok(state.revision(), &plan);
    }
    let command = plan_rebalance(&state, &plan, write.key.as_ref());
    queued(app.propose_for(&write.caller, write.key, command).await?, Some(plan))
}

/// Returns the plan with only the moves that were queued. Uses `planned` if the outcome has no recorded plan.
fn queued((revision, answer): (Revision, Answer), planned: Option<Plan>) -> HandlerResult {
    let Answer::Migrations { started, plan } = answer else {
        return Err(HttpError::unexpected("a rebalance"));
    };
    let mut plan = plan.or(planned).ok_or_else(|| HttpError::unexpected("a rebalance"))?;
    let moves = plan.moves.into_iter().zip(&started);
    plan.moves = moves.filter(|(_, started)| started.is_ok()).map(|(planned, _)| planned).collect();
    response::json(StatusCode::ACCEPTED, revision, &plan)
}

/// `POST /v1/rebalance/what-if`. It plans on another thread, from copies of the state and the leader view, so it holds no lock.
pub(crate) async fn what_if(State(app): State<Arc<App>>, body: JsonBody<WhatIfRequest>) -> HandlerResult {
    new_leader::wait_for_contact(&app).await;
    let state = app.linearizable_state().await?;
    let permit = app.limits.what_if_permit()?;
    let leader_view = app.leader_view().ok_or_else(HttpError::no_leader)?;
    let (clock, began) = (app.clock.clone(), app.now());
    let work = move || {
        let _permit = permit;
        let is_late = || clock.boot_ms().saturating_sub(began.boot_ms) >= WHAT_IF_BUDGET_MS;
        forecast(&state, &leader_view, &body.0, began.wall_ms, &is_late)
    };
    let forecast = app.plan(work).await??;
    response::ok(forecast.base_revision, &forecast)
}

/// `GET /v1/rebalance/policy`.
pub(crate) async fn policy(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    response::tagged(state.policy_revision(), response::ok(state.revision(), state.policy()))
}

/// `PUT /v1/rebalance/policy`.
pub(crate) async fn set_policy(State(app): State<Arc<App>>, write: Write<RebalancePolicy>) -> HandlerResult {
    let command = Command::SetPolicy { policy: write.body.clone(), if_match: write.if_match };
    let (revision, Answer::Policy { revision: of_policy }) =
        app.propose_for(&write.caller, write.key, command).await?
    else {
        return Err(HttpError::unexpected("a policy"));
    };
    response::tagged(of_policy, response::ok(revision, &write.body))
}

/// `POST /v1/rebalance/pause`.
pub(crate) async fn pause(State(app): State<Arc<App>>, write: Write<NoBody>) -> HandlerResult {
    set_paused(&app, write, true).await
}

/// `POST /v1/rebalance/resume`.
pub(crate) async fn resume(State(app): State<Arc<App>>, write: Write<NoBody>) -> HandlerResult {
    set_paused(&app, write, false).await
}

async fn set_paused(app: &App, write: Write<NoBody>, paused: bool) -> HandlerResult {
    let (revision, _) = app.propose_for(&write.caller, write.key, Command::SetPaused { paused }).await?;
    response::ok(revision, &json!({ "paused": paused, "revision": revision }))
}
