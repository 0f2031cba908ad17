//! A fault-free schedule: all messages arrive, clocks advance, and stopped nodes restart.
//!
//! The liveness checks require that this schedule leads from any state to a primary that serves a write and a read of each key.

use ruvector_cluster_protocol::wire::{Phase, Role, WithoutQuorum};

use crate::copy::{Assigned, CopyId};
use crate::key::Key;
use crate::node::NODES;
use crate::scenario::AtOnce;
use crate::world::World;

/// Clock ticks within which a write must be acknowledged. The longest wait, for a node id that another store holds, is four
/// leases.
pub(crate) const MAX_TICKS: usize = 40;

impl World {
    /// Heals all faults, and runs every step that does not need time to pass.
    pub(crate) fn heal_all(&mut self) {
        self.heal_data_nodes();
        if self.is_outage {
            self.end_outage();
        }
        (self.cut, self.deaf) = ([false; NODES], None);
        for at in 0..NODES {
            if !self.nodes[at].is_registered() {
                self.start(at);
            }
        }
        self.settle();
    }

    /// Ends all delays, and the partitions and suspicions between data nodes.
    fn heal_data_nodes(&mut self) {
        (self.at_once, self.apart) = (AtOnce::ALL, None);
        (0..NODES).for_each(|at| self.clear_suspicions(at));
    }

    /// Returns the copy that is the committed primary of the key's shard, and also believes that it is.
    pub(crate) fn primary_of(&self, key: Key) -> Option<CopyId> {
        let shard = self.shard_of(key);
        let node = self.number_of(self.control.metadata.shard(shard)?.primary.as_ref()?)?;
        Some(CopyId { node, shard }).filter(|id| self[*id].leads())
    }

    /// Checks liveness: if there are no more faults, each key is eventually served, and no hand-over or cut stays unfinished.
    pub(crate) fn is_live(&self) -> bool {
        let mut world = self.clone();
        world.whole = true;
        world.heal_all();
        let mut unserved: Vec<Key> = self.keys().collect();
        for _ in 0..MAX_TICKS {
            let is_handing_over =
                world.control.metadata.active_migrations().any(|row| row.phase == Phase::HandingOver);
            if !is_handing_over && world.copies().all(|id| world[id].held_back.is_none()) {
                unserved.retain(|key| !world.primary_of(*key).is_some_and(|at| world.serves(at, *key)));
            }
            if unserved.is_empty() {
                return world.ghost.violation.is_none();
            }
            world.tick();
            world.heal_all();
        }
        // With two disks per write, one lost store never needs an operator.
        self.min_in_sync == 1 && unserved.into_iter().all(|key| world.has_lost_all_stores(key))
    }

    /// Checks liveness in an outage that never ends: once all data nodes run and reach each other, each key is served although
    /// every lease has expired. Holds trivially for a key without a primary that may serve without the control cluster.
    pub(crate) fn can_serve_in_outage(&self) -> bool {
        self.keys().all(|key| {
            self.primary_without_control(key).is_none_or(|primary| self.serves_in_outage(primary, key))
        })
    }

    pub(crate) fn serves_in_outage(&self, primary: CopyId, key: Key) -> bool {
        let mut world = self.clone();
        world.heal_data_nodes();
        (0..NODES).filter(|at| !self.nodes[*at].is_on()).for_each(|at| world.begin(at));
        for _ in 0..MAX_TICKS {
            world.settle();
            // What is still in flight goes to or comes from the control cluster, and times out.
            std::mem::take(&mut world.net).iter().for_each(|message| world.lose(message));
            if !world.nodes[primary.node].lease.runs(world.clock_ms(primary.node))
                && world.serves(primary, key)
            {
                return true;
            }
            world.tick();
        }
        false
    }

    /// Returns the copy that must keep serving the key in an outage. It is fenced by copies, has had a lease since its process
    /// started, and is assigned as primary in the key's highest epoch that any data node knows. Its in-sync copies know its cuts.
    pub(crate) fn primary_without_control(&self, key: Key) -> Option<CopyId> {
        let fetched =
            |id: CopyId| self[id].fetched().filter(|fetched| fetched.cuts.leave_key_in(id.shard, key.name()));
        let disk =
            |id: CopyId| self[id].disk.as_ref().filter(|_| self[id].cuts.leave_key_in(id.shard, key.name()));
        let epochs = |id| {
            [fetched(id).map(|fetched| fetched.assignment.epoch), disk(id).map(|disk| disk.state.adopted)]
        };
        let highest = self.copies().flat_map(epochs).max()??;
        let leads = |Assigned { assignment, .. }: &Assigned| {
            assignment.role == Role::Primary && assignment.epoch == highest
        };
        let id = self.copies().find(|id| fetched(*id).is_some_and(leads))?;
        let node = &self.nodes[id.node];
        let may_serve = node.is_fenced
            && node.lease.until_ms() > 0
            && self.members_know_cuts(fetched(id)?)
            && fetched(id)?.assignment.in_sync.len() >= self.min_in_sync;
        (self.is_outage && self.without_quorum == WithoutQuorum::Serve && may_serve).then_some(id)
    }

    /// Whether each in-sync copy has made the assignment's cuts, or has fetched them. Only the control cluster announces a cut.
    fn members_know_cuts(&self, Assigned { assignment, cuts }: &Assigned) -> bool {
        assignment.in_sync.iter().filter_map(|name| self.number_of(name)).all(|node| {
            let copy = &self[CopyId { node, shard: assignment.shard }];
            copy.cuts == *cuts || copy.fetched().is_some_and(|fetched| fetched.cuts == *cuts)
        })
    }

    /// Sends a write and a read to the copy. Returns whether it serves both before time passes.
    fn serves(&mut self, at: CopyId, key: Key) -> bool {
        let (acknowledged, reads_served) = (self.ghost.acknowledged, self.reads_served);
        self.write_probe(at, key, "good");
        self.read(at, key);
        self.settle();
        self.ghost.acknowledged > acknowledged && self.reads_served > reads_served
    }

    /// Whether the stores of all in-sync copies are lost. The shard then correctly stays unavailable, since no operator accepts
    /// the loss.
    fn has_lost_all_stores(&self, key: Key) -> bool {
        let metadata = &self.control.metadata;
        let is_gone = |at: usize| {
            let node = &self.nodes[at];
            self.is_set_back(CopyId { node: at, shard: self.shard_of(key) })
                || metadata.node(&node.name).is_some_and(|row| row.store_id != node.store_id())
        };
        let Some(shard) = metadata.shard(self.shard_of(key)) else { return false };
        let seats = |at: &usize| shard.in_sync.contains(&self.nodes[*at].name);
        (0..NODES).filter(seats).all(is_gone)
    }
}
