//! Endpoints for data nodes: registration, heartbeats, drain and maintenance.

pub(crate) mod ahead;
mod heartbeat;
mod registration;

use self::registration::Registration;
use std::sync::Arc;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{NodeId, Revision, check_host_port};
use ruvector_cluster_protocol::wire::{
    Checkpoints, DrainRequest, Intent, MaintenanceRequest, PatchNodeRequest, RegisterResponse,
};
use serde::Serialize;
use serde_json::json;

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ApiError, Code, bootstrapped};
use crate::api::extract::parameters::{Params, node_id};
use crate::api::extract::{Existence, NoBody, Write};
use crate::api::handlers::health::stalls;
use crate::api::handlers::resume::recovery;
use crate::api::handlers::rows;
use crate::api::peers::read_queue::RowView;
use crate::api::response::{self, HandlerResult, Page};
use crate::health::{drain_plan, must_stop, newest_copy};
use crate::metadata::{
    Answer, Command, DRAIN_OUTLASTS_MAINTENANCE, Register, Rejection, RejectionCode, RequestKey, Wish,
    end_the_drain,
};

pub(crate) use ahead::NodesAhead;
pub(crate) use heartbeat::{LeaseRenewal, heartbeat};

/// The maximum number of registered data nodes: ten times the largest cluster that was measured. Each is a row that every control
/// node stores, and that planning iterates over.
const MAX_DATA_NODES: usize = 100_000;

/// `GET /v1/nodes`.
pub(crate) async fn list(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let page = Page::of(&params)?;
    let after: Option<NodeId> = page.after_parsed()?;
    let state = app.read(&params).await?;
    let (leader_view, boot_ms) = (app.leader_view(), app.clock.boot_ms());
    let mut drains = match &leader_view {
        Some(leader_view) => stalls::drains(&app, &state, leader_view).await,
        None => Default::default(),
    };
    let rows = state.nodes().filter(|row| after.as_ref().is_none_or(|after| row.id > *after));
    let nodes = rows.filter(|row| rows::is_in_location(row, &params)).map(|row| {
        let view = leader_view.as_ref().map(|leader_view| rows::of_node(&state, row, leader_view, boot_ms));
        let mut node = rows::node(&state, row, view.unwrap_or_default());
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
    let unknown = || ApiError::not_found(format!("data node {id}"));
    if let Some(RowView::Node(view)) = from_leader {
        let state = app.published();
        let row = state.node(&id).ok_or_else(unknown)?;
        return response::tagged(
            row.revision,
            response::ok(state.revision(), &rows::node(&state, row, view)),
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

/// `PUT /v1/nodes/{id}`.
pub(crate) async fn register(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    registration: Registration,
) -> HandlerResult {
    let id = node_id(&id)?;
    ahead::check_registration(&app, &id, registration.seen()).await?;
    let write = registration.admit(&app.published())?;
    let body = write.body;
    check_host_port(&body.addr).map_err(|why| ApiError::invalid(format!("field `addr`: {why}")))?;
    if let Some(existence) = write.existence {
        Box::pin(check_existence(&app, &write.caller, &id, existence, write.key.as_ref())).await?;
    }
    // Scoped, so that the request doesn't pin this state while it waits for the commit.
    let (another_store, must_stop_addr) = {
        let state = app.published();
        let row = state.node(&id);
        check_node_limit(row.is_some(), state.num_nodes())?;
        let replaced = row.filter(|row| row.store_id != body.store_id);
        (replaced.is_some(), replaced.and_then(|row| must_stop::for_new_store(&state, row)))
    };
    let lease_over = if another_store { app.coordinator.lease_over(&id) } else { None };
    let (fence, lease_over_of) = lease_over.unzip();
    let caller = write.caller.or_node(&id);
    let command = Command::Register(Register {
        node: id.clone(),
        addr: body.addr,
        store_id: body.store_id,
        zone: body.zone,
        rack: body.rack,
        labels: body.labels,
        capacity: body.capacity,
        capacity_bytes: body.capacity_bytes,
        accept_data_loss: body.accept_data_loss,
        lease_over_of,
        if_match: write.if_match,
    });
    let proposed = app.propose_fenced(&caller, write.key, fence, command).await;
    let (revision, answer) = proposed.map_err(|error| explain_loss(&app, &id, error))?;
    let Answer::Registered { node: row } = answer else {
        return Err(ApiError::unexpected("a registration"));
    };
    if let Some(addr) = &must_stop_addr {
        tracing::warn!(
            node = %row.id,
            %addr,
            "a data node registered with a new store and accepted the loss of data; stop its previous process, which may \
             still acknowledge writes that will be lost"
        );
    }
    let is_restored = app.state.borrow().restored().is_some();
    if is_restored {
        Box::pin(recovery::observe_registration(&app, &caller, &row.id, row.incarnation)).await?;
    }
    app.coordinator.observe_registration(&row.id, row.incarnation);
    let state = app.published();
    let founded = bootstrapped(&state)?;
    let response = RegisterResponse {
        node: rows::node_now(&app, &state, &row).node,
        incarnation: row.incarnation,
        lease_ms: founded.settings.lease_ms,
        heartbeat_interval_ms: founded.settings.heartbeat_interval_ms,
        generation: founded.generation,
        revision,
        assigned_revision: row.assigned_revision,
    };
    let checkpoints = app.coordinator.checkpoints_of(&row.id);
    let registered = Registered { response, checkpoints, must_stop_addr, ignored: write.ignored };
    response::tagged(row.revision, response::ok(revision, &registered))
}

/// Extends a `last_copy` error, which suggests accepting the loss of data. Adds the other copies of the
/// node's shards, and the process that must be stopped.
fn explain_loss(app: &App, node: &NodeId, mut error: ApiError) -> ApiError {
    if error.code == Code::Rejected(RejectionCode::LastCopy) {
        let state = app.published();
        let shards = state.shards_of(node).filter_map(|shard| state.shard(shard));
        if let Some(copies) = app.leader_view().and_then(|view| newest_copy::summary(&state, &view, shards)) {
            error.detail += &format!(". To keep more data, first run `shards force-primary` with {copies}");
        }
        let addr = state.node(node).and_then(|row| must_stop::for_new_store(&state, row));
        let process = addr.map(|addr| format!("the node's previous process, which had the address {addr}"));
        error.detail = must_stop::with_warning(&error.detail, process);
    }
    error
}

/// The response to a registration. It lists the ignored fields, so that a misspelled field is noticed.
#[derive(Serialize, schemars::JsonSchema)]
pub(crate) struct Registered {
    #[serde(flatten)]
    response: RegisterResponse,
    /// What the node must have on disk, unless its disk was rolled back.
    checkpoints: Checkpoints,
    /// After an accepted data loss: the address of the node's previous process. If that process still runs, cut off from the
    /// control cluster, it acknowledges writes that are lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    must_stop_addr: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// Checks `If-Match: *` and `If-None-Match: *`. Two concurrent first registrations may both pass. That is safe, because apply
/// gives a registered name to another store only after its lease has expired.
async fn check_existence(
    app: &App,
    caller: &Caller,
    id: &NodeId,
    existence: Existence,
    key: Option<&RequestKey>,
) -> Result<(), ApiError> {
    let state = app.read_linearizable().await?;
    let detail = match (existence, state.node(id)) {
        (Existence::Required, None) => format!("header `If-Match`: there is no node {id} yet"),
        (Existence::Forbidden, Some(row)) => {
            format!("header `If-None-Match`: {id} is registered, at revision {}", row.revision)
        }
        (Existence::Required, Some(_)) | (Existence::Forbidden, None) => return Ok(()),
    };
    if App::recorded_outcome(&state, key)?.is_some() {
        return Ok(());
    }
    let rejection = Rejection { code: RejectionCode::PreconditionFailed, detail };
    app.reject(caller, key.cloned(), rejection).await.map(drop)
}

/// Enforces the node limit before proposing. Concurrent registrations may exceed it together.
fn check_node_limit(is_registered: bool, registered: usize) -> Result<(), ApiError> {
    if is_registered || registered < MAX_DATA_NODES {
        return Ok(());
    }
    Err(ApiError::invalid(format!(
        "{MAX_DATA_NODES} data nodes are registered, which is the limit: remove those that will not come back"
    )))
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
    let state = app.read_linearizable().await?;
    if let Some(recorded) = App::recorded_outcome(&state, write.key.as_ref())? {
        return node_response(&app, recorded);
    }
    let leader_view = app.leader_view().ok_or_else(ApiError::no_leader)?;
    let (planned_from, draining, now_ms) = (state.clone(), node.clone(), app.clock.wall_ms());
    let planned = app.plan(move || drain_plan::plan(&planned_from, &leader_view, &draining, now_ms)).await?;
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
    let maintenance = Wish::Maintain { duration_ms: write.body.duration_ms };
    loop {
        let state = app.read_linearizable().await?;
        if let Some(recorded) = App::recorded_outcome(&state, write.key.as_ref())? {
            return node_response(&app, recorded);
        }
        let row = state.node(&node);
        if matches!(row.map(|row| row.intent), Some(Intent::Draining | Intent::Drained)) {
            return node_response(&app, app.reject(&write.caller, write.key, end_the_drain(&node)).await?);
        }
        // Don't overwrite a drain that starts concurrently. Apply enforces this once all control nodes support the rule.
        let is_enforced = state.command_version() >= DRAIN_OUTLASTS_MAINTENANCE;
        let as_seen = write.if_match.or(row.map(|row| row.revision).filter(|_| !is_enforced));
        match set_intent(&app, &write.caller, node.clone(), as_seen, write.key.clone(), maintenance).await {
            // Retry: the client didn't set this precondition, and no idempotency key has recorded the rejection.
            Err(ApiError { code: Code::Rejected(RejectionCode::PreconditionFailed), .. })
                if write.if_match.is_none() && write.key.is_none() => {}
            result => return result,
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
    let Answer::Node { node: row } = answer else { return Err(ApiError::unexpected("a node update")) };
    let node = rows::node_now(app, &app.published(), &row);
    response::tagged(row.revision, response::ok(revision, &node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_data_nodes_is_bounded() {
        assert!(check_node_limit(false, MAX_DATA_NODES - 1).is_ok());
        assert!(check_node_limit(true, MAX_DATA_NODES).is_ok(), "it registers again");
        let refused = check_node_limit(false, MAX_DATA_NODES).unwrap_err();
        assert_eq!(refused.status().as_u16(), 422);
    }
}
