//! Derives each shard's next checkpoint from the positions that data nodes report in heartbeats. A new checkpoint stays in memory
//! until it is committed. `src/engine/metadata/checkpoints.rs` stores the committed checkpoints.
//!
//! A position may become a checkpoint only if no in-sync copy can ever be at a lower position. There are two cases:
//! - The primary's last write is from the shard's current epoch. That write's position qualifies at once, because a primary
//!   stores a write only after all other in-sync copies have it.
//! - The primary's last write is from an earlier epoch. That write may be unacknowledged, and the next primary may truncate it.
//!   So a position qualifies only after every in-sync copy has reported reaching it. A reported position counts only if the
//!   reporting node had already applied its current assignment for the shard.
//!   None qualifies while the shard has complete copies, since those may lack that write and still become primary.
//!
//! Neither case depends on which control node leads, so uncommitted checkpoints stay valid after a leadership
//! change. A node that becomes the leader again commits them then.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::{Checkpoint, Checkpoints};

use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::versions::KNOWS_SHARD_MINIMUMS;
use crate::engine::metadata::{MAX_BATCH, Metadata, RaiseCheckpoints, ShardRow};

/// The pause per shard after a batch. It limits checkpoints to 1,000 rows per second, however large the cluster is.
const PAUSE_PER_SHARD_MS: u64 = 1;

/// The most nodes that one batch marks as obeying minimums. Each rewrites the rows of all its shards.
const MAX_NEWLY_OBEYING: usize = 16;

/// Checkpoints that are above the committed ones: at most one for each shard and each node.
#[derive(Debug, Default)]
pub(crate) struct PendingCheckpoints {
    shards: BTreeMap<ShardId, Position>,
    stores: BTreeMap<NodeId, (String, Incarnation)>,
    fenced: BTreeMap<NodeId, Incarnation>,
    shard_minimums: BTreeMap<NodeId, Incarnation>,
    /// Where the next batch begins, so that busy shards with low numbers don't starve the others.
    next: ShardId,
    /// The boot clock time before which no shard is in a batch.
    paused_until_ms: u64,
}

impl PendingCheckpoints {
    /// Records the positions of `node` in `shards`. `leader_view` has just observed its heartbeat.
    pub(super) fn observe_positions(
        &mut self,
        state: &Metadata,
        leader_view: &LeaderView,
        node: &NodeId,
        shards: &[ShardId],
    ) {
        if state.is_suspended() {
            return;
        }
        let Some(last) = leader_view.nodes.get(node) else { return };
        for held in shards.iter().filter_map(|shard| last.held.get(shard)).filter(|held| held.position > 0) {
            let known = self.checkpoint(state, held.id);
            if (Position { epoch: held.epoch, n: held.position }) <= known {
                continue;
            }
            let row = state.shard(held.id).filter(|row| row.was_opened() && !row.lost);
            let position = row.and_then(|row| common_position(state, leader_view, row));
            if let Some(position) = position.filter(|position| position.n > 0 && *position > known) {
                self.shards.insert(held.id, position);
            }
        }
    }

    /// Records that `node` has persisted `incarnation`.
    pub(crate) fn observe_stored(&mut self, state: &Metadata, node: &NodeId, incarnation: Incarnation) {
        // Only the current incarnation is known to belong to the current store.
        let Some(row) = state.node(node).filter(|row| row.incarnation == incarnation) else { return };
        let is_new = !state.is_suspended() && incarnation > self.stored_incarnation(state, node);
        if is_new {
            self.stores.insert(node.clone(), (row.store_id.clone(), incarnation));
        }
    }

    /// Records that an incarnation of `node` is fenced by copies.
    pub(super) fn observe_fenced(&mut self, state: &Metadata, node: &NodeId, incarnation: Incarnation) {
        let is_current = state.node(node).is_some_and(|row| row.incarnation == incarnation);
        let is_new = is_current && !state.is_fenced_by_copies(node);
        if is_new {
            self.fenced.insert(node.clone(), incarnation);
        }
    }

    /// Records that an incarnation of `node` obeys the minimums of shards.
    pub(super) fn observe_shard_minimums(
        &mut self,
        state: &Metadata,
        node: &NodeId,
        incarnation: Incarnation,
    ) {
        let is_new = state.command_version() >= KNOWS_SHARD_MINIMUMS && !state.obeys_shard_minimums(node);
        if is_new && state.node(node).is_some_and(|row| row.incarnation == incarnation) {
            self.shard_minimums.insert(node.clone(), incarnation);
        }
    }

    /// Returns the checkpoints that a newly registered node must have on disk.
    pub(crate) fn of_node(&self, state: &Metadata, node: &NodeId) -> Checkpoints {
        let mut checkpoints = Checkpoints::default();
        if state.is_suspended() {
            return checkpoints;
        }
        checkpoints.stored_incarnation = self.stored_incarnation(state, node);
        let rows = state.shards_of(node).filter_map(|shard| state.shard(shard));
        for row in rows.filter(|row| row.was_opened() && row.has_every_write(node)) {
            let position = Some(self.checkpoint(state, row.id)).filter(|position| position.n > 0);
            checkpoints.shards.push(Checkpoint::new(row.id, position.unwrap_or_default()));
        }
        checkpoints
    }

    /// Returns the next command, or `None` if nothing is due. Its entries stay pending until it is applied.
    pub(super) fn batch(&self, boot_ms: u64) -> Option<RaiseCheckpoints> {
        // Nodes are never held back: they change rarely, and a prompt failover depends on `fenced`.
        let most = if boot_ms < self.paused_until_ms { 0 } else { MAX_BATCH };
        let in_turn = self.shards.range(self.next..).chain(self.shards.range(..self.next));
        let shards: Vec<_> = in_turn.take(most).map(|(shard, at)| (*shard, at.epoch, at.n)).collect();
        let stores = self.stores.iter().take(MAX_BATCH);
        let stores: Vec<_> =
            stores.map(|(node, (store_id, run))| (node.clone(), store_id.clone(), *run)).collect();
        let fenced = self.fenced.iter().take(MAX_BATCH).map(|(node, run)| (node.clone(), *run)).collect();
        let obeying = self.shard_minimums.iter().take(MAX_NEWLY_OBEYING);
        let shard_minimums = obeying.map(|(node, run)| (node.clone(), *run)).collect();
        Some(RaiseCheckpoints { shards, stores, fenced, shard_minimums })
            .filter(|batch| *batch != RaiseCheckpoints::default())
    }

    /// Drops the entries of a command that was applied, unless they have risen since.
    pub(crate) fn observe_applied(&mut self, applied: &RaiseCheckpoints, boot_ms: u64) {
        if let Some((last, ..)) = applied.shards.last() {
            self.next = ShardId(last.0.wrapping_add(1));
            self.paused_until_ms = boot_ms.saturating_add(PAUSE_PER_SHARD_MS * applied.shards.len() as u64);
        }
        for &(shard, epoch, n) in &applied.shards {
            if self.shards.get(&shard) == Some(&Position { epoch, n }) {
                self.shards.remove(&shard);
            }
        }
        for (node, _, incarnation) in &applied.stores {
            if self.stores.get(node).is_some_and(|(_, pending)| pending == incarnation) {
                self.stores.remove(node);
            }
        }
        for (node, incarnation) in &applied.fenced {
            if self.fenced.get(node) == Some(incarnation) {
                self.fenced.remove(node);
            }
        }
        for (node, incarnation) in &applied.shard_minimums {
            if self.shard_minimums.get(node) == Some(incarnation) {
                self.shard_minimums.remove(node);
            }
        }
    }

    fn checkpoint(&self, state: &Metadata, shard: ShardId) -> Position {
        state.checkpoint(shard).max(self.shards.get(&shard).copied().unwrap_or_default())
    }

    fn stored_incarnation(&self, state: &Metadata, node: &NodeId) -> Incarnation {
        let is_present = |store_id: &String| state.node(node).is_some_and(|row| row.store_id == *store_id);
        let pending = self.stores.get(node).filter(|(store_id, _)| is_present(store_id));
        state.stored_incarnation(node).max(pending.map_or(Incarnation(0), |(_, incarnation)| *incarnation))
    }
}

/// Returns the highest position that every in-sync copy of the shard is known to hold permanently.
fn common_position(state: &Metadata, leader_view: &LeaderView, row: &ShardRow) -> Option<Position> {
    let of_primary = leader_view.nodes.get(row.primary.as_ref()?)?.position(row.id)?;
    if of_primary.epoch == row.epoch {
        return Some(of_primary);
    }
    if row.complete.is_some() {
        return None;
    }
    let current = |node: &NodeId| {
        let last = leader_view.nodes.get(node)?;
        let is_current = last.incarnation == state.node(node)?.incarnation
            && last.installed_revision >= state.assignment_changed_at(node, row.id)?;
        last.position(row.id).filter(|_| is_current)
    };
    // `None` is the minimum.
    row.in_sync.iter().map(current).min()?
}

#[cfg(test)]
mod tests;
