//! Endpoints for data nodes: registration, heartbeats, drain and maintenance.

mod ahead;
mod heartbeat;

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{NodeId, Revision, check_host_port};
use ruvector_cluster_protocol::wire::{
    Checkpoints, DrainRequest, Intent, MaintenanceRequest, PatchNodeRequest, RegisterRequest,
    RegisterResponse,
};
use serde::Serialize;
use serde_json::json;

use super::answer::{self, Page};
use super::app::App;
use super::drain;
use super::error::founded;
use super::error::{ApiError, Code};
use super::extract::{NoBody, Only, Write};
use super::parameters::{Params, node_id};
use super::read_queue::{FromLeader, RowView};
use super::{rows, stalls};
use crate::metadata::{
    Answer, Command, DRAIN_OUTLASTS_MAINTENANCE, Register, Rejection, RejectionCode, RequestKey, Wish,
    end_the_drain,
};

pub(super) use ahead::NodesAhead;
pub(super) use heartbeat::{Renewed, heartbeat};

/// The maximum number of registered data nodes: ten times the largest cluster that was measured. Each is a row that every control
/// node stores, and that planning iterates over.
const MAX_DATA_NODES: usize = 100_000;

/// `GET /v1/nodes`.
pub(super) async fn list(State(app): State<Arc<App>>, params: Params) -> answer::Answer {
    let page = Page::of(&params)?;
    let after: Option<NodeId> = page.after_parsed()?;
    let state = app.read(&params).await?;
    let (leader_view, boot_ms) = (app.leader_view(), app.clock.boot_ms());
    let mut drains = match &leader_view {
        Some(leader_view) => stalls::drains(&app, &state, leader_view).await,
        None => Default::default(),
    };
    let rows = state.nodes().filter(|row| after.as_ref().is_none_or(|after| row.id > *after));
    let nodes = rows.filter(|row| rows::is_in_place(row, &params)).map(|row| {
        let known = leader_view.as_ref().map(|leader_view| rows::of_node(row, leader_view, boot_ms));
        let mut node = rows::node(&state, row, known.unwrap_or_default());
        node.drain = drains.remove(&row.id);
        node
    });
    page.list(state.revision(), "nodes", nodes, |last| last.node.id.to_string())
}

/// `GET /v1/nodes/{id}`.
pub(super) async fn get(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    heard: Option<Extension<FromLeader>>,
    params: Params,
) -> answer::Answer {
    let id = node_id(&id)?;
    let unknown = || ApiError::not_found(format!("data node {id}"));
    if let Some(Extension(FromLeader(RowView::Node(known)))) = heard {
        let state = app.published();
        let row = state.node(&id).ok_or_else(unknown)?;
        return answer::tagged(row.revision, answer::ok(state.revision(), &rows::node(&state, row, known)));
    }
    let state = app.read(&params).await?;
    let row = state.node(&id).ok_or_else(unknown)?;
    let mut node = rows::node_now(&app, &state, row);
    if row.intent == Intent::Draining
        && let Some(leader_view) = app.leader_view()
    {
        node.drain = stalls::drains(&app, &state, &leader_view).await.remove(&id);
    }
    answer::tagged(row.revision, answer::ok(state.revision(), &node))
}

/// `PUT /v1/nodes/{id}`.
pub(super) async fn register(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<RegisterRequest>,
) -> answer::Answer {
    let id = node_id(&id)?;
    let body = write.body;
    check_host_port(&body.addr).map_err(|why| ApiError::invalid(format!("field `addr`: {why}")))?;
    check_existence(&app, &id, write.only, write.key.as_ref()).await?;
    let known = app.published();
    check_room(known.node(&id).is_some(), known.num_nodes())?;
    let another_store = known.node(&id).is_some_and(|row| row.store_id != body.store_id);
    let lease_over = if another_store { app.coordinator.lease_over(&id) } else { None };
    let (fence, lease_over_of) = lease_over.unzip();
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
    let (revision, answer) = app.propose_as(format!("node:{id}"), write.key, fence, command).await?;
    let Answer::Registered { node: row } = answer else {
        return Err(ApiError::unexpected("a registration"));
    };
    super::resume::recovery::note_registration(&app, &row.id, row.incarnation).await?;
    app.coordinator.observe_registration(&row.id, row.incarnation);
    let state = app.published();
    let founded = founded(&state)?;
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
    answer::tagged(
        row.revision,
        answer::ok(revision, &Registered { response, checkpoints, ignored: write.ignored }),
    )
}

/// The response to a registration. It lists the ignored fields, so that a misspelled field is noticed.
#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct Registered {
    #[serde(flatten)]
    response: RegisterResponse,
    /// What the node must have on disk, unless its disk was rolled back.
    checkpoints: Checkpoints,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// Checks `If-Match: *` and `If-None-Match: *`. Two concurrent first registrations may both pass. That is safe, because apply
/// gives a registered name to another store only after its lease has expired.
async fn check_existence(
    app: &App,
    id: &NodeId,
    only: Option<Only>,
    key: Option<&RequestKey>,
) -> Result<(), ApiError> {
    let Some(only) = only else { return Ok(()) };
    let state = app.read_linearizable().await?;
    let detail = match (only, state.node(id)) {
        (Only::Known, None) => format!("header `If-Match`: there is no node {id} yet"),
        (Only::New, Some(row)) => {
            format!("header `If-None-Match`: {id} is registered, at revision {}", row.revision)
        }
        (Only::Known, Some(_)) | (Only::New, None) => return Ok(()),
    };
    if App::earlier(&state, key)?.is_some() {
        return Ok(());
    }
    let rejection = Rejection { code: RejectionCode::PreconditionFailed, detail };
    app.refuse(key.cloned(), rejection).await.map(drop)
}

/// Enforces the node limit before proposing. Concurrent registrations may exceed it together.
fn check_room(is_registered: bool, registered: usize) -> Result<(), ApiError> {
    if is_registered || registered < MAX_DATA_NODES {
        return Ok(());
    }
    Err(ApiError::invalid(format!(
        "{MAX_DATA_NODES} data nodes are registered, and no more can be: delete those that will not come back"
    )))
}

/// `PATCH /v1/nodes/{id}`.
pub(super) async fn patch(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<PatchNodeRequest>,
) -> answer::Answer {
    let node = node_id(&id)?;
    let command = Command::PatchNode { node, if_match: write.if_match, patch: write.body };
    let committed = app.propose(write.key, command).await?;
    answer_node(&app, committed)
}

/// `DELETE /v1/nodes/{id}`.
pub(super) async fn delete(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> answer::Answer {
    let node = node_id(&id)?;
    let (revision, _) =
        app.propose(write.key, Command::DeleteNode { node, if_match: write.if_match }).await?;
    answer::ok(revision, &json!({ "revision": revision }))
}

/// `POST /v1/nodes/{id}/drain`. With `dry_run`, only returns the plan.
pub(super) async fn drain(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<DrainRequest>,
) -> answer::Answer {
    let node = node_id(&id)?;
    let state = app.read_linearizable().await?;
    if let Some(earlier) = App::earlier(&state, write.key.as_ref())? {
        return answer_node(&app, earlier);
    }
    let leader_view = app.leader_view().ok_or_else(ApiError::no_leader)?;
    let (planned_from, draining, now_ms) = (state.clone(), node.clone(), app.clock.wall_ms());
    let planned = app.plan(move || drain::plan(&planned_from, &leader_view, &draining, now_ms)).await?;
    if write.body.dry_run {
        return answer::ok(state.revision(), &planned?);
    }
    match planned {
        Ok(_) => wish(&app, node, write.if_match, write.key, Wish::Drain).await,
        Err(rejection) => answer_node(&app, app.refuse(write.key, rejection).await?),
    }
}

/// `DELETE /v1/nodes/{id}/drain`: lets the node take copies again. A node that is not draining or drained is returned unchanged.
pub(super) async fn end_drain(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> answer::Answer {
    wish(&app, node_id(&id)?, write.if_match, write.key, Wish::EndDrain).await
}

/// `POST /v1/nodes/{id}/maintenance`.
pub(super) async fn maintain(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<MaintenanceRequest>,
) -> answer::Answer {
    let node = node_id(&id)?;
    let asked = Wish::Maintain { duration_ms: write.body.duration_ms };
    loop {
        let state = app.read_linearizable().await?;
        if let Some(earlier) = App::earlier(&state, write.key.as_ref())? {
            return answer_node(&app, earlier);
        }
        let row = state.node(&node);
        if matches!(row.map(|row| row.intent), Some(Intent::Draining | Intent::Drained)) {
            return answer_node(&app, app.refuse(write.key, end_the_drain(&node)).await?);
        }
        // Don't overwrite a drain that starts concurrently. Apply enforces this once all control nodes support the rule.
        let knows = state.command_version() >= DRAIN_OUTLASTS_MAINTENANCE;
        let as_seen = write.if_match.or(row.map(|row| row.revision).filter(|_| !knows));
        match wish(&app, node.clone(), as_seen, write.key.clone(), asked).await {
            // Retry: the client didn't set this precondition, and no idempotency key has recorded the rejection.
            Err(ApiError { code: Code::Rejected(RejectionCode::PreconditionFailed), .. })
                if write.if_match.is_none() && write.key.is_none() => {}
            answer => return answer,
        }
    }
}

/// `DELETE /v1/nodes/{id}/maintenance`: ends maintenance. A node that is not in maintenance is returned unchanged.
pub(super) async fn end_maintenance(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> answer::Answer {
    wish(&app, node_id(&id)?, write.if_match, write.key, Wish::EndMaintenance).await
}

async fn wish(
    app: &App,
    node: NodeId,
    if_match: Option<Revision>,
    key: Option<RequestKey>,
    wish: Wish,
) -> answer::Answer {
    let committed = app.propose(key, Command::SetIntent { node, if_match, wish }).await?;
    answer_node(app, committed)
}

/// Returns the node as it was right after the change, even to a later retry.
fn answer_node(app: &App, (revision, answer): (Revision, Answer)) -> answer::Answer {
    let Answer::Node { node: row } = answer else { return Err(ApiError::unexpected("a change of a node")) };
    let node = rows::node_now(app, &app.published(), &row);
    answer::tagged(row.revision, answer::ok(revision, &node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_data_nodes_is_bounded() {
        assert!(check_room(false, MAX_DATA_NODES - 1).is_ok());
        assert!(check_room(true, MAX_DATA_NODES).is_ok(), "it registers again");
        let refused = check_room(false, MAX_DATA_NODES).unwrap_err();
        assert_eq!(refused.status().as_u16(), 422);
    }
}
