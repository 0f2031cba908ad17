//! `GET /v1/resources`: lists each data node's memory, disk and load, now and after the coordinator's current plan.

use std::sync::Arc;

use axum::extract::State;

use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::handlers::new_leader;
use crate::api::response::{self, HandlerResult};
use crate::engine::coordinator;

/// `GET /v1/resources`. Each request runs the planner. Only the leader has the nodes' reports, so stale reads are not supported.
pub(crate) async fn resources(State(app): State<Arc<App>>) -> HandlerResult {
    new_leader::wait_for_contact(&app).await;
    let state = app.linearizable_state().await?;
    let leader_view = app.leader_view().ok_or_else(HttpError::no_leader)?;
    let now = app.now();
    let from = state.clone();
    let resources = app.plan(move || coordinator::resources(&from, &leader_view, now)).await?;
    response::ok(state.revision(), &resources)
}
