//! `PUT /v1/nodes/{id}`: registers a data node.

use std::sync::Arc;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{
    AssignedCollection, Checkpoints, FullRegistration, RegisterResponse, SeenState,
};
use serde::Serialize;

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError, bootstrapped};
use crate::api::extract::Write;
use crate::api::handlers::resume::recovery;
use crate::api::handlers::rows;
use crate::api::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::nodes::{self, Existence};
use crate::engine::admission::rollback;
use crate::engine::health::newest_copy;
use crate::engine::metadata::{Answer, RejectionCode, RequestKey, view};

/// The response to a registration. It lists the ignored fields, so that a misspelled field is noticed.
#[derive(Serialize, schemars::JsonSchema)]
pub(crate) struct Registered {
    #[serde(flatten)]
    response: RegisterResponse,
    /// What the node must have on disk, unless its disk was rolled back.
    checkpoints: Checkpoints,
    /// The collection of each shard that the node has a role in, as in its assignments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    collections: Vec<AssignedCollection>,
    /// After an accepted data loss: the address of the node's previous process. If that process still runs, cut off from the
    /// control cluster, it acknowledges writes that are lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    must_stop_addr: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// `PUT /v1/nodes/{id}`.
pub(crate) async fn register(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<FullRegistration>,
) -> HandlerResult {
    let id = node_id(&id)?;
    check_not_ahead(&app, &id, write.body.seen.as_ref()).await?;
    if !app.has_min_version() {
        // The version selects the features that the command records.
        Box::pin(app.wait_for_min_version()).await?;
    }
    nodes::check_registration(&app.published(), &write.body)?;
    if let Some(existence) = write.existence {
        Box::pin(check_existence(&app, &write.caller, &id, existence, write.key.as_ref())).await?;
    }
    // The state is a temporary, so that the request doesn't pin it while it waits for the commit.
    let replaced = nodes::admit_store(&app.published(), &id, &write.body)?;
    let lease_over = replaced.as_ref().and_then(|_| app.coordinator.lease_over(&id));
    let (fence, lease_over_of) = lease_over.unzip();
    let must_stop_addr = replaced.and_then(|store| store.must_stop_addr);
    let caller = write.caller.or_node(&id);
    let command =
        nodes::plan_registration(&app.published(), id.clone(), write.body, lease_over_of, write.if_match);
    let proposed = app.propose_fenced(&caller, write.key, fence, command).await;
    let (revision, answer) = proposed.map_err(|error| explain_loss(&app, &id, error))?;
    let Answer::Registered { node: row } = answer else {
        return Err(HttpError::unexpected("a registration"));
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
        lease_ms: state.timeout().granted_lease_ms,
        heartbeat_interval_ms: founded.settings.heartbeat_interval_ms,
        generation: founded.generation,
        revision,
        assigned_revision: row.assigned_revision,
    };
    let checkpoints = app.coordinator.checkpoints_of(&row.id);
    // The roles in a backup may be outdated, so a suspended cluster names none.
    let roles = state.roles_of(&row.id).take_while(|_| !state.is_suspended());
    let collections = view::collections::assigned(&state, roles.map(|(shard, _)| shard));
    let registered =
        Registered { response, checkpoints, collections, must_stop_addr, ignored: write.ignored };
    response::tagged(row.revision, response::ok(revision, &registered))
}

/// Refuses a node that is ahead of the cluster, or that shares a shard with such a node.
async fn check_not_ahead(app: &App, node: &NodeId, seen: Option<&SeenState>) -> Result<(), HttpError> {
    // A new leader may not have applied everything yet, so only a linearizable read is proof.
    if let Some(seen) = seen.filter(|seen| rollback::evidence(&app.published(), seen).is_some()) {
        let state = Box::pin(app.linearizable_state()).await?;
        if let Some(evidence) = rollback::evidence(&state, seen) {
            app.nodes_ahead.observe(node, evidence, rollback::nodes_to_stop(&state, node));
            return Err(rollback::refusal(node).into());
        }
    }
    app.nodes_ahead.forget_refusal(node);
    app.nodes_ahead.stopping(node).map_or(Ok(()), |ahead| Err(rollback::refusal(&ahead).into()))
}

/// Checks `If-Match: *` and `If-None-Match: *`, unless the request is a retry.
async fn check_existence(
    app: &App,
    caller: &Caller,
    id: &NodeId,
    existence: Existence,
    key: Option<&RequestKey>,
) -> Result<(), HttpError> {
    let state = app.linearizable_state().await?;
    let Err(rejection) = nodes::check_existence(&state, id, existence) else { return Ok(()) };
    if App::recorded_outcome(&state, key)?.is_some() {
        return Ok(());
    }
    app.reject(caller, key.cloned(), rejection).await.map(drop)
}

fn explain_loss(app: &App, node: &NodeId, mut error: HttpError) -> HttpError {
    if error.code == ErrorCode::Rejected(RejectionCode::LastCopy) {
        error.detail =
            newest_copy::explain_loss(&app.published(), app.leader_view().as_deref(), node, error.detail);
    }
    error
}
