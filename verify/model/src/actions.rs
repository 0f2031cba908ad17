//! The actions that are enabled in a state, and their successor states.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Incarnation, Position, ShardId};

use crate::attempts::Attempt;
use crate::copy::CopyId;
use crate::ghost::Rule;
use crate::key::{KEY, Key};
use crate::node::NODES;
use crate::world::{Message, World};

/// A transition of the model. A number is that of a node, or an index into the messages in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// All clocks advance by half a lease.
    Tick,
    /// A data node sends a heartbeat.
    Beat(usize),
    /// A data node installs its latest assignments.
    Install(usize),
    /// A store executes its oldest queued action.
    Store(CopyId),
    /// The leader decides.
    Decide,
    /// The leader's next proposal is committed.
    Commit,
    /// A message arrives.
    Deliver(usize),
    /// A message is lost, and its sender gets an error instead of a response.
    Lose(usize),
    /// A message is delivered, and stays in flight to be delivered again.
    Repeat(usize),
    /// A client writes a key at a copy.
    Write(CopyId, Key),
    /// A client writes a key at a copy, on the condition that the key has this stamp.
    WriteIf(CopyId, Key, Position),
    /// An attempt of a repeated or given-up write reaches a copy.
    Attempt(CopyId, Attempt),
    /// A copy's oldest read of stamps takes its next step.
    ReadStamps(CopyId),
    /// A client reads a key at a copy.
    Read(CopyId, Key),
    /// A data node crashes. The flag is whether its store's queued actions reach the disk.
    Crash(usize, bool),
    /// A data node registers. Its process starts first, unless it already runs.
    Start(usize),
    /// The store of a stopped node is replaced by an empty one.
    Wipe(usize),
    /// The disk of a stopped node is rolled back to its snapshot.
    SetBack(usize),
    /// A data node is partitioned from the control nodes.
    Cut(usize),
    /// The leader changes. The flag is whether the old leader's pending proposal is committed.
    Lead(bool),
    /// An operator starts a migration to a node.
    Migrate(CopyId),
    /// A step that concerns fencing by copies.
    Fencing(FencingAction),
    /// A step that concerns a split.
    Split(SplitAction),
}

/// A transition that only the scenarios with fencing by copies enable. Numbers are those of nodes, unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencingAction {
    /// This node's clock advances by 1 ms less than a promise. All other clocks advance 5 % more.
    Drift(usize),
    /// An admitted read takes its next step. The second argument is the read's index at the copy.
    ContinueRead(CopyId, usize),
    /// The leader proposes a failover to a node.
    Promote(CopyId),
    /// The first node suspects the second.
    Suspect(usize, usize),
    /// A data node is partitioned from the other data nodes.
    Partition(usize),
    /// The partition between data nodes ends.
    Heal,
    /// The control cluster stops.
    Outage,
    /// The control cluster returns.
    Recover,
    /// A data node's process starts, and does not register yet.
    StartUnregistered(usize),
}

/// A transition that only the scenarios with splits enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitAction {
    /// The cut of a shard is committed.
    CommitCut(ShardId),
    /// A data node takes its next step of a cut: it starts to close the copy, or runs one of the two disk steps.
    Splitter(usize),
    /// An operator moves a copy to the node without one.
    MoveAway(CopyId),
}

impl World {
    /// Appends the enabled actions, in a fixed order.
    pub(crate) fn actions(&self, actions: &mut Vec<Action>) {
        if self.ghost.violation.is_some() {
            return;
        }
        self.message_actions(actions);
        for at in 0..NODES {
            self.node_actions(at, actions);
        }
        actions.extend(self.fencing_actions().into_iter().map(Action::Fencing));
        actions.extend(self.split_actions().into_iter().map(Action::Split));
        if !self.at_once.proposals && !self.control.proposals.is_empty() {
            actions.push(Action::Commit);
        }
        if !self.at_once.decisions && self.may_decide() {
            actions.push(Action::Decide);
        }
        if self.left.leaders > 0 {
            actions.push(Action::Lead(false));
            if !self.control.proposals.is_empty() {
                actions.push(Action::Lead(true));
            }
        }
        if self.left.ticks > 0 {
            actions.push(Action::Tick);
        }
    }

    fn message_actions(&self, actions: &mut Vec<Action>) {
        for (index, message) in self.net.iter().enumerate() {
            if self.net[..index].contains(message) {
                continue;
            }
            let is_cut = match **message {
                Message::Report { from: at, .. } | Message::Outcome { to: at, .. } => self.cut[at.node],
                Message::Granted { to: at, .. } => self.cut[at],
                Message::Request(_) | Message::Answer { .. } => false,
                Message::Confirm { .. } | Message::Confirmed { .. } => false,
            };
            if !is_cut {
                actions.push(Action::Deliver(index));
            }
            if self.left.losses > 0 {
                actions.push(Action::Lose(index));
            }
            let may_repeat = matches!(**message, Message::Report { .. } | Message::Request(_));
            if may_repeat && !is_cut && self.left.repeats > 0 {
                actions.push(Action::Repeat(index));
            }
        }
    }

    fn node_actions(&self, at: usize, actions: &mut Vec<Action>) {
        let node = &self.nodes[at];
        if !node.is_registered() && !self.is_outage {
            actions.push(Action::Start(at));
        }
        if !node.is_on() {
            if self.left.wipes > 0 && node.has_data() {
                actions.push(Action::Wipe(at));
            }
            if self.left.set_backs > 0 && node.snapshot.is_some() && node.snapshot != node.copies[0].disk {
                actions.push(Action::SetBack(at));
            }
            return;
        }
        actions.extend(self.copies_on(at).filter(|id| !self[*id].queue.is_empty()).map(Action::Store));
        actions.extend(
            self.copies_on(at).filter(|id| !self[*id].stamp_reads.is_empty()).map(Action::ReadStamps),
        );
        if !self.at_once.installs && self.may_install(at) {
            actions.push(Action::Install(at));
        }
        if !self.at_once.beats && self.may_beat(at) {
            actions.push(Action::Beat(at));
        }
        for id in self.copies_on(at).filter(|id| self[*id].leads()) {
            if self.ever_had(id.shard, KEY) {
                let left = Attempt::ALL.into_iter().filter(|attempt| self.left.attempts & attempt.bit() != 0);
                actions.extend(left.map(|attempt| Action::Attempt(id, attempt)));
            }
            for key in self.keys().filter(|key| self.ever_had(id.shard, *key)) {
                actions.extend((self.left.writes > 0).then_some(Action::Write(id, key)));
                actions.extend((self.left.reads > 0).then_some(Action::Read(id, key)));
                if self.left.conditional_writes > 0 {
                    actions.extend(
                        self.known_stamps(key).into_iter().map(|stamp| Action::WriteIf(id, key, stamp)),
                    );
                }
            }
        }
        if self.left.crashes > 0 {
            actions.push(Action::Crash(at, false));
            if node.has_queued_actions() {
                actions.push(Action::Crash(at, true));
            }
        }
        if self.left.cuts > 0 && !self.cut[at] {
            actions.push(Action::Cut(at));
        }
        let is_idle = self.control.metadata.active_migrations().next().is_none();
        if self.left.migrations > 0 && is_idle && !self.is_outage {
            actions.extend(self.copies_on(at).filter(|id| !self[*id].leads()).map(Action::Migrate));
        }
    }

    /// Whether the current map or an earlier one routes the key to `shard`.
    fn ever_had(&self, shard: ShardId, key: Key) -> bool {
        let owner = self.shard_of(key);
        shard == owner || self.control.metadata.cuts_of(owner).iter().any(|cut| cut.from == shard)
    }

    fn split_actions(&self) -> Vec<SplitAction> {
        let mut actions = Vec::new();
        if !self.at_once.splitter {
            actions.extend((0..NODES).map(SplitAction::Splitter));
        }
        for shard in self.control.metadata.shards().filter(|_| !self.is_outage) {
            if self.left.splits > 0 {
                actions.push(SplitAction::CommitCut(shard.id));
            }
            if self.left.moves > 0 {
                let holders = shard.full_copies().filter_map(|name| self.number_of(name));
                actions.extend(holders.map(|node| SplitAction::MoveAway(CopyId { node, shard: shard.id })));
            }
        }
        actions
    }

    fn fencing_actions(&self) -> Vec<FencingAction> {
        let (left, mut actions) = (&self.left, Vec::new());
        let mut offer = |is_enabled: bool, action| actions.extend(is_enabled.then_some(action));
        for (at, node) in self.nodes.iter().enumerate() {
            for id in self.copies_on(at) {
                let is_candidate = self.control.metadata.shard(id.shard).is_some_and(|shard| {
                    shard.in_sync.contains(&node.name) && shard.primary.as_ref() != Some(&node.name)
                });
                offer(left.promotions > 0 && is_candidate && !self.is_outage, FencingAction::Promote(id));
            }
            offer(left.drifts > 0 && node.leads(), FencingAction::Drift(at));
            for id in self.copies_on(at) {
                (0..self[id].readings.len())
                    .for_each(|index| offer(true, FencingAction::ContinueRead(id, index)));
                let in_sync = self[id].assigned.iter().flat_map(|assigned| &assigned.assignment.in_sync);
                for other in in_sync.filter_map(|name| self.number_of(name)).filter(|other| *other != at) {
                    offer(
                        left.suspicions > 0 && node.is_fenced && self[id].leads(),
                        FencingAction::Suspect(at, other),
                    );
                }
            }
            let may_partition = left.partitions > 0 && self.apart.is_none() && node.has_data();
            offer(may_partition, FencingAction::Partition(at));
            let may_start = !node.is_on() && (self.is_outage || left.unregistered_starts > 0);
            offer(may_start, FencingAction::StartUnregistered(at));
        }
        offer(left.heals > 0 && self.apart.is_some(), FencingAction::Heal);
        offer(left.outages > 0 && !self.is_outage, FencingAction::Outage);
        offer(left.recoveries > 0 && self.is_outage, FencingAction::Recover);
        actions
    }

    /// Returns the state after `action`, or `None` if it has no effect. A panic in the code under test counts as a violation.
    pub(crate) fn after(&self, action: Action) -> Option<Self> {
        let stepped = catch_unwind(AssertUnwindSafe(|| {
            let mut next = self.clone();
            next.act(action).then(|| {
                next.settle();
                next
            })
        }));
        stepped.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let mut next = self.clone();
            next.ghost.violate(Rule::StateHolds, text.unwrap_or_else(|| "it panics".to_owned()));
            Some(next)
        })
    }

    pub(crate) fn act(&mut self, action: Action) -> bool {
        match action {
            Action::Tick => {
                self.left.ticks -= 1;
                self.tick();
            }
            Action::Beat(at) => return self.beat(at),
            Action::Install(at) => return self.install(at),
            Action::Store(at) => return self.carry_out_store(at),
            Action::Decide => return self.decide(),
            Action::Commit => return self.propose_next(),
            Action::Deliver(index) => self.deliver_at(index),
            Action::Lose(index) => {
                self.left.losses -= 1;
                let message = self.net.remove(index);
                self.lose(&message);
            }
            Action::Repeat(index) => {
                self.left.repeats -= 1;
                let message = Arc::clone(&self.net[index]);
                self.deliver(&message);
            }
            Action::Write(at, key) => {
                self.left.writes -= 1;
                self.write(at, key, format!("w{}", self.left.writes));
            }
            Action::WriteIf(at, key, stamp) => {
                self.left.conditional_writes -= 1;
                self.write_if(at, key, format!("c{}", self.left.conditional_writes), stamp);
            }
            Action::Attempt(at, attempt) => {
                self.left.attempts &= !attempt.bit();
                self.attempt(at, attempt);
            }
            Action::ReadStamps(at) => return self.continue_stamp_read(at),
            Action::Read(at, key) => {
                self.left.reads -= 1;
                self.read(at, key);
            }
            Action::Crash(at, is_stored) => {
                self.left.crashes -= 1;
                self.crash(at, is_stored);
            }
            Action::Start(at) => return self.start(at),
            Action::Wipe(at) => self.wipe(at),
            Action::SetBack(at) => {
                self.left.set_backs -= 1;
                self.rolled_back = Some(at);
                let node = self.node(at);
                node.replace_disk(node.snapshot.clone(), node.snapshot_run);
            }
            Action::Cut(at) => {
                self.left.cuts -= 1;
                self.cut[at] = true;
            }
            Action::Lead(is_committed) => {
                self.left.leaders -= 1;
                self.change_leader(is_committed);
            }
            Action::Migrate(to) => {
                self.left.migrations -= 1;
                return self.migrate(to);
            }
            Action::Fencing(action) => return self.act_on_fencing(action),
            Action::Split(action) => return self.act_on_split(action),
        }
        true
    }

    fn wipe(&mut self, at: usize) {
        self.left.wipes -= 1;
        let node = self.node(at);
        node.replace_disk(None, Incarnation(0));
        node.store += 1;
    }

    fn act_on_split(&mut self, action: SplitAction) -> bool {
        match action {
            SplitAction::CommitCut(shard) => {
                self.left.splits -= 1;
                self.split(shard)
            }
            SplitAction::Splitter(at) => self.advance_splitter(at),
            SplitAction::MoveAway(from) => {
                self.left.moves -= 1;
                self.move_away(from)
            }
        }
    }

    fn act_on_fencing(&mut self, action: FencingAction) -> bool {
        match action {
            FencingAction::Drift(slow) => {
                self.left.drifts -= 1;
                self.drift(slow);
            }
            FencingAction::ContinueRead(at, index) => return self.continue_read(at, index),
            FencingAction::Promote(to) => {
                self.left.promotions -= 1;
                return self.promote(to);
            }
            FencingAction::Suspect(at, other) => {
                self.left.suspicions -= 1;
                return self.suspect(at, other);
            }
            FencingAction::Partition(at) => {
                self.left.partitions -= 1;
                self.apart = Some(at);
            }
            FencingAction::Heal => {
                self.left.heals -= 1;
                self.apart = None;
            }
            FencingAction::Outage => {
                self.left.outages -= 1;
                self.begin_outage();
            }
            FencingAction::Recover => {
                self.left.recoveries -= 1;
                self.end_outage();
            }
            FencingAction::StartUnregistered(at) => {
                self.left.unregistered_starts -= u8::from(!self.is_outage);
                self.begin(at);
            }
        }
        true
    }
}
