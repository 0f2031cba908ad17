//! A fault-free schedule: all messages arrive, clocks advance, and stopped nodes restart.
//!
//! The liveness checks require that this schedule leads from any state to a primary that serves a write and a read.

use ruvector_cluster_protocol::wire::{Phase, WithoutQuorum};

use crate::node::SHARD;
use crate::scenario::AtOnce;
use crate::world::{NODES, World};

/// Clock ticks within which a write must be acknowledged. The longest wait, for a node id that another store holds, is four
/// leases.
pub(crate) const MAX_TICKS: usize = 40;

/// A key whose value is not checked.
pub(crate) const OTHER_KEY: &str = "a";

impl World {
    /// Heals all faults, and runs every step that does not need time to pass.
    pub(crate) fn calm(&mut self) {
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

    /// Returns the node that is the committed primary and also believes that it is.
    pub(crate) fn leader_of_shard(&self) -> Option<usize> {
        let named = self.control.metadata.shard(SHARD)?.primary.as_ref()?;
        (0..NODES).find(|at| self.nodes[*at].name == *named && self.nodes[*at].leads())
    }

    /// Checks liveness: if there are no more faults, the shard eventually serves, and no hand-over stays unfinished.
    pub(crate) fn can_do_good(&self) -> bool {
        let mut world = self.clone();
        world.whole = true;
        world.calm();
        for _ in 0..MAX_TICKS {
            let is_handing_over =
                world.control.metadata.active_migrations().any(|row| row.phase == Phase::HandingOver);
            if !is_handing_over && world.leader_of_shard().is_some_and(|at| world.serves(at)) {
                return true;
            }
            world.tick();
            world.calm();
        }
        world.has_lost_all_stores()
    }

    /// Checks liveness in an outage that never ends: once all data nodes run and reach each other, the shard serves although
    /// every lease has expired. Holds trivially if there is no primary that may serve without the control cluster.
    pub(crate) fn can_serve_in_outage(&self) -> bool {
        let Some(primary) = self.primary_without_control() else { return true };
        let mut world = self.clone();
        world.heal_data_nodes();
        (0..NODES).filter(|at| !self.nodes[*at].is_on()).for_each(|at| world.begin(at));
        for _ in 0..MAX_TICKS {
            world.settle();
            // What is still in flight goes to or comes from the control cluster, and times out.
            std::mem::take(&mut world.net).iter().for_each(|message| world.lose(message));
            if !world.nodes[primary].lease.runs(world.clock_ms(primary)) && world.serves(primary) {
                return true;
            }
            world.tick();
        }
        false
    }

    /// Returns the node that must keep serving in an outage. It is fenced by copies, has had a lease since its process started,
    /// and is assigned as primary in the highest epoch that any data node knows.
    pub(crate) fn primary_without_control(&self) -> Option<usize> {
        let assigned = |at: usize| self.nodes[at].assignment.as_ref().map(|assignment| assignment.epoch);
        let adopted = |at: usize| self.nodes[at].disk.as_ref().map(|copy| copy.state.adopted);
        let highest = (0..NODES).flat_map(|at| [assigned(at), adopted(at)]).max()?;
        let at = (0..NODES).find(|at| self.nodes[*at].leads() && assigned(*at) == highest)?;
        let may_serve = self.nodes[at].is_fenced && self.nodes[at].lease.until_ms() > 0;
        (self.is_outage && self.without_quorum == WithoutQuorum::Serve && may_serve).then_some(at)
    }

    /// Sends a write and a read to the node. Returns whether it serves both before time passes.
    fn serves(&mut self, at: usize) -> bool {
        let (acknowledged, reads_served) = (self.ghost.acknowledged, self.reads_served);
        self.write(at, OTHER_KEY, "good".to_owned());
        self.read(at);
        self.settle();
        self.ghost.acknowledged > acknowledged && self.reads_served > reads_served
    }

    /// Whether the stores of all in-sync copies are lost. The shard then correctly stays unavailable, since no operator accepts
    /// the loss.
    fn has_lost_all_stores(&self) -> bool {
        let metadata = &self.control.metadata;
        let is_gone = |at: usize| {
            let node = &self.nodes[at];
            self.is_set_back(at)
                || metadata.node(&node.name).is_some_and(|row| row.store_id != node.store_id())
        };
        let Some(shard) = metadata.shard(SHARD) else { return false };
        let seats = |at: &usize| shard.in_sync.contains(&self.nodes[*at].name);
        (0..NODES).filter(seats).all(is_gone)
    }
}
