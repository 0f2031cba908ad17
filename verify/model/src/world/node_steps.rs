//! The steps of data nodes: a minimal runtime around the production `Replica`.

use ruvector_cluster_data_node::agent::Lease;
use ruvector_cluster_data_node::replica::event::{Effect, Event, Operation, Reply, ReportOutcome};
use ruvector_cluster_data_node::replica::memory::MemoryStore;
use ruvector_cluster_data_node::replica::store::{ReplicaStore, StoreResult, StoreState};
use ruvector_cluster_data_node::replica::wire::{Answer, Request};
use ruvector_cluster_data_node::replica::{CallId, OpId, Replica, ReportId, Ticket, Value};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, Revision};
use ruvector_cluster_protocol::wire::{Assignment, WithoutQuorum};

use super::{Message, World};
use crate::ghost::{Began, Rule, Seen};
use crate::node::{KEY, Reading, SHARD, Waiter};

impl World {
    /// Starts the node's process from the state on its disk. The process has not registered yet.
    pub(crate) fn begin(&mut self, at: usize) {
        let (limits, now_ms) = (self.limits.as_ref().clone(), self.clock_ms(at));
        let node = self.node(at);
        let found: Option<StoreState> = node.disk.as_ref().map(|copy| copy.state.clone());
        let replica = Replica::new(node.name.clone(), SHARD, limits, found);
        node.replica =
            Some(if node.is_fenced { replica.fenced_by_copies(now_ms, node.stored_run) } else { replica });
        node.lease = Lease::default();
        node.informed_until_ms = 0;
        node.installed = Revision(0);
        node.installing = None;
        node.assignment = None;
        node.beat = (0, Revision(0));
    }

    /// Crashes the node. Either all of its store's queued actions reach the disk, or none do.
    pub(crate) fn crash(&mut self, at: usize, is_stored: bool) {
        while is_stored && self.take_store_action(at).is_some() {}
        let node = self.node(at);
        node.replica = None;
        node.run = Incarnation(0);
        node.queue.clear();
        node.readings.clear();
        node.suspects.clear();
        node.assignment = None;
        // Connections to the dead process break.
        let waiters = std::mem::take(&mut node.waiters);
        for waiter in waiters.into_values() {
            if let Waiter::Node { from, run, call } = waiter {
                self.call_failed(from, run, call);
            }
        }
    }

    pub(crate) fn inform_of_lease(&mut self, at: usize) {
        let until_ms = self.nodes[at].lease.until_ms();
        if until_ms > self.nodes[at].informed_until_ms {
            self.node(at).informed_until_ms = until_ms;
            self.step(at, Event::LeaseUntil(until_ms));
        }
    }

    pub(crate) fn tick_node(&mut self, at: usize) {
        self.step(at, Event::Tick);
    }

    fn step(&mut self, at: usize, event: Event) {
        self.apply(at, |replica, now_ms| replica.step(now_ms, event));
    }

    /// Calls a method of the replica with the node's time, and executes or queues the effects.
    pub(super) fn apply(&mut self, at: usize, method: impl FnOnce(&mut Replica, u64) -> Vec<Effect>) {
        let (now_ms, run) = (self.clock_ms(at), self.nodes[at].run);
        let Some(replica) = &mut self.node(at).replica else { return };
        let effects = method(replica, now_ms);
        for request in replica.take_confirmation_requests() {
            self.send(Message::Confirm { from: at, run, sent_ms: now_ms, request });
        }
        for effect in effects {
            self.carry_out(at, effect);
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect) {
        let run = self.nodes[at].run;
        match effect {
            Effect::Store { op, action } => self.node(at).queue.push_back((op, action)),
            Effect::Send { call, to, request } => {
                let sender = self.nodes[at].replica.as_ref().filter(|_| self.nodes[at].is_fenced);
                let named = sender.and_then(|replica| replica.incarnation_of(&to.node));
                if let Some(to) = self.number_of(&to.node) {
                    self.send(Message::Request { from: at, run, call, to, named, request });
                }
            }
            Effect::Answer { ticket, answer } => {
                self.check_stored(at, &answer);
                if let Some(Waiter::Node { from, run, call }) = self.node(at).waiters.remove(&ticket) {
                    self.send(Message::Answer { to: from, run, call, answer });
                }
            }
            Effect::Reply { ticket, reply } => self.on_reply(at, ticket, &reply),
            Effect::Report { report, body } => {
                self.send(Message::Report { from: at, run, id: report, body });
            }
        }
    }

    /// Checks that a copy has persisted the epoch that it responds under.
    fn check_stored(&mut self, at: usize, answer: &Answer) {
        let epoch = match answer {
            Answer::Adopted { epoch, .. } | Answer::Have { epoch, .. } | Answer::Gap { epoch, .. } => *epoch,
            Answer::StaleEpoch { epoch } | Answer::Chunk { epoch, .. } => *epoch,
            Answer::Same { epoch, .. } | Answer::Differs { epoch } => *epoch,
            Answer::NotYet { .. } | Answer::NoCopy | Answer::Damaged => return,
        };
        let stored = self.nodes[at].disk.as_ref().map_or(Epoch(0), |copy| copy.state.adopted);
        if stored < epoch {
            let how = format!("node {at} serves at epoch {epoch}, but has persisted only epoch {stored}");
            self.ghost.broke(Rule::EpochStored, how);
        }
    }

    fn on_reply(&mut self, at: usize, ticket: Ticket, reply: &Reply) {
        let Some(Waiter::Client { key, value, began }) = self.node(at).waiters.remove(&ticket) else {
            return;
        };
        match reply {
            Reply::Written { position } => {
                self.ghost.acknowledged += 1;
                if key == KEY {
                    self.ghost.wrote(began.position, Seen { position: *position, value });
                }
                self.check_served(at, position.epoch, began);
            }
            Reply::ReadAt { epoch } => {
                self.node(at).readings.push(Reading { epoch: *epoch, began, found: None });
                if self.at_once.reads {
                    while self.continue_read(at, 0) {}
                }
            }
            Reply::Refused(_) => {}
        }
    }

    /// Runs the next step of an admitted read: it reads the store, or returns the value if the replica still confirms the read.
    /// Returns false if there is no such read.
    pub(crate) fn continue_read(&mut self, at: usize, index: usize) -> bool {
        let Some(Reading { epoch, began, found }) = self.nodes[at].readings.get(index).cloned() else {
            return false;
        };
        let Some(found) = found else {
            let node = self.node(at);
            node.readings[index].found = Some(node.found(KEY));
            return true;
        };
        self.node(at).readings.remove(index);
        let now_ms = self.clock_ms(at);
        if self.nodes[at].replica.as_ref().is_some_and(|replica| replica.confirms_read(epoch, now_ms)) {
            self.reads_served += 1;
            self.ghost.read(began.position, found);
            self.check_served(at, epoch, began);
        }
        true
    }

    /// Checks that the node was allowed to serve a request under `epoch`.
    fn check_served(&mut self, at: usize, epoch: Epoch, began: Began) {
        let floor = began.epoch.unwrap_or_else(|| self.ghost.newest_epoch());
        self.ghost.answered_under(epoch, at, floor);
        if self.without_quorum == WithoutQuorum::Stop && !self.nodes[at].lease.runs(self.clock_ms(at)) {
            self.ghost.broke(Rule::StopsWithoutLease, format!("node {at} serves without a lease"));
        }
    }

    /// Returns what has been observed, for a request that now arrives at the node.
    fn began(&self, at: usize) -> Began {
        let epoch = self.nodes[at].is_fenced.then(|| self.ghost.newest_epoch());
        Began { position: self.ghost.seen.position, epoch }
    }

    /// Sends a client's write to a node.
    pub(crate) fn write(&mut self, at: usize, key: &'static str, value: String) {
        let (began, value) = (self.began(at), Some(Value::from(value)));
        let waiter = Waiter::Client { key, value: value.clone(), began };
        let ticket = self.node(at).wait(waiter);
        self.step(
            at,
            Event::Client { ticket, epoch: None, operation: Operation::Write { key: key.into(), value } },
        );
    }

    /// Sends a client's read to a node.
    pub(crate) fn read(&mut self, at: usize) {
        let began = self.began(at);
        let ticket = self.node(at).wait(Waiter::Client { key: KEY, value: None, began });
        self.step(at, Event::Client { ticket, epoch: None, operation: Operation::Read });
    }

    /// Delivers another node's request, which may name the receiver's incarnation.
    pub(crate) fn ask(
        &mut self,
        (at, named): (usize, Option<Incarnation>),
        asker: (usize, Incarnation, CallId),
        request: Request,
    ) {
        let (from, run, call) = asker;
        if !self.reaches(from, at) {
            return self.call_failed(from, run, call);
        }
        if named.is_some_and(|named| !self.may_respond(at, named)) {
            return self.send(Message::Answer { to: from, run, call, answer: Answer::NoCopy });
        }
        let ticket = self.node(at).wait(Waiter::Node { from, run, call });
        let name = self.nodes[from].name.clone();
        self.step(at, Event::Request { ticket, from: name, request });
    }

    pub(crate) fn answered(&mut self, at: usize, run: Incarnation, call: CallId, answer: Answer) {
        if self.nodes[at].run == run {
            self.step(at, Event::Answer { call, answer });
        }
    }

    pub(crate) fn call_failed(&mut self, at: usize, run: Incarnation, call: CallId) {
        if self.nodes[at].run == run {
            self.step(at, Event::CallFailed(call));
        }
    }

    pub(crate) fn reported(&mut self, at: usize, run: Incarnation, id: ReportId, outcome: ReportOutcome) {
        if self.nodes[at].run == run {
            self.step(at, Event::Reported { report: id, outcome });
        }
    }

    /// Executes the store's oldest queued action on the disk.
    fn take_store_action(&mut self, at: usize) -> Option<(OpId, StoreResult)> {
        let node = self.node(at);
        let (op, action) = node.queue.pop_front()?;
        let store = MemoryStore::from(node.disk.take());
        let result = store.carry_out(&action).unwrap_or(StoreResult::Failed);
        node.disk = store.copy();
        Some((op, result))
    }

    /// Like [`Self::take_store_action`], but also notifies the replica. Returns whether there was an action.
    pub(crate) fn carry_out_store(&mut self, at: usize) -> bool {
        if self.nodes[at].queue.is_empty() {
            return false;
        }
        let Some((op, result)) = self.take_store_action(at) else { return false };
        self.step(at, Event::Stored { op, result });
        self.end_install(at);
        true
    }

    /// Passes the node its assignment at `revision`, which is newer than the installed one.
    pub(crate) fn take_assignment(&mut self, at: usize, revision: Revision, assignment: Option<Assignment>) {
        let node = self.node(at);
        let before = std::mem::replace(&mut node.assignment, assignment.clone());
        node.installing = Some(revision);
        match assignment {
            Some(assignment) if before.as_ref() != Some(&assignment) => {
                self.step(at, Event::Assigned(Box::new(assignment)));
            }
            None if before.is_some() => self.step(at, Event::Unassigned),
            Some(_) | None => {}
        }
        self.end_install(at);
    }

    pub(crate) fn is_installing(&self, at: usize) -> bool {
        self.nodes[at].installing.is_some()
    }

    /// Marks the assignments as installed once the store actions that they caused are on disk.
    fn end_install(&mut self, at: usize) {
        if !self.nodes[at].queue.is_empty() {
            return;
        }
        let node = self.node(at);
        if let Some(revision) = node.installing.take() {
            node.installed = revision;
            node.lease.installed(revision);
            self.inform_of_lease(at);
        }
    }
}
