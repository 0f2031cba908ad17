//! A fault-free schedule: all messages arrive, clocks advance, and stopped nodes restart.
//!
//! The liveness check requires that this schedule leads from any state to a primary that acknowledges a write. The module also
//! builds each scenario's initial state.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ruvector_cluster_data_node::replica::event::ReportOutcome;
use ruvector_cluster_data_node::replica::wire::Request;

use crate::ghost::Rule;
use crate::node::SHARD;
use crate::scenario::{AtOnce, Before, Scenario};
use crate::world::{Message, NODES, World};

/// Clock ticks within which a write must be acknowledged. The longest wait, for a node id that another store holds, is four
/// leases.
const MAX_TICKS: usize = 40;

/// A key whose value is not checked.
const OTHER_KEY: &str = "a";

impl World {
    /// Heals all faults, and runs every step that does not need time to pass.
    pub(crate) fn calm(&mut self) {
        self.at_once = AtOnce::ALL;
        self.cut = [false; NODES];
        (self.apart, self.deaf) = (None, None);
        for at in 0..NODES {
            if !self.nodes[at].is_on() {
                self.start(at);
            }
        }
        self.settle();
    }

    /// Returns the node that is the committed primary and also believes that it is.
    pub(crate) fn leader_of_shard(&self) -> Option<usize> {
        let named = self.control.metadata.shard(SHARD)?.primary.as_ref()?;
        (0..NODES).find(|at| self.nodes[*at].name == *named && self.nodes[*at].leads())
    }

    /// Checks liveness: whether a write is eventually acknowledged if there are no more faults.
    pub(crate) fn can_do_good(&self) -> bool {
        let mut world = self.clone();
        world.whole = true;
        world.calm();
        let before = world.ghost.acknowledged;
        for _ in 0..MAX_TICKS {
            if let Some(at) = world.leader_of_shard() {
                world.write(at, OTHER_KEY, "good".to_owned());
                world.settle();
            }
            if world.ghost.acknowledged > before {
                return true;
            }
            world.tick();
            world.calm();
        }
        world.has_lost_all_stores()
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

    /// Returns the scenario's initial state: the end of its prefix, or the point where the prefix violates a rule.
    ///
    /// # Errors
    /// The last state reached, if the prefix can't be completed.
    pub(crate) fn begin_of(scenario: &Scenario) -> Result<Self, Box<Self>> {
        let mut world = Self::new(scenario);
        let came = catch_unwind(AssertUnwindSafe(|| world.come_to_begin(scenario)));
        if came.is_err() {
            world.ghost.broke(Rule::StateHolds, "it panics before the exploration begins");
        }
        world.at_once = scenario.at_once;
        world.whole = scenario.whole;
        world.left = scenario.bounds;
        let is_there = matches!(came, Ok(Some(()))) || world.ghost.broken.is_some();
        if is_there { Ok(world) } else { Err(Box::new(world)) }
    }

    fn come_to_begin(&mut self, scenario: &Scenario) -> Option<()> {
        let world = self;
        for _ in 0..MAX_TICKS {
            world.calm();
            if world.leader_of_shard().is_some() && world.ghost.opened {
                break;
            }
            world.tick();
        }
        world.write(world.leader_of_shard()?, OTHER_KEY, "b".to_owned());
        world.settle();
        world.write(world.leader_of_shard()?, crate::node::KEY, "c".to_owned());
        world.settle();
        if world.ghost.acknowledged < 2 {
            return None;
        }
        world.at_once = scenario.at_once;
        world.whole = scenario.whole;
        for step in scenario.prefix {
            world.come_to(*step)?;
        }
        Some(())
    }

    /// Returns the first in-sync node that is not the primary.
    fn follower(&self) -> Option<usize> {
        let shard = self.control.metadata.shard(SHARD)?;
        let leader = self.leader_of_shard();
        (0..NODES).find(|at| shard.in_sync.contains(&self.nodes[*at].name) && Some(*at) != leader)
    }

    /// Delivers the first message that matches.
    fn deliver_first(&mut self, is_meant: impl Fn(&Message) -> bool) -> Option<()> {
        let place = self.net.iter().position(|message| is_meant(message))?;
        let message = self.net.remove(place);
        self.deliver(&message);
        self.settle();
        Some(())
    }

    /// Restarts the primary during a write that only its replicas have, so that it tells them to discard the write.
    fn begin_to_align(&mut self, leader: usize) -> Option<()> {
        self.at_once = AtOnce { answers: false, requests: false, ..AtOnce::ALL };
        self.write(leader, crate::node::KEY, "d".to_owned());
        self.settle();
        while self.deliver_first(|message| matches!(message, Message::Request { .. })).is_some() {}
        self.crash(leader, true);
        self.at_once = AtOnce { requests: false, reports: false, ..AtOnce::ALL };
        self.settle();
        self.start(leader).then_some(())?;
        self.settle();
        let is_adopt = |message: &Message| matches!(message, Message::Request { request, .. } if matches!(request, Request::Adopt { .. }));
        while self.deliver_first(is_adopt).is_some() {}
        // Reject the report, as an older control node that doesn't support yielding would.
        let place = self.net.iter().position(|message| matches!(**message, Message::Report { .. }))?;
        let Message::Report { from, run, id, .. } = *self.net.remove(place) else { return None };
        self.reported(from, run, id, ReportOutcome::Refused("invalid".to_owned()));
        self.settle();
        Some(())
    }

    fn write_after_snapshots(&mut self, leader: usize) -> Option<()> {
        for at in 0..NODES {
            let node = self.node(at);
            node.snapshot.clone_from(&node.disk);
        }
        self.write(leader, crate::node::KEY, "d".to_owned());
        self.settle();
        let (now_ms, position) = (self.now_ms, self.ghost.seen.position);
        self.control().raise_checkpoint(now_ms, position);
        (self.control.metadata.checkpoint(SHARD) == position).then_some(())
    }

    fn move_to_spare(&mut self) -> Option<()> {
        let shard = self.control.metadata.shard(SHARD)?;
        let spare = (0..NODES).find(|at| shard.role_of(&self.nodes[*at].name).is_none())?;
        self.migrate(spare).then_some(())?;
        self.at_once = AtOnce { requests: false, reports: false, ..AtOnce::ALL };
        self.settle();
        Some(())
    }

    fn come_to(&mut self, step: Before) -> Option<()> {
        let leader = self.leader_of_shard()?;
        match step {
            Before::MoveToSpare => self.move_to_spare(),
            Before::MoveToSpareCopying => {
                self.move_to_spare()?;
                self.at_once = AtOnce { requests: false, ..AtOnce::ALL };
                self.settle();
                let is_chunk = |message: &Message| matches!(message, Message::Request { request, .. } if matches!(request, Request::Chunk { .. }));
                for _ in 0..MAX_TICKS {
                    if self.net.iter().any(|message| is_chunk(message)) {
                        return Some(());
                    }
                    self.deliver_first(|_| true);
                }
                None
            }
            Before::HandOver => {
                let follower = self.follower()?;
                self.at_once = AtOnce { installs: false, beats: false, ..AtOnce::ALL };
                self.migrate(follower).then_some(())?;
                self.settle();
                Some(())
            }
            Before::DeafPrimary => {
                (self.apart, self.deaf) = (Some(leader), Some(leader));
                Some(())
            }
            Before::SilentPrimary => {
                self.at_once = AtOnce { beats: false, ..AtOnce::ALL };
                self.tick();
                self.settle();
                (0..NODES).filter(|at| *at != leader).for_each(|at| {
                    self.beat(at);
                });
                self.settle();
                Some(())
            }
            Before::WriteThenCrash => {
                self.at_once = AtOnce { answers: false, requests: false, ..AtOnce::ALL };
                self.write(leader, crate::node::KEY, "d".to_owned());
                self.settle();
                // Deliver only the first request, so that one replica has the write and the other does not.
                self.deliver_first(|_| true)?;
                self.crash(leader, true);
                self.settle();
                Some(())
            }
            Before::AlignUnderWay => self.begin_to_align(leader),
            Before::Snapshots => self.write_after_snapshots(leader),
            Before::ReplicaDropped => {
                let follower = self.follower()?;
                self.at_once = AtOnce::ALL;
                self.crash(follower, true);
                self.settle();
                for _ in 0..4 {
                    self.tick();
                    self.settle();
                }
                (self.control.metadata.shard(SHARD)?.in_sync.len() == 1).then_some(())
            }
        }
    }
}
