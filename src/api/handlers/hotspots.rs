//! `GET /v1/hotspots`: lists the shards and nodes that carry more than their share of the load, and what the coordinator
//! will do about them.

use std::sync::Arc;

use axum::extract::State;

use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::handlers::new_leader;
use crate::api::response::{self, HandlerResult};
use crate::engine::placement;

/// `GET /v1/hotspots`. Only the leader has load data, so stale reads are not supported.
pub(crate) async fn hotspots(State(app): State<Arc<App>>) -> HandlerResult {
    new_leader::wait_for_contact(&app).await;
    let state = app.linearizable_state().await?;
    let leader_view = app.leader_view().ok_or_else(HttpError::no_leader)?;
    let now = app.now();
    let from = state.clone();
    let hotspots = app.plan(move || placement::hotspots(&from, &leader_view, now)).await?;
    response::ok(state.revision(), &hotspots)
}
