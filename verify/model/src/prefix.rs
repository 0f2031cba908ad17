//! Builds a scenario's initial state: the shard is initialized and written to, and then the steps of the scenario's prefix run.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ruvector_cluster_data_node::replica::event::ReportOutcome;
use ruvector_cluster_data_node::replica::wire::Request;

use crate::benign::MAX_TICKS;
use crate::copy::{CopyId, PeerRequest};
use crate::ghost::Rule;
use crate::key::KEY;
use crate::node::{NODES, SHARD, Splitter};
use crate::scenario::{AtOnce, Before, Scenario};
use crate::world::{Message, World};

impl World {
    /// Returns an initial state of the scenario: the end of its prefix, or the point where the prefix violates a rule. `fenced`
    /// says which nodes run the current build.
    ///
    /// # Errors
    /// The last state reached, if the prefix can't be completed.
    pub(crate) fn initial(scenario: &Scenario) -> Result<Self, Box<Self>> {
        let mut world = Self::new(scenario);
        let came = catch_unwind(AssertUnwindSafe(|| world.run_prefix(scenario)));
        if came.is_err() {
            world.ghost.violate(Rule::StateHolds, "it panics before the exploration begins");
        }
        world.at_once = scenario.at_once;
        world.whole = scenario.whole;
        world.left = scenario.bounds;
        world.is_fault_free_split = scenario.is_fault_free_split();
        let is_there = matches!(came, Ok(Some(()))) || world.ghost.violation.is_some();
        if is_there { Ok(world) } else { Err(Box::new(world)) }
    }

    fn run_prefix(&mut self, scenario: &Scenario) -> Option<()> {
        let world = self;
        for _ in 0..MAX_TICKS {
            world.heal_all();
            if world.leader_of_shard().is_some() && world.ghost.opened {
                break;
            }
            world.tick();
        }
        world.write_probe(world.leader_of_shard()?, KEY, "b");
        world.settle();
        for key in world.keys() {
            world.write(world.leader_of_shard()?, key, "c".to_owned());
            world.settle();
        }
        if world.ghost.acknowledged as usize <= world.keys().count() {
            return None;
        }
        world.at_once = scenario.at_once;
        world.whole = scenario.whole;
        for step in scenario.prefix {
            world.run_prefix_step(*step)?;
        }
        Some(())
    }

    /// Returns the primary of the bootstrap shard.
    fn leader_of_shard(&self) -> Option<CopyId> {
        self.primary_of(self.keys().find(|key| self.shard_of(*key) == SHARD)?)
    }

    /// Returns the first in-sync node that is not the primary.
    fn follower(&self) -> Option<usize> {
        let shard = self.control.metadata.shard(SHARD)?;
        let leader = self.leader_of_shard().map(|id| id.node);
        (0..NODES).find(|at| shard.in_sync.contains(&self.nodes[*at].name) && Some(*at) != leader)
    }

    /// Delivers the first message that matches.
    fn deliver_first(&mut self, is_match: impl Fn(&Message) -> bool) -> Option<()> {
        let index = self.net.iter().position(|message| is_match(message))?;
        self.deliver_at(index);
        self.settle();
        Some(())
    }

    /// Restarts the primary during a write that only its replicas have, so that it tells them to discard the write.
    fn begin_to_align(&mut self, leader: CopyId) -> Option<()> {
        self.at_once = AtOnce { answers: false, requests: false, ..AtOnce::ALL };
        self.write(leader, KEY, "d".to_owned());
        self.settle();
        while self.deliver_first(|message| matches!(message, Message::Request(_))).is_some() {}
        self.crash(leader.node, true);
        self.at_once = AtOnce { requests: false, reports: false, ..AtOnce::ALL };
        self.settle();
        self.start(leader.node).then_some(())?;
        self.settle();
        let is_adopt = |message: &Message| {
            matches!(message, Message::Request(PeerRequest { body: Request::Adopt { .. }, .. }))
        };
        while self.deliver_first(is_adopt).is_some() {}
        // Reject the report.
        let index = self.net.iter().position(|message| matches!(**message, Message::Report { .. }))?;
        let Message::Report { from, run, id, .. } = *self.net.remove(index) else { return None };
        self.reported(from, run, id, ReportOutcome::Refused("invalid".to_owned()));
        self.settle();
        Some(())
    }

    fn take_snapshots(&mut self) {
        for at in 0..NODES {
            let node = self.node(at);
            (node.snapshot, node.snapshot_run) = (node.copies[0].disk.clone(), node.stored_run);
        }
    }

    fn write_without_checkpoint(&mut self, leader: CopyId) -> Option<()> {
        self.take_snapshots();
        self.drop_replica()?;
        self.write(leader, KEY, "d".to_owned());
        self.settle();
        Some(())
    }

    fn crash_during_write(&mut self, leader: CopyId) -> Option<()> {
        self.at_once = AtOnce { answers: false, requests: false, ..AtOnce::ALL };
        self.write(leader, KEY, "d".to_owned());
        self.settle();
        // Deliver only the first request, so that one replica has the write and the other does not.
        self.deliver_first(|_| true)?;
        self.crash(leader.node, true);
        self.settle();
        Some(())
    }

    fn replace_during_write(&mut self, leader: CopyId) -> Option<()> {
        self.crash_during_write(leader)?;
        self.at_once = AtOnce::ALL;
        for _ in 0..6 {
            self.tick();
            self.settle();
        }
        (self.leader_of_shard()? != leader).then_some(())
    }

    fn write_after_snapshots(&mut self, leader: CopyId) -> Option<()> {
        self.take_snapshots();
        self.write(leader, KEY, "d".to_owned());
        self.settle();
        let (now_ms, position) = (self.now_ms, self.ghost.keys[KEY.0].seen.position);
        self.control().raise_checkpoint(now_ms, position);
        (self.control.metadata.checkpoint(SHARD) == position).then_some(())
    }

    fn move_to_spare(&mut self) -> Option<()> {
        let shard = self.control.metadata.shard(SHARD)?;
        let spare = (0..NODES).find(|at| shard.role_of(&self.nodes[*at].name).is_none())?;
        self.migrate(CopyId { node: spare, shard: SHARD }).then_some(())?;
        self.at_once = AtOnce { requests: false, reports: false, ..AtOnce::ALL };
        self.settle();
        Some(())
    }

    fn begin_to_copy(&mut self) -> Option<()> {
        self.move_to_spare()?;
        self.at_once = AtOnce { requests: false, ..AtOnce::ALL };
        self.settle();
        let is_chunk = |message: &Message| {
            matches!(message, Message::Request(PeerRequest { body: Request::Chunk { .. }, .. }))
        };
        for _ in 0..MAX_TICKS {
            if self.net.iter().any(|message| is_chunk(message)) {
                return Some(());
            }
            self.deliver_first(|_| true);
        }
        None
    }

    /// Crashes the first in-sync replica, and waits until it has left the in-sync set.
    fn drop_replica(&mut self) -> Option<()> {
        let follower = self.follower()?;
        self.at_once = AtOnce::ALL;
        self.crash(follower, true);
        self.settle();
        for _ in 0..4 {
            self.tick();
            self.settle();
        }
        (!self.control.metadata.shard(SHARD)?.in_sync.contains(&self.nodes[follower].name)).then_some(())
    }

    /// Starts and registers the stopped node. `at_once` says which of the following steps run.
    fn start_stopped(&mut self, at_once: AtOnce) -> Option<()> {
        let stopped = (0..NODES).find(|at| !self.nodes[*at].is_on())?;
        self.at_once = at_once;
        self.start(stopped).then(|| self.settle())
    }

    /// Starts the stopped node, and waits until the promise that a new process assumes has expired.
    fn return_replica(&mut self) -> Option<()> {
        self.start_stopped(AtOnce::ALL)?;
        self.tick();
        self.settle();
        Some(())
    }

    fn obtain_promises(&mut self, leader: CopyId) -> Option<()> {
        let before = self.reads_served;
        self.at_once = AtOnce::ALL;
        self.read(leader, KEY);
        self.settle();
        (self.reads_served > before).then_some(())
    }

    fn crash_between_disk_steps(&mut self, leader: CopyId) -> Option<()> {
        let follower = self.follower()?;
        for at in [leader.node, follower, follower] {
            self.advance_splitter(at).then(|| self.settle())?;
        }
        matches!(self.nodes[follower].splitter, Splitter::BetweenDiskSteps(_)).then_some(())?;
        self.crash(follower, true);
        self.start_stopped(self.at_once)
    }

    fn run_prefix_step(&mut self, step: Before) -> Option<()> {
        let leader = self.leader_of_shard()?;
        match step {
            Before::MoveToSpare => self.move_to_spare(),
            Before::MoveToSpareCopying => self.begin_to_copy(),
            Before::HandOver => {
                let follower = self.follower()?;
                self.at_once = AtOnce { installs: false, beats: false, ..AtOnce::ALL };
                self.migrate(CopyId { node: follower, shard: SHARD }).then_some(())?;
                self.settle();
                Some(())
            }
            Before::DeafPrimary => {
                (self.apart, self.deaf) = (Some(leader.node), Some(leader.node));
                Some(())
            }
            Before::SilentPrimary => {
                self.at_once = AtOnce { beats: false, ..AtOnce::ALL };
                self.tick();
                self.settle();
                (0..NODES).filter(|at| *at != leader.node).for_each(|at| {
                    self.beat(at);
                });
                self.settle();
                Some(())
            }
            Before::WriteThenCrash => self.crash_during_write(leader),
            Before::ReplacedDuringWrite => self.replace_during_write(leader),
            Before::SnapshotsWithoutCheckpoint => self.write_without_checkpoint(leader),
            Before::AlignInFlight => self.begin_to_align(leader),
            Before::Snapshots => self.write_after_snapshots(leader),
            Before::ReplicaDropped => self.drop_replica(),
            Before::NoAssignments => {
                self.deaf = Some(leader.node);
                Some(())
            }
            Before::PrimaryCutOff => {
                self.cut[leader.node] = true;
                Some(())
            }
            Before::Promised => self.obtain_promises(leader),
            Before::JoinProposed => self.start_stopped(AtOnce { reports: false, ..AtOnce::ALL }),
            Before::ReplicaReturned => self.return_replica(),
            Before::Split => self.split(SHARD).then(|| self.settle()),
            Before::ReplicaHalfCut => self.crash_between_disk_steps(leader),
            Before::Outage => {
                self.begin_outage();
                Some(())
            }
            Before::ReplicaRestarted => {
                self.crash(self.follower()?, true);
                self.return_replica()
            }
        }
    }
}
