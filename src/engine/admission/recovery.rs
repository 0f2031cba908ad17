//! Turns what data nodes remember into commands, so that a restored cluster learns what happened after its backup was taken.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Revision};
use ruvector_cluster_protocol::wire::NodeHistory;

use super::Refusal;
use crate::engine::metadata::labels::MAX_OWNED;
use crate::engine::metadata::{Founded, Metadata, RecoveryCommand};

/// The most that one report can raise the generation and the epochs, so that a bad report can't exhaust their range. The epoch
/// step equals a clock error of 35 years.
const MAX_GENERATION_STEP: u64 = 1_000;
const MAX_EPOCH_STEP: u64 = 1 << 50;

/// The maximum number of tokens and keys in a roster.
const MAX_LACKED: usize = 11_000;

/// Refuses a history whose commands might be too large for the log.
pub(crate) fn check_history(history: &NodeHistory) -> Result<(), Refusal> {
    if history.peers.len() > NodeHistory::MAX_PEERS {
        return Err(Refusal::invalid(format!(
            "field `peers` can have at most {} nodes",
            NodeHistory::MAX_PEERS
        )));
    }
    if history.roster.as_ref().is_some_and(|roster| roster.lacked.len() > MAX_LACKED) {
        return Err(Refusal::invalid(format!(
            "field `roster.lacked` can list at most {MAX_LACKED} tokens and keys"
        )));
    }
    if history.edited_labels.as_ref().is_some_and(|edited| edited.values.len() > MAX_OWNED) {
        return Err(Refusal::invalid(format!(
            "field `edited_labels.values` can have at most {MAX_OWNED} labels"
        )));
    }
    Ok(())
}

/// Caps a reported epoch at `MAX_EPOCH_STEP` above the epoch floor.
pub(super) fn bounded_epoch(state: &Metadata, epoch: Epoch) -> Epoch {
    epoch.min(Epoch(state.epoch_floor().0.saturating_add(MAX_EPOCH_STEP)))
}

/// Returns the commands that a node's history requires.
pub(crate) fn plan_history(state: &Metadata, node: &NodeId, history: NodeHistory) -> Vec<RecoveryCommand> {
    let labels = plan_labels(state, node, &history);
    // The labels come last, so that their rejection skips nothing else.
    plan_safeguards(state, node, history).into_iter().chain(labels).collect()
}

/// Returns the command for labels that the node stored between the backup and the restore. It may return after the resume.
fn plan_labels(state: &Metadata, node: &NodeId, history: &NodeHistory) -> Option<RecoveryCommand> {
    let (edited, cluster_id) = history.edited_labels.as_ref().zip(history.cluster_id.as_ref())?;
    let is_related = *cluster_id == state.founded()?.cluster_id || state.succeeds(cluster_id);
    let is_missing = state.is_after_backup(edited.revision) && !state.has_issued(edited.revision);
    (is_related && is_missing)
        .then(|| RecoveryCommand::Labels { node: node.clone(), values: edited.values.clone() })
}

/// Returns the commands that keep a restore from reusing numbers, reviving credentials or overlooking nodes.
fn plan_safeguards(state: &Metadata, node: &NodeId, history: NodeHistory) -> Vec<RecoveryCommand> {
    let mut commands = Vec::new();
    if state.restored().is_none() {
        return commands;
    }
    let Some(own) = state.founded() else { return commands };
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

/// Returns the command for a data node that seems to reject the cluster's generation without reporting its own.
pub(crate) fn plan_next_generation(own: &Founded) -> RecoveryCommand {
    RecoveryCommand::RaiseGeneration(own.generation + 1)
}

/// Returns the command that records a data node's roster, if the backup lacks that roster.
pub(crate) fn plan_roster(state: &Metadata, revision: Revision) -> Option<RecoveryCommand> {
    let is_new = state.is_recovering() && !state.has_issued(revision) && state.is_unseen_roster(revision);
    is_new.then_some(RecoveryCommand::RosterSeen(revision))
}

/// Returns whether a watcher's revision is far ahead of a restored cluster. A cluster restored under a slow clock has lower
/// revisions than its predecessor, so a watcher with an old revision would wait forever. No follower lags this much, and a false
/// positive only costs the watcher a read of the map.
pub(crate) fn is_of_predecessor(state: &Metadata, revision: Revision) -> bool {
    state.restored().is_some() && revision.0.saturating_sub(state.revision().0) >= 1 << 20
}
