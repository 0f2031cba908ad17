//! Maintains each shard's minimum and its complete copies (`metadata/min_in_sync.rs`).

use std::collections::BTreeMap;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{MinInSync, Seal};

use super::tx::{About, Tx};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::messages::{Message, Reason};
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::shard::ShardRow;
use crate::engine::metadata::versions::KNOWS_SHARD_MINIMUMS;

impl ShardRow {
    /// Records that the copies on `nodes`, which have just left the in-sync set, are complete.
    fn add_complete(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            // The end of its migration would delete a learner copy.
            self.admit_replica(node, None);
            let complete = self.complete.get_or_insert_default();
            if let Err(place) = complete.nodes.binary_search(node) {
                complete.nodes.insert(place, node.clone());
            }
        }
    }

    /// Forgets the complete copies that have joined the in-sync set, or were lost or removed.
    fn trim_complete(&mut self) {
        let Some(complete) = &mut self.complete else { return };
        complete.nodes.retain(|node| self.replicas.contains(node) && !self.in_sync.contains(node));
        if complete.nodes.is_empty() {
            self.complete = None;
        }
    }

    /// Records the end of the primary's log.
    pub(super) fn seal(&mut self, seal: Seal) {
        let Some(complete) = &mut self.complete else { return };
        complete.read_upto = complete.read_upto.max(Some(seal.position));
        // The lowest bound stays: nothing was acknowledged after it.
        if seal.verified && complete.acknowledged_upto.is_none_or(|upto| seal.position < upto) {
            complete.acknowledged_upto = Some(seal.position);
        }
    }

    /// Gives up the unacknowledged writes that only the primary had, although clients may have read them.
    pub(super) fn forget_reads(&mut self) {
        if let Some(complete) = &mut self.complete {
            complete.read_upto = None;
        }
    }

    /// Returns whether the copy on `node` is one of the last that have every acknowledged write.
    pub(super) fn relies_on(&self, node: &NodeId) -> bool {
        if self.is_in_sync(node) {
            self.minimum() > 1 && self.in_sync.len() <= self.minimum()
        } else {
            self.in_sync.len() < self.minimum() && self.complete_copies().contains(node)
        }
    }
}

impl Tx<'_> {
    /// Keeps the copies that a proposal of `primary` has `dropped` as complete, if it left too few for a write. Returns whether
    /// it did.
    pub(super) fn keep_complete(&self, shard: &mut ShardRow, primary: &NodeId, dropped: &[NodeId]) -> bool {
        let is_kept = (shard.in_sync.len() < shard.minimum() || is_on(Mutant::CompleteAboveMinimum))
            && !dropped.is_empty()
            && self.state.obeys_shard_minimums(primary)
            && !is_on(Mutant::NoCompleteCopies);
        if is_kept {
            shard.add_complete(dropped);
        }
        is_kept
    }

    /// Makes the complete copy on `to` the primary, and the only in-sync copy. The leader has checked that copy's position.
    pub(super) fn promote_complete(&mut self, mut shard: ShardRow, to: &NodeId) -> Result<(), Rejection> {
        // No copy fences a sole primary, so its lease must have expired, unless it has given its copy up.
        if !shard.needs_complete_copy(|node| self.state.is_alive(node)) || !self.state.is_alive(to) {
            return Err(Reason::NoTakeOver { shard: shard.id, to: to.clone() }.into());
        }
        if shard.lost {
            shard.forget_reads();
        } else {
            let members = shard.in_sync.clone();
            shard.add_complete(&members);
        }
        let changed = Edit::of("primary", shard.primary.as_ref(), Some(to));
        let complete = shard.complete.take();
        self.make_only_primary(&mut shard, to, "a complete copy took over");
        shard.complete = complete;
        shard.trim_complete();
        let about = About { node: Some(to), shard: Some(shard.id), migration: None };
        self.emit(about, Message::CompleteCopyPromoted { node: to.clone() });
        self.with_changes(changed);
        self.put_shard(shard);
        Ok(())
    }

    /// Lets a restarted `primary` go on without a comparison, because an operator accepts that it may lack writes.
    pub(super) fn give_up_comparison(&mut self, mut shard: ShardRow, primary: &NodeId) {
        if shard.awaits_comparison() {
            shard.complete = None;
            let about = About { node: Some(primary), shard: Some(shard.id), migration: None };
            self.emit(about, Message::ComparisonGivenUp { node: primary.clone() });
            self.put_shard(shard);
        }
    }

    /// Updates the minimums and the complete copies that this command may have outdated. Runs at the end of each command.
    pub(super) fn settle_minimums(&mut self) {
        if self.state.command_version() < KNOWS_SHARD_MINIMUMS {
            return;
        }
        let mut collections = self.collections.clone();
        if self.changes_limits() || self.changes_replication() {
            collections.insert(CollectionId::DEFAULT);
        }
        collections.extend(self.collections_with_third_node());
        let mut shards: Vec<ShardId> = self.before.shards.keys().copied().collect();
        shards.extend(collections.iter().flat_map(|id| self.state.shards_in(*id)).map(|row| row.id));
        self.settle_minimums_of(shards);
    }

    /// Returns the collections to which this command may have given the last node that `auto` waits for.
    fn collections_with_third_node(&self) -> Vec<CollectionId> {
        let state = &*self.state;
        let changed = self.before.node_rows().filter_map(|(id, before)| {
            state.node(id).filter(|now| before.is_none_or(|was| may_differ_in_eligibility(was, now)))
        });
        let changed: Vec<&NodeRow> = changed.collect();
        if changed.is_empty() {
            return Vec::new();
        }
        let has_third = |id: &CollectionId| {
            changed.iter().any(|node| state.counts_for_auto(*id, node))
                && state.nodes_for_auto(*id) == MinInSync::AUTO_FROM as usize
        };
        let named = state.named_collections().map(|row| row.id);
        [CollectionId::DEFAULT].into_iter().chain(named).filter(has_third).collect()
    }

    pub(super) fn settle_minimums_of(&mut self, shards: Vec<ShardId>) {
        let mut node_counts = BTreeMap::new();
        for id in shards {
            let state = &*self.state;
            let Some(row) = state.shard(id).filter(|row| row.primary.is_some()) else { continue };
            let before = self.before.shards.get(&id).map_or(row, |before| &**before);
            let is_new = before.primary.is_none() && row.founding;
            let minimum = state.due_minimum(row, || {
                let collection = state.collection_of(id);
                let nodes =
                    *node_counts.entry(collection).or_insert_with(|| state.nodes_for_auto(collection));
                // A new shard has accepted no write yet, so it can wait for a second copy without interrupting anyone.
                nodes >= MinInSync::AUTO_FROM as usize && (row.in_sync.len() > 1 || is_new)
            });
            if minimum as usize == row.minimum() && row.complete.is_none() && !row.is_unwritten {
                continue;
            }
            let mut new = ShardRow { min_in_sync: (minimum > 1).then_some(minimum), ..row.clone() };
            // This voids the proposals that the primary made under the lower minimum.
            if new.minimum() > row.minimum() && new.in_sync_version == before.in_sync_version {
                new.in_sync_version += 1;
            }
            let is_obeyed = new.primary.as_ref().is_some_and(|node| state.obeys_shard_minimums(node));
            let takes_writes = new.in_sync.len() >= new.minimum() && !is_on(Mutant::CompleteAboveMinimum);
            if takes_writes || !is_obeyed {
                new.complete = None;
            }
            new.trim_complete();
            let was_unwritten = row.is_unwritten || (is_new && !before.is_released());
            let has_enough = !new.founding && new.in_sync.len() >= new.minimum();
            let may_have_rows =
                has_enough || minimum == 1 || !is_obeyed || !state.brought_copies(id).is_empty();
            new.is_unwritten = was_unwritten && !may_have_rows;
            self.put_shard(new);
        }
    }
}

/// A registration, which raises the incarnation, may change what a node supports.
fn may_differ_in_eligibility(was: &NodeRow, now: &NodeRow) -> bool {
    was.incarnation != now.incarnation
        || was.intent != now.intent
        || was.capacity != now.capacity
        || was.labels != now.labels
        || was.zone != now.zone
        || was.rack != now.rack
}
