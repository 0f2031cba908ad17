//! The steps of data nodes: a minimal runtime around the production `Replica`.

use ruvector_cluster_data_node::replica::cutting::has_key;
use ruvector_cluster_data_node::replica::event::{Refusal, ReportOutcome};
use ruvector_cluster_data_node::replica::memory::MemoryStore;
use ruvector_cluster_data_node::replica::store::{ReplicaStore, StoreAction, StoreResult};
use ruvector_cluster_data_node::replica::wire::Answer;
use ruvector_cluster_data_node::replica::{OpId, Replica, ReportId, Ticket, Value};
use ruvector_cluster_data_node::unstable::Lease;
use ruvector_cluster_data_node::unstable::{self, ClientWrite, Input, Operation, Output, Reply};
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, Position, Revision};
use ruvector_cluster_protocol::wire::{AssignmentsResponse, WithoutQuorum};

use super::{Message, World};
use crate::copy::{Assigned, Caller, CopyId, PeerRequest, Reading, StampRead, Waiter};
use crate::ghost::{Began, Rule, Seen};
use crate::key::Key;
use crate::node::{SHARD, Splitter};

impl World {
    /// Starts the node's process from the state on its disk. The process has not registered yet.
    pub(crate) fn begin(&mut self, at: usize) {
        let node = self.node(at);
        node.lease = Lease::default();
        node.informed_until_ms = 0;
        node.installed = Revision(0);
        node.installing = None;
        node.beat = (0, Revision(0));
        for id in self.copies_on(at) {
            if id.shard == SHARD || self[id].disk.is_some() {
                self.open(id);
            }
        }
    }

    /// Creates the shard's replica, unless the process has one.
    pub(super) fn open(&mut self, id: CopyId) {
        let (node, copy) = (&self.nodes[id.node], &self[id]);
        if copy.replica.is_some() {
            return;
        }
        let found = copy.disk.as_ref().map(|disk| disk.state.clone());
        let mut replica = Replica::new(node.name.clone(), id.shard, self.limits.as_ref().clone(), found);
        unstable::handle(&mut replica, self.clock_ms(id.node), Input::CutsFound(copy.cuts.clone()));
        if node.is_fenced {
            replica = replica.fenced_by_copies(self.clock_ms(id.node), node.stored_run);
        }
        let (until_ms, suspects, without_quorum) =
            (node.informed_until_ms, node.suspects.clone(), self.without_quorum);
        self[id].replica = Some(replica);
        if until_ms > 0 {
            self.step(id, Input::WithoutQuorum(without_quorum));
            self.step(id, Input::LeaseUntil(until_ms));
        }
        if !suspects.is_empty() {
            self.step(id, Input::Suspected(suspects));
        }
    }

    /// Crashes the node. Either all of its stores' queued actions reach the disk, or none do.
    pub(crate) fn crash(&mut self, at: usize, is_stored: bool) {
        let node = self.node(at);
        (node.run, node.splitter) = (Incarnation(0), Splitter::Idle);
        node.suspects.clear();
        for id in self.copies_on(at) {
            while is_stored && self.take_store_action(id).is_some() {}
            let copy = &mut self[id];
            (copy.replica, copy.assigned, copy.held_back) = (None, None, None);
            copy.queue.clear();
            copy.readings.clear();
            copy.stamp_reads.clear();
            // Connections to the dead process break.
            for waiter in std::mem::take(&mut copy.waiters).into_values() {
                if let Waiter::Node(caller) = waiter {
                    self.call_failed(caller);
                }
            }
            for (request, _) in std::mem::take(&mut self[id].awaiting_cut) {
                self.call_failed(request.caller);
            }
        }
    }

    pub(crate) fn inform_of_lease(&mut self, at: usize) {
        let until_ms = self.nodes[at].lease.until_ms();
        if until_ms > self.nodes[at].informed_until_ms {
            self.node(at).informed_until_ms = until_ms;
            self.copies_on(at).for_each(|id| self.step(id, Input::LeaseUntil(until_ms)));
        }
    }

    pub(crate) fn tick_node(&mut self, at: usize) {
        self.copies_on(at).for_each(|id| self.step(id, Input::Tick));
    }

    /// Passes an input to the replica with the node's time, and returns the outputs. There are none without a process.
    pub(super) fn handle(&mut self, at: CopyId, input: Input) -> Vec<Output> {
        let now_ms = self.clock_ms(at.node);
        self[at].replica.as_mut().map(|replica| unstable::handle(replica, now_ms, input)).unwrap_or_default()
    }

    /// Passes an input to the replica, and executes or queues the outputs.
    pub(super) fn step(&mut self, at: CopyId, input: Input) {
        for output in self.handle(at, input) {
            self.execute(at, output);
        }
        self.release_requests(at);
    }

    fn execute(&mut self, at: CopyId, output: Output) {
        let run = self.nodes[at.node].run;
        match output {
            Output::ReadStamps { op, keys } => {
                self[at].stamp_reads.push(StampRead { op, keys, is_done: false, stamps: None });
            }
            Output::RequestConfirmation(request) => {
                self.send(Message::Confirm { from: at, run, sent_ms: self.clock_ms(at.node), request });
            }
            Output::Confirmation(_) | Output::Inheritance(_) => {
                unreachable!("only the step that asked for it gets {output:?}")
            }
            Output::Store { op, action } => {
                let copy = &mut self[at];
                if let (StoreAction::Create, Some(replica)) = (&action, &copy.replica) {
                    copy.cuts_of_new_copy = replica.cuts().clone();
                }
                copy.queue.push_back((op, action));
            }
            Output::Send { call, to, request: body } => {
                let sender = self[at].replica.as_ref().filter(|_| self.nodes[at.node].is_fenced);
                let named = sender.and_then(|replica| replica.incarnation_of(&to.node));
                let cut = sender.map_or(Epoch(0), Replica::cut_epoch);
                if let Some(node) = self.number_of(&to.node) {
                    let (caller, to) = (Caller { copy: at, run, call }, CopyId { node, ..at });
                    self.send(Message::Request(PeerRequest { caller, to, named, cut, body }));
                }
            }
            Output::Answer { ticket, answer } => {
                self.check_stored(at, &answer);
                if let Some(Waiter::Node(caller)) = self[at].waiters.remove(&ticket) {
                    self.respond(caller, answer);
                }
            }
            Output::Reply { ticket, reply } => self.on_reply(at, ticket, &reply),
            Output::Report { report, body } => {
                self.send(Message::Report { from: at, run, id: report, body });
            }
        }
    }

    /// Checks that a copy has persisted the epoch that it responds under.
    fn check_stored(&mut self, at: CopyId, answer: &Answer) {
        let epoch = match answer {
            Answer::Adopted { epoch, .. } | Answer::Have { epoch, .. } | Answer::Gap { epoch, .. } => *epoch,
            Answer::StaleEpoch { epoch } | Answer::Chunk { epoch, .. } => *epoch,
            Answer::Same { epoch, .. } | Answer::Differs { epoch } => *epoch,
            Answer::NotYet { .. } | Answer::NoCopy | Answer::Damaged => return,
        };
        let stored = self[at].disk.as_ref().map_or(Epoch(0), |copy| copy.state.adopted);
        if stored < epoch {
            let how = format!("{at:?} serves at epoch {epoch}, but has persisted only epoch {stored}");
            self.ghost.violate(Rule::EpochStored, how);
        }
    }

    fn on_reply(&mut self, at: CopyId, ticket: Ticket, reply: &Reply) {
        let Some(Waiter::Client { key, value, if_stamp, began, attempt }) = self[at].waiters.remove(&ticket)
        else {
            return;
        };
        match reply {
            Reply::Written { position } => {
                self.ghost.acknowledged += 1;
                if value.is_some() {
                    self.check_enough_copies(key, *position);
                    self.ghost.wrote(key, began.position, Seen { position: *position, value });
                }
                if let Some(expected) = if_stamp {
                    self.check_condition_held(at, key, expected, *position);
                }
                if let Some(attempt) = attempt {
                    self.attempt_succeeded(attempt, *position);
                }
                self.check_served(at, key, position.epoch, began);
            }
            Reply::Repeated { epoch, position } => {
                let Some(attempt) = attempt else { unreachable!("{at:?} invents an id") };
                self.check_enough_copies(key, *position);
                // The call began before this attempt, so its write may precede what has been observed since.
                self.ghost.wrote(key, Position::default(), Seen { position: *position, value });
                self.attempt_succeeded(attempt, *position);
                self.check_served(at, key, *epoch, began);
            }
            Reply::ConditionFailed { epoch } => {
                let Some(expected) = if_stamp else { unreachable!("{at:?} invents a condition") };
                self.check_condition_failed(at, key, expected, began);
                self.check_served(at, key, *epoch, began);
            }
            Reply::ReadAt { epoch } => {
                self[at].readings.push(Reading { key, epoch: *epoch, began, found: None });
                if self.at_once.reads {
                    while self.continue_read(at, 0) {}
                }
            }
            // After any other refusal, the gateway routes the request again.
            Reply::Refused(refusal @ (Refusal::Unavailable | Refusal::OutcomeUnknown))
                if self.is_fault_free_split =>
            {
                self.ghost.violate(Rule::SplitFailsNothing, format!("{at:?} fails a request: {refusal:?}"));
            }
            Reply::Refused(_) => {}
        }
    }

    /// Runs the next step of an admitted read: it reads the store, or returns the value if the replica still confirms the read.
    /// Returns false if there is no such read.
    pub(crate) fn continue_read(&mut self, at: CopyId, index: usize) -> bool {
        let Some(Reading { key, epoch, began, found }) = self[at].readings.get(index).cloned() else {
            return false;
        };
        let Some(found) = found else {
            let copy = &mut self[at];
            if has_key(at.shard, &copy.cuts, key.name()) {
                copy.readings[index].found = Some(copy.found(key));
            } else {
                copy.readings.remove(index);
            }
            return true;
        };
        self[at].readings.remove(index);
        let now_ms = self.clock_ms(at.node);
        if self[at].replica.as_ref().is_some_and(|replica| replica.confirms_read(epoch, now_ms)) {
            self.reads_served += 1;
            self.ghost.read(key, began.position, found);
            self.check_served(at, key, epoch, began);
        }
        true
    }

    /// Checks that the node was allowed to serve a request under `epoch`.
    fn check_served(&mut self, at: CopyId, key: Key, epoch: Epoch, began: Began) {
        let floor = began.epoch.unwrap_or_else(|| self.ghost.newest_epoch(key));
        self.ghost.served_under(key, epoch, at, floor);
        if self.without_quorum == WithoutQuorum::Stop
            && !self.nodes[at.node].lease.runs(self.clock_ms(at.node))
        {
            self.ghost.violate(Rule::StopsWithoutLease, format!("{at:?} serves without a lease"));
        }
    }

    /// Returns what has been observed, for a request that now arrives at the node.
    pub(super) fn began(&self, at: CopyId, key: Key) -> Began {
        let epoch = self.nodes[at.node].is_fenced.then(|| self.ghost.newest_epoch(key));
        Began { position: self.ghost.keys[key.0].seen.position, epoch }
    }

    /// Sends a client's write to a copy.
    pub(crate) fn write(&mut self, at: CopyId, key: Key, value: String) {
        let value = Some(Value::from(value));
        self.call(at, key, value.clone(), Operation::Write(ClientWrite::new(key.name().into(), value)));
    }

    /// Sends a client's write of the key's probe to a copy.
    pub(crate) fn write_probe(&mut self, at: CopyId, key: Key, value: &'static str) {
        self.call(at, key, None, Operation::Write(ClientWrite::new(key.probe().into(), Some(value.into()))));
    }

    /// Sends a client's read to a copy.
    pub(crate) fn read(&mut self, at: CopyId, key: Key) {
        self.call(at, key, None, Operation::Read);
    }

    /// The request names no epoch, so only the key shows whether the client's map is stale.
    pub(super) fn call(&mut self, at: CopyId, key: Key, value: Option<Value>, operation: Operation) {
        let began = self.began(at, key);
        let if_stamp = match &operation {
            Operation::Write(write) => write.if_stamp,
            Operation::Read => None,
        };
        let ticket = self[at].wait(Waiter::Client { key, value, if_stamp, began, attempt: None });
        self.step(at, Input::Client { ticket, epoch: None, operation });
    }

    /// Delivers another node's request.
    pub(crate) fn deliver_request(&mut self, request: PeerRequest) {
        if !self.reaches(request.caller.copy.node, request.to.node) {
            self.call_failed(request.caller);
        } else if let Some(request) = self.try_deliver(request) {
            self.hold_request(request);
        }
    }

    /// Returns the request if it has to wait for a cut.
    pub(super) fn try_deliver(&mut self, request: PeerRequest) -> Option<PeerRequest> {
        let PeerRequest { caller, to, named, cut, .. } = request;
        let may_respond = named.is_none_or(|named| self.may_respond(to, named));
        let Some(replica) = self[to].replica.as_ref().filter(|_| may_respond) else {
            self.respond(caller, Answer::NoCopy);
            return None;
        };
        let is_admitted = unstable::can_admit(replica, cut, &request.body);
        if cut > replica.cut_epoch() {
            self.handle(to, Input::CutSeen(cut));
        }
        if !is_admitted {
            return Some(request);
        }
        let ticket = self[to].wait(Waiter::Node(caller));
        let from = self.nodes[caller.copy.node].name.clone();
        self.step(to, Input::Request { ticket, from, request: request.body });
        None
    }

    pub(super) fn respond(&mut self, to: Caller, answer: Answer) {
        self.send(Message::Answer { to, answer });
    }

    pub(crate) fn answered(&mut self, Caller { copy, run, call }: Caller, answer: Answer) {
        if self.nodes[copy.node].run == run {
            self.step(copy, Input::Answer { call, answer });
        }
    }

    pub(crate) fn call_failed(&mut self, Caller { copy, run, call }: Caller) {
        if self.nodes[copy.node].run == run {
            self.step(copy, Input::CallFailed(call));
        }
    }

    pub(crate) fn reported(&mut self, at: CopyId, run: Incarnation, id: ReportId, outcome: ReportOutcome) {
        if self.nodes[at.node].run == run {
            self.step(at, Input::Reported { report: id, outcome });
        }
    }

    /// Executes the store's oldest queued action on the disk.
    fn take_store_action(&mut self, at: CopyId) -> Option<(OpId, StoreResult)> {
        let copy = &mut self[at];
        let (op, action) = copy.queue.pop_front()?;
        let store = MemoryStore::from(copy.disk.take());
        let result = store.carry_out(&action).unwrap_or(StoreResult::Failed);
        copy.disk = store.copy();
        if action == StoreAction::Create {
            copy.cuts = copy.cuts_of_new_copy.clone();
        } else if copy.disk.is_none() {
            copy.cuts = Cuts::default();
        }
        Some((op, result))
    }

    /// Like [`Self::take_store_action`], but also notifies the replica. Returns whether there was an action.
    pub(crate) fn carry_out_store(&mut self, at: CopyId) -> bool {
        if self[at].queue.is_empty() {
            return false;
        }
        let Some((op, result)) = self.take_store_action(at) else { return false };
        self.step(at, Input::Stored { op, result });
        self.end_install(at.node);
        true
    }

    /// Passes the node its assignments, which are newer than the installed ones.
    pub(crate) fn take_assignments(&mut self, at: usize, all: &AssignmentsResponse) {
        self.node(at).installing = Some(all.revision);
        for id in self.copies_on(at) {
            let splits = all.splits.iter().find(|splits| splits.shard == id.shard);
            let cuts = splits.map(|splits| splits.cuts.clone()).unwrap_or_default();
            let assignment = all.assignments.iter().find(|assignment| assignment.shard == id.shard);
            let new = assignment.cloned().map(|assignment| Assigned { assignment, cuts });
            if new.as_ref() == self[id].fetched() {
                continue;
            }
            self.open(id);
            self.step(id, Input::MinInSync(all.min_in_sync.unwrap_or(1)));
            if new.is_none() {
                self[id].assigned = None;
                self.step(id, Input::Unassigned);
            }
            self[id].held_back = new;
        }
        self.deliver_assignments(at);
        self.end_install(at);
    }

    pub(crate) fn is_installing(&self, at: usize) -> bool {
        self.nodes[at].installing.is_some()
    }

    /// Marks the assignments as installed once the store actions that they caused are on disk.
    fn end_install(&mut self, at: usize) {
        if self.nodes[at].has_queued_actions() {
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
