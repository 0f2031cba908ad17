//! Checks the invariants that relate the committed state to the disks.

use ruvector_cluster::unstable::metadata::ShardRow;
use ruvector_cluster_protocol::ids::Position;

use super::World;
use crate::copy::{CopyId, LocalCopy};
use crate::ghost::{Rule, Violation};
use crate::key::Key;
use crate::node::{NODES, SHARD};

fn require(holds: bool, rule: Rule, how: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { rule, how: how() }) }
}

impl World {
    /// Records the first invariant that this state violates.
    pub(crate) fn check(&mut self) {
        let Some(shard) = self.control.metadata.shard(SHARD) else { return };
        self.ghost.opened |= shard.primary.is_some() && !shard.founding;
        self.observe_effects();
        if self.ghost.opened && self.ghost.violation.is_none() {
            self.ghost.violation = self.check_all().err();
        }
    }

    /// Checks that enough nodes have a write that is being acknowledged, or a later write of its key.
    pub(super) fn check_enough_copies(&mut self, key: Key, position: Position) {
        let has_write =
            |node: &usize| self.copies_on(*node).any(|id| self[id].found(key).position >= position);
        let disks = (0..NODES).filter(has_write).count();
        if disks < self.min_in_sync {
            let how = format!("the write at {position:?} is on {disks} of {} disks", self.min_in_sync);
            self.ghost.violate(Rule::EnoughCopies, how);
        }
    }

    fn check_all(&self) -> Result<(), Violation> {
        self.control.metadata.shards().try_for_each(|shard| self.check_shard(shard))?;
        self.keys().try_for_each(|key| self.check_key(key))?;
        self.copies().filter(|_| self.has_splits()).try_for_each(|id| self.check_cuts(id))
    }

    /// Returns the copy on disk, or else the undivided copy on its node that contains it.
    fn containing(&self, id: CopyId) -> Option<&LocalCopy> {
        if self[id].disk.is_some() {
            return Some(&self[id]);
        }
        let cuts = self.control.metadata.cuts_of(id.shard);
        cuts.iter().rev().find_map(|cut| {
            let ancestor = &self[id.sibling(cut.from)];
            (ancestor.disk.is_some() && !ancestor.cuts.contains(cut)).then_some(ancestor)
        })
    }

    /// Whether the node's disk is below the shard's checkpoint.
    pub(crate) fn is_set_back(&self, id: CopyId) -> bool {
        let disk = || self.containing(id)?.disk.as_ref();
        self.nodes[id.node].snapshot.is_some()
            && disk().is_some_and(|disk| disk.state.tail.last() < self.control.metadata.checkpoint(id.shard))
    }

    fn check_shard(&self, shard: &ShardRow) -> Result<(), Violation> {
        let primary = shard.primary.as_ref().and_then(|primary| self.number_of(primary));
        let is_set_back = primary.is_some_and(|node| self.is_set_back(CopyId { node, shard: shard.id }));
        let is_kept = !shard.lost || is_set_back || shard.complete.is_some();
        require(!shard.founding && is_kept, Rule::LastCopyStays, || {
            format!("the last in-sync copy of shard {} was given up", shard.id)
        })?;
        let is_whole = || shard.full_copies().all(|node| shard.in_sync.contains(node));
        require(!self.is_fault_free_split || is_whole(), Rule::SplitFailsNothing, || {
            format!("a copy of shard {} has left the in-sync set", shard.id)
        })
    }

    /// Checks that the key has one shard, whose in-sync copies have all that was acknowledged or read.
    fn check_key(&self, key: Key) -> Result<(), Violation> {
        let (metadata, seen) = (&self.control.metadata, &self.ghost.keys[key.0].seen);
        let owner = self.shard_of(key);
        for shard in metadata.shards().filter(|_| self.has_splits()) {
            let has_key = metadata.cuts_of(shard.id).leave_key_in(shard.id, key.name());
            require(has_key == (shard.id == owner), Rule::OneShardPerKey, || {
                format!("{key:?} is routed to shard {owner}, but the cuts of shard {} disagree", shard.id)
            })?;
        }
        for id in (0..NODES).map(|node| CopyId { node, shard: owner }) {
            let node = &self.nodes[id.node];
            let Some(shard) = metadata.shard(owner).filter(|shard| shard.has_every_write(&node.name)) else {
                continue;
            };
            let has_store = metadata.node(&node.name).is_some_and(|row| row.store_id == node.store_id());
            // With two disks per write, the other copies must keep each write even if no checkpoint shows the rollback.
            let is_excused =
                self.is_set_back(id) || (self.min_in_sync > 1 && self.rolled_back == Some(id.node));
            if !has_store || is_excused || (shard.lost && shard.primary.as_ref() == Some(&node.name)) {
                continue;
            }
            let copy = self.containing(id).unwrap_or(&self[id]);
            let found = copy.found(key);
            if !shard.in_sync.contains(&node.name) {
                let acknowledged = self.ghost.keys[key.0].acknowledged;
                require(found.position >= acknowledged, Rule::InSyncHasAll, || {
                    format!("{id:?} is complete, but has {found:?} for {key:?}, not {acknowledged:?}")
                })?;
                continue;
            }
            let is_full = copy.disk.as_ref().is_some_and(|disk| disk.state.full);
            require(
                is_full && (found.position > seen.position || found == *seen),
                Rule::InSyncHasAll,
                || format!("{id:?} is in sync, full: {is_full}, has {found:?} for {key:?}, not {seen:?}"),
            )?;
        }
        Ok(())
    }

    fn check_cuts(&self, id: CopyId) -> Result<(), Violation> {
        let LocalCopy { disk: Some(disk), cuts, .. } = &self[id] else { return Ok(()) };
        let committed = self.control.metadata.cuts_of(id.shard);
        require(committed.starts_with(cuts), Rule::CutsBeforeEpoch, || {
            format!("{id:?} has made {cuts:?}, but its shard has {committed:?}")
        })?;
        if let Some(next) = committed.get(cuts.len()) {
            let adopted = disk.state.adopted;
            require(adopted <= next.epoch, Rule::CutsBeforeEpoch, || {
                format!("{id:?} lacks {next:?}, but has adopted epoch {adopted}")
            })?;
            require(
                adopted == next.epoch || self[id.sibling(next.into)].disk.is_none(),
                Rule::CutsBeforeEpoch,
                || format!("{id:?} is not closed for {next:?}, but its node has the split-off copy"),
            )?;
        }
        // A search would find such a key in two shards.
        let foreign = disk.writes.keys().find(|key| !cuts.leave_key_in(id.shard, key));
        require(foreign.is_none(), Rule::OneShardPerKey, || {
            format!("{id:?} stores another shard's key: {foreign:?}")
        })
    }
}
