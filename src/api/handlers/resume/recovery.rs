//! Lets a restored cluster learn what happened after its backup was taken. This module also determines which data nodes have
//! returned since the restore. There are two endpoints:
//!
//! - With `POST /v1/nodes/{id}/history`, a data node reports what it remembers, such as the highest generation that it has seen,
//!   and the data nodes with which it has shared a shard.
//! - With `POST /v1/cluster/adopt`, an operator makes this cluster accept the data nodes of another restored cluster. Each
//!   restore creates a cluster with a new id. So after a second restore, data nodes may still belong to the cluster that the
//!   first restore created. The operator needs this endpoint only if this cluster does not accept those nodes automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Revision};
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::{CurrentGeneration, NodeHistory};
use ruvector_cluster_security::{Denied, Identity, Proof};

use super::findings;
use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ApiError, ExtendedError, bootstrapped};
use crate::api::extract::Write;
use crate::api::extract::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::leader_view::LeaderView;
use crate::metadata::{Extension, KNOWS_RECOVERY, Metadata, NodeRow, RecoveryCommand, RequestKey};
use crate::security::no_key;

/// How long the resume waits for a node's roster. A node that stores one reports it within a second of its first heartbeat.
const ROSTER_WITHIN: Duration = Duration::from_secs(10);

/// The most that one report can raise the generation and the epochs, so that a bad report can't exhaust their range. The epoch
/// step equals a clock error of 35 years.
const MAX_GENERATION_STEP: u64 = 1_000;
const MAX_EPOCH_STEP: u64 = 1 << 50;

/// The maximum number of tokens and keys in a roster.
const MAX_LACKED: usize = 11_000;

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
) -> Result<(), ApiError> {
    app.propose_for(caller, key, Extension::Recovery(command)).await.map(drop)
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
    if history.peers.len() > NodeHistory::MAX_PEERS {
        return Err(ApiError::invalid(format!(
            "field `peers` can have at most {} nodes",
            NodeHistory::MAX_PEERS
        )));
    }
    if history.roster.as_ref().is_some_and(|roster| roster.lacked.len() > MAX_LACKED) {
        return Err(ApiError::invalid(format!(
            "field `roster.lacked` can list at most {MAX_LACKED} tokens and keys"
        )));
    }
    let state = app.read_linearizable().await?;
    let caller = write.caller.or_node(&node);
    for command in plan_history(&state, &node, history) {
        propose(&app, &caller, None, command).await?;
    }
    current_generation(&app)
}

/// Caps a reported epoch at `MAX_EPOCH_STEP` above the epoch floor.
pub(super) fn bounded_epoch(state: &Metadata, epoch: Epoch) -> Epoch {
    epoch.min(Epoch(state.epoch_floor().0.saturating_add(MAX_EPOCH_STEP)))
}

/// Returns the commands that a node's history requires.
fn plan_history(state: &Metadata, node: &NodeId, history: NodeHistory) -> Vec<RecoveryCommand> {
    let mut commands = Vec::new();
    let takes_commands = state.restored().is_some() && state.command_version() >= KNOWS_RECOVERY;
    let Some(own) = state.founded().filter(|_| takes_commands) else { return commands };
    let confirms_store = state.confirms_store(node, &history);
    let is_other_cluster = history.cluster_id.is_some_and(|id| id != own.cluster_id);
    if history.generation > own.generation || (history.generation == own.generation && is_other_cluster) {
        let generation = history.generation.min(own.generation.saturating_add(MAX_GENERATION_STEP));
        commands.push(RecoveryCommand::RaiseGeneration(generation.saturating_add(1)));
    }
    if let Some(roster) = history.roster.filter(|_| state.takes_roster_of(node)) {
        let (revision, lacked) = (roster.revision, roster.lacked);
        commands.push(RecoveryCommand::CompareRoster { node: node.clone(), revision, lacked });
    }
    if !state.is_suspended() {
        return commands;
    }
    if history.epoch >= state.epoch_floor() {
        commands.push(RecoveryCommand::EpochSeen(bounded_epoch(state, history.epoch)));
    }
    if let Some(row) = state.node(node).filter(|_| confirms_store) {
        commands.push(RecoveryCommand::StoreKept { node: node.clone(), store_id: row.store_id.clone() });
    }
    // A peer that was seen before the backup, but is not in it, had been removed.
    let joined = history
        .peers
        .into_iter()
        .filter(|(peer, seen)| state.is_after_backup(*seen) && state.is_unknown_joiner(peer));
    let joined: Vec<NodeId> = joined.map(|(peer, _)| peer).collect();
    if !joined.is_empty() {
        commands.push(RecoveryCommand::Await(joined));
    }
    commands
}

/// Records a registration with a restored cluster. Must run before the leader forgets the node's last heartbeat.
pub(crate) async fn observe_registration(
    app: &App,
    caller: &Caller,
    node: &NodeId,
    incarnation: Incarnation,
) -> Result<(), ApiError> {
    let state = app.published();
    if state.restored().is_none() || state.command_version() < KNOWS_RECOVERY {
        return Ok(());
    }
    let had_heartbeat = app.coordinator.look(|leader_view| leader_view.nodes.contains_key(node));
    if app.arrivals.observe_registration(node, incarnation, had_heartbeat.unwrap_or(true)) {
        let command = RecoveryCommand::RaiseGeneration(bootstrapped(&state)?.generation + 1);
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
) -> Result<(), ApiError> {
    if state.is_recovering() && !state.has_issued(revision) && state.is_unseen_roster(revision) {
        propose(app, caller, None, RecoveryCommand::RosterSeen(revision)).await?;
    }
    Ok(())
}

/// Returns the error for a denied request. In a restored cluster, adds the remedy for a token, or records a data node for the
/// resume.
pub(crate) fn explain_denial(app: &App, proof: &Proof, denied: &Denied) -> ExtendedError {
    let (state, error) = (app.published(), ExtendedError::denied(denied));
    if state.restored().is_none() || !denied.may_be_outdated() {
        return error;
    }
    if proof.token.is_some() {
        return error.and(
            "The cluster was restored from a backup, which invalidates admin and operator tokens and all tokens created after \
             the backup. Create a new one with `ruvector-cluster tokens create NAME --role ROLE --security-dir DIR`, where DIR \
             is a control node's security directory",
        );
    }
    if let Some(Ok(Identity::Node(name))) = &proof.certificate
        && let Ok(node) = NodeId::new(name)
    {
        app.arrivals.observe_rejection(node, state.revision());
    }
    error
}

/// Returns whether the node has reported all its copies and still sends heartbeats.
pub(crate) fn has_returned(app: &App, state: &Metadata, leader_view: &LeaderView, row: &NodeRow) -> bool {
    let timeout_ms = state.founded().map_or(0, |founded| founded.settings.failure_timeout_ms);
    leader_view.nodes.get(&row.id).is_some_and(|last| {
        let silent_ms = app.clock.wall_ms().saturating_sub(last.last_heartbeat_wall_ms);
        last.incarnation == row.incarnation && last.complete && silent_ms <= timeout_ms
    })
}

/// Returns whether the node may still report revocations: it has a key, and has not switched to the restored roster.
pub(crate) fn awaits_roster(app: &App, state: &Metadata, node: &NodeId) -> bool {
    let has_key = state.security().key_of(node).is_some_and(|key| Some(*key) != no_key());
    let Some(security) = app.security.get().filter(|_| has_key) else { return false };
    let led_for = Duration::from_millis(app.coordinator.led_for_ms().unwrap_or(0));
    let known_for = app.arrivals.registered_for(node).map_or(led_for, |since| since.min(led_for));
    let has_switched =
        security.report_of(node).is_some_and(|report| state.has_issued(Revision(report.roster_revision)));
    !has_switched && known_for < ROSTER_WITHIN
}

/// Returns the data nodes that are not in the backup and have not registered. They are known as peers of other nodes, from
/// gossip, or from the rejections in `findings`.
pub(crate) fn unregistered(app: &App, state: &Metadata, findings: &[Finding]) -> BTreeSet<NodeId> {
    let mut nodes: BTreeSet<NodeId> = state.awaited_nodes().cloned().collect();
    let refusals = findings.iter().filter(|finding| findings::REFUSALS.contains(&&*finding.code));
    nodes.extend(refusals.flat_map(|finding| finding.nodes.iter().cloned()));
    if let Some(sighting) = app.gossip.as_ref().map(|gossip| gossip.borrow().clone()) {
        let is_ours =
            |id: &str| state.succeeds(id) || state.founded().is_some_and(|own| own.cluster_id == id);
        let ours = sighting.data.iter().filter(|seen| seen.cluster_id.as_deref().is_some_and(is_ours));
        nodes.extend(ours.map(|seen| seen.node.clone()));
    }
    nodes.retain(|node| state.node(node).is_none());
    nodes
}

/// Returns findings about the data nodes that this control node rejects.
pub(crate) fn refusals(app: &App) -> Vec<Finding> {
    let state = app.published();
    let refused = findings::refused(&state, &app.arrivals.refused(&state));
    app.foreign_nodes.finding(&state).into_iter().chain(refused).collect()
}

/// Returns the leader's finding about a restore.
pub(crate) fn leader_findings(app: &App, state: &Metadata, leader_view: &LeaderView) -> Vec<Finding> {
    if !state.is_suspended() {
        return Vec::from_iter(findings::stale_epochs(state, leader_view));
    }
    let mut missing = unregistered(app, state, &refusals(app));
    let away = state
        .nodes()
        .filter(|row| !has_returned(app, state, leader_view, row) || awaits_roster(app, state, &row.id));
    missing.extend(away.map(|row| row.id.clone()));
    let wrong_disks = findings::wrong_disks(state, leader_view);
    missing.extend(wrong_disks.iter().flat_map(|finding| finding.nodes.iter().cloned()));
    wrong_disks.into_iter().chain([findings::progress(state, &Vec::from_iter(missing))]).collect()
}
