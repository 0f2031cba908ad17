//! Endpoints for data nodes: registration, heartbeats, drain and maintenance.

mod heartbeat;
mod registration;
mod starting;

use std::sync::Arc;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{DrainRequest, Intent, MaintenanceRequest, PatchNodeRequest};
use serde_json::json;

use crate::admission::nodes::plan_maintenance;
use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{NoBody, Write};
use crate::api::handlers::health::stalls;
use crate::api::handlers::{new_leader, rows};
use crate::api::local::read_queue::RowView;
use crate::api::parameters::{Consistency, Params, node_id};
use crate::api::response::{self, HandlerResult, Page};
use crate::coordinator::release;
use crate::health::drain_plan::{self, Undrainable};
use crate::metadata::{Answer, Command, Op, Rejection, RejectionCode, RequestKey, Wish};

pub(crate) use heartbeat::{LeaseRenewal, heartbeat};
pub(crate) use registration::{Registered, register};
pub(crate) use starting::starting;

/// `GET /v1/nodes`.
pub(crate) async fn list(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let page = Page::of(&params)?;
    let after: Option<NodeId> = page.after_parsed()?;
    new_leader::wait_for_contact(&app).await;
    let state = app.read(&params).await?;
    let (leader_view, boot_ms) = (app.leader_view(), app.clock.boot_ms());
    if leader_view.is_none() && params.consistency()? == Consistency::Linearizable {
        return Err(HttpError::not_leading_any_more());
    }
    let mut drains = match &leader_view {
        Some(leader_view) => stalls::drains(&app, &state, leader_view).await,
        None => Default::default(),
    };
    let rows = state.nodes().filter(|row| after.as_ref().is_none_or(|after| row.id > *after));
    let nodes = rows.filter(|row| rows::is_in_location(row, &params)).map(|row| {
        let view = leader_view.as_ref().map(|leader_view| rows::of_node(&state, row, leader_view, boot_ms));
        let mut node = rows::node(&state, row, view.unwrap_or_default(), app.clock.wall_ms());
        node.drain = drains.remove(&row.id);
        node
    });
    page.list(state.revision(), "nodes", nodes, |last| last.node.id.to_string())
}

/// `GET /v1/nodes/{id}`.
pub(crate) async fn get(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    from_leader: Option<RowView>,
    params: Params,
) -> HandlerResult {
    let id = node_id(&id)?;
    let unknown = || HttpError::not_found(format!("data node {id}"));
    if let Some(RowView::Node(view)) = from_leader {
        let state = app.published();
        let row = state.node(&id).ok_or_else(unknown)?;
        return response::tagged(
            row.revision,
            response::ok(state.revision(), &rows::node(&state, row, view, app.clock.wall_ms())),
        );
    }
    let state = app.read(&params).await?;
    let row = state.node(&id).ok_or_else(unknown)?;
    let mut node = rows::node_now(&app, &state, row);
    if row.intent == Intent::Draining
        && let Some(leader_view) = app.leader_view()
    {
        node.drain = stalls::drains(&app, &state, &leader_view).await.remove(&id);
    }
    response::tagged(row.revision, response::ok(state.revision(), &node))
}

/// `PATCH /v1/nodes/{id}`.
pub(crate) async fn patch(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<PatchNodeRequest>,
) -> HandlerResult {
    let node = node_id(&id)?;
    let command = Command::PatchNode { node, if_match: write.if_match, patch: write.body };
    let committed = app.propose_for(&write.caller, write.key, command).await?;
    node_response(&app, committed)
}

/// `DELETE /v1/nodes/{id}`.
pub(crate) async fn delete(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    let node = node_id(&id)?;
    let state = app.published();
    let is_match = |wanted| state.node(&node).is_some_and(|row| row.revision == wanted);
    if let Some(leader_view) = app.leader_view().filter(|_| write.if_match.is_none_or(is_match)) {
        for command in release::before_removal(&state, &leader_view, &node) {
            app.propose_for(&write.caller, None, Op::Collection(command)).await?;
        }
    }
    let (revision, _) = app
        .propose_for(&write.caller, write.key, Command::DeleteNode { node, if_match: write.if_match })
        .await?;
    response::ok(revision, &json!({ "revision": revision }))
}

/// `POST /v1/nodes/{id}/drain`. With `dry_run`, only returns the plan.
pub(crate) async fn drain(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<DrainRequest>,
) -> HandlerResult {
    let node = node_id(&id)?;
    new_leader::wait_for_contact(&app).await;
    let state = app.linearizable_state().await?;
    if let Some(recorded) = App::recorded_outcome(&state, write.key.as_ref())? {
        return node_response(&app, recorded);
    }
    let leader_view = app.leader_view().ok_or_else(HttpError::no_leader)?;
    let (planned_from, draining, now_ms) = (state.clone(), node.clone(), app.clock.wall_ms());
    let planned = app.plan(move || drain_plan::plan(&planned_from, &leader_view, &draining, now_ms)).await?;
    let planned = match planned {
        // Not recorded under the key, so that a retry is checked again.
        Err(refused) if refused.is_transient => {
            return Err(HttpError::new(ErrorCode::NotYet, refused.detail));
        }
        planned => planned.map_err(|Undrainable { code, detail, .. }| Rejection { code, detail }),
    };
    if write.body.dry_run {
        return response::ok(state.revision(), &planned?);
    }
    match planned {
        Ok(_) => set_intent(&app, &write.caller, node, write.if_match, write.key, Wish::Drain).await,
        Err(rejection) => node_response(&app, app.reject(&write.caller, write.key, rejection).await?),
    }
}

/// `DELETE /v1/nodes/{id}/drain`: lets the node take copies again. A node that is not draining or drained is returned unchanged.
pub(crate) async fn end_drain(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    set_intent(&app, &write.caller, node_id(&id)?, write.if_match, write.key, Wish::EndDrain).await
}

/// `POST /v1/nodes/{id}/maintenance`.
pub(crate) async fn maintain(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<MaintenanceRequest>,
) -> HandlerResult {
    let node = node_id(&id)?;
    loop {
        let state = app.linearizable_state().await?;
        if let Some(recorded) = App::recorded_outcome(&state, write.key.as_ref())? {
            return node_response(&app, recorded);
        }
        let command = match plan_maintenance(&state, &node, write.body.duration_ms, write.if_match) {
            Ok(command) => command,
            Err(rejection) => {
                return node_response(&app, app.reject(&write.caller, write.key, rejection).await?);
            }
        };
        match app.propose_for(&write.caller, write.key.clone(), command).await {
            // Retry: the client didn't set this precondition, and no idempotency key has recorded the rejection.
            Err(HttpError { code: ErrorCode::Rejected(RejectionCode::PreconditionFailed), .. })
                if write.if_match.is_none() && write.key.is_none() => {}
            result => return node_response(&app, result?),
        }
    }
}

/// `DELETE /v1/nodes/{id}/maintenance`: ends maintenance. A node that is not in maintenance is returned unchanged.
pub(crate) async fn end_maintenance(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    set_intent(&app, &write.caller, node_id(&id)?, write.if_match, write.key, Wish::EndMaintenance).await
}

async fn set_intent(
    app: &App,
    caller: &Caller,
    node: NodeId,
    if_match: Option<Revision>,
    key: Option<RequestKey>,
    change: Wish,
) -> HandlerResult {
    let committed = app.propose_for(caller, key, Command::SetIntent { node, if_match, wish: change }).await?;
    node_response(app, committed)
}

/// Returns the node as it was right after the change, even to a later retry.
fn node_response(app: &App, (revision, answer): (Revision, Answer)) -> HandlerResult {
    let Answer::Node { node: row } = answer else { return Err(HttpError::unexpected("a node update")) };
    let node = rows::node_now(app, &app.published(), &row);
    response::tagged(row.revision, response::ok(revision, &node))
}
