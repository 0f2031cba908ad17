//! Lets a restored cluster learn what happened after its backup was taken. There are two endpoints:
//!
//! - With `POST /v1/nodes/{id}/history`, a data node reports what it remembers, such as the highest generation that it has seen,
//!   and the data nodes with which it has shared a shard.
//! - With `POST /v1/cluster/adopt`, an operator makes this cluster accept the data nodes of another restored cluster. Each
//!   restore creates a cluster with a new id. So after a second restore, data nodes may still belong to the cluster that the
//!   first restore created. The operator needs this endpoint only if this cluster does not accept those nodes automatically.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use ruvector_cluster_protocol::wire::{CurrentGeneration, NodeHistory};

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{HttpError, bootstrapped};
use crate::api::extract::Write;
use crate::api::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::recovery;
use crate::engine::health::issue::Issue;
use crate::engine::health::restore;
use crate::engine::health::returns::{Returns, RosterProgress};
use crate::engine::metadata::{Command, Metadata, RecoveryCommand, RequestKey};
use crate::security::no_key;

/// `POST /v1/cluster/adopt`.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdoptRequest {
    /// The id of an earlier restore of this cluster, as shown in health.
    cluster_id: String,
}

async fn propose(
    app: &App,
    caller: &Caller,
    key: Option<RequestKey>,
    command: RecoveryCommand,
) -> Result<(), HttpError> {
    app.propose_for(caller, key, Command::Recovery(command)).await.map(drop)
}

fn current_generation(app: &App) -> HandlerResult {
    let state = app.published();
    response::ok(state.revision(), &CurrentGeneration::new(bootstrapped(&state)?.generation))
}

/// `POST /v1/cluster/adopt`.
pub(crate) async fn adopt(State(app): State<Arc<App>>, write: Write<AdoptRequest>) -> HandlerResult {
    propose(&app, &write.caller, write.key, RecoveryCommand::Adopt(write.body.cluster_id)).await?;
    current_generation(&app)
}

/// `POST /v1/nodes/{id}/history`.
pub(crate) async fn history(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NodeHistory>,
) -> HandlerResult {
    let (node, history) = (node_id(&id)?, write.body);
    recovery::check_history(&history)?;
    let state = app.linearizable_state().await?;
    let caller = write.caller.or_node(&node);
    for command in recovery::plan_history(&state, &node, history) {
        propose(&app, &caller, None, command).await?;
    }
    current_generation(&app)
}

/// Records a registration with a restored cluster. Must run before the leader forgets the node's last heartbeat.
pub(crate) async fn observe_registration(
    app: &App,
    caller: &Caller,
    node: &NodeId,
    incarnation: Incarnation,
) -> Result<(), HttpError> {
    let state = app.published();
    if state.restored().is_none() {
        return Ok(());
    }
    let had_heartbeat = app.coordinator.with_leader_view(|leader_view| leader_view.nodes.contains_key(node));
    if app.arrivals.observe_registration(node, incarnation, had_heartbeat.unwrap_or(true)) {
        let command = recovery::plan_next_generation(bootstrapped(&state)?);
        propose(app, caller, None, command).await?;
    }
    Ok(())
}

/// Records the revision of a data node's roster. Must run before the node receives the restored roster.
pub(crate) async fn observe_roster(
    app: &App,
    caller: &Caller,
    state: &Metadata,
    revision: Revision,
) -> Result<(), HttpError> {
    if let Some(command) = recovery::plan_roster(state, revision) {
        propose(app, caller, None, command).await?;
    }
    Ok(())
}

/// Collects what this leader knows about returning data nodes.
pub(crate) fn returns(app: &App, state: &Metadata) -> Returns {
    let mut returns = Returns { log_ms: app.clock.wall_ms(), ..Returns::default() };
    // Only a suspended cluster waits for nodes.
    if !state.is_suspended() {
        return returns;
    }
    if let Some(security) = app.security.as_ref() {
        let led_for = Duration::from_millis(app.coordinator.led_for_ms().unwrap_or(0));
        // The data node of an embedded cluster has the credentials of its control node.
        let embedded = no_key();
        let has_roster = |node: &&NodeId| {
            state.security().is_secured(node) && state.security().key_of(node) != embedded.as_ref()
        };
        for node in state.nodes().map(|row| &row.id).filter(has_roster) {
            let reported = security.report_of(node).map(|report| Revision(report.roster_revision));
            let known_for = app.arrivals.registered_for(node).map_or(led_for, |since| since.min(led_for));
            returns.rosters.insert(node.clone(), RosterProgress { reported, known_for });
        }
    }
    if let Some(sighting) = app.gossip.as_ref().map(|gossip| gossip.borrow().clone()) {
        let nodes =
            sighting.data.iter().filter_map(|seen| Some((seen.node.clone(), seen.cluster_id.clone()?)));
        returns.gossip = nodes.collect();
    }
    returns
}

/// Returns findings about the data nodes that this control node rejects.
pub(crate) fn refusals(app: &App) -> Vec<Issue> {
    let state = app.published();
    let refused = restore::refused(&state, &app.arrivals.refused(&state));
    app.foreign_nodes.finding(&state).into_iter().chain(refused).collect()
}
