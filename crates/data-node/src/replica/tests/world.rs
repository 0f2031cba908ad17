//! Simulates a shard's nodes, their disks, the network and the coordinator, one small step at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, Report};

use super::coordinator::Coordinator;
use crate::replica::event::ReportOutcome;
use crate::replica::input::{ClientWrite, Operation};
use crate::replica::memory::{MemoryCopy, MemoryStore};
use crate::replica::store::{ReplicaStore, StoreAction};
use crate::replica::wire::{Answer, Request, Write};
use crate::replica::*;

pub(super) const LEASE_MS: u64 = 3_000;

pub(super) struct Node {
    pub(super) replica: Option<Replica>,
    pub(super) store: MemoryStore,
    pub(super) queue: VecDeque<(OpId, StoreAction)>,
    /// The results of reads of stamps that the replica has not received yet.
    pub(super) stamp_reads: VecDeque<Input>,
    pub(super) installed: u64,
    incarnation: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Message {
    Request { from: NodeId, run: u64, call: CallId, to: NodeId, request: Request },
    Answer { to: NodeId, run: u64, call: CallId, answer: Answer },
    Failed { to: NodeId, run: u64, call: CallId },
    Report { from: NodeId, run: u64, id: ReportId, body: Report },
    Outcome { to: NodeId, run: u64, id: ReportId, outcome: ReportOutcome },
}

/// A request of another node that waits for this node's answer.
struct PeerRequest {
    at: NodeId,
    from: NodeId,
    run: u64,
    call: CallId,
}

/// A client's request that waits for its reply.
pub(super) struct Waiting {
    at: NodeId,
    key: String,
    value: Option<Value>,
    began: Position,
}

pub(super) struct World {
    pub(super) now_ms: u64,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) coordinator: Coordinator,
    pub(super) messages: Vec<Message>,
    granted: BTreeMap<NodeId, u64>,
    peer_requests: BTreeMap<Ticket, PeerRequest>,
    tickets: u64,
    /// Clients' requests that wait for a reply.
    pub(super) waiting: BTreeMap<Ticket, Waiting>,
    pub(super) replies: Vec<(NodeId, Ticket, Reply)>,
    /// For each key the newest write that was acknowledged or read.
    pub(super) seen: BTreeMap<String, (Position, Option<Value>)>,
    answered_by: BTreeMap<Epoch, NodeId>,
    pub(super) acknowledged: usize,
    pub(super) reads: usize,
    pub(super) limits: Limits,
    /// The JSON size of chunk requests and their responses, in bytes.
    pub(super) filling_bytes: usize,
    /// Bytes of keys and values in the largest message.
    pub(super) largest_message: u64,
    /// Nodes whose stores fail.
    pub(super) stuck: BTreeSet<NodeId>,
}

pub(super) fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Returns the input for an assignment of a shard without cuts.
pub(super) fn assigned_input(assignment: Assignment) -> Input {
    Input::Assigned { assignment: Box::new(assignment), cuts: Cuts::default() }
}

impl World {
    pub(super) fn new(nodes: usize, copies: usize) -> Self {
        let names: Vec<NodeId> = (1..=nodes).map(|i| node(&format!("n{i}"))).collect();
        let limits = Limits { chunk_bytes: 16, batch: 3, window: 8, ..Limits::default() };
        let mut world = Self {
            now_ms: 10_000,
            nodes: BTreeMap::new(),
            coordinator: Coordinator::new(&names, copies),
            messages: Vec::new(),
            granted: BTreeMap::new(),
            peer_requests: BTreeMap::new(),
            tickets: 0,
            waiting: BTreeMap::new(),
            replies: Vec::new(),
            seen: BTreeMap::new(),
            answered_by: BTreeMap::new(),
            acknowledged: 0,
            reads: 0,
            limits,
            filling_bytes: 0,
            largest_message: 0,
            stuck: BTreeSet::new(),
        };
        for name in names {
            let replica = Replica::new(name.clone(), ShardId(0), world.limits.clone(), None);
            let store = MemoryStore::default();
            let (queue, stamp_reads) = (VecDeque::new(), VecDeque::new());
            world.granted.insert(name.clone(), world.now_ms);
            world.nodes.insert(
                name,
                Node { replica: Some(replica), store, queue, stamp_reads, installed: 0, incarnation: 1 },
            );
        }
        world
    }

    pub(super) fn step(&mut self, name: &NodeId, input: Input) {
        let now_ms = self.now_ms;
        let Some(replica) = &mut self.nodes.get_mut(name).unwrap().replica else { return };
        let outputs = replica.handle(now_ms, input);
        self.take_outputs(name, outputs);
    }

    /// Makes the node's store fail, so that its actions wait.
    pub(super) fn fail_store(&mut self, name: &NodeId) {
        if self.nodes[name].replica.is_some() {
            self.stuck.insert(name.clone());
            self.step(name, Input::StoreFails);
        }
    }

    /// Makes the node's store work again.
    pub(super) fn repair_store(&mut self, name: &NodeId) {
        self.stuck.remove(name);
        self.step(name, Input::StoreWorks);
    }

    pub(super) fn take_outputs(&mut self, name: &NodeId, outputs: Vec<Output>) {
        let run = self.nodes[name].incarnation;
        for output in outputs {
            match output {
                Output::Store { op, action } => {
                    self.nodes.get_mut(name).unwrap().queue.push_back((op, action))
                }
                Output::ReadStamps { op, keys } => {
                    let node = self.nodes.get_mut(name).unwrap();
                    let stamp = |write: Write| write.value.map(|_| write.position);
                    let stamps = node.store.read_keys(&keys).unwrap().into_iter().map(stamp).collect();
                    node.stamp_reads.push_back(Input::StampsRead { op, stamps: Some(stamps) });
                }
                Output::RequestConfirmation(_) | Output::Confirmation(_) | Output::Inheritance(_) => {
                    panic!("this world has neither fencing nor cuts: {output:?}")
                }
                Output::Send { call, to, request } => {
                    let from = name.clone();
                    self.messages.push(Message::Request { from, run, call, to: to.node, request });
                }
                Output::Answer { ticket, answer } => {
                    let request = self.peer_requests.remove(&ticket);
                    let request = request.expect("an answer to a request that waits");
                    let PeerRequest { from: to, run, call, .. } = request;
                    self.messages.push(Message::Answer { to, run, call, answer });
                }
                Output::Reply { ticket, reply } => self.on_reply(name, ticket, reply),
                Output::Report { report, body } => {
                    self.messages.push(Message::Report { from: name.clone(), run, id: report, body });
                }
            }
        }
    }

    fn on_reply(&mut self, name: &NodeId, ticket: Ticket, reply: Reply) {
        let waited = self.waiting.remove(&ticket).expect("one reply to each request");
        let Waiting { key, value, began, .. } = waited;
        match &reply {
            Reply::Written { position } => {
                self.answered(name, position.epoch);
                self.acknowledged += 1;
                let seen = self.seen.entry(key).or_default();
                assert!(
                    *position > began,
                    "a write is later than what was seen before it: {position:?} {began:?}"
                );
                if *position > seen.0 {
                    *seen = (*position, value);
                }
            }
            Reply::ReadAt { epoch } => {
                let node = &self.nodes[name];
                let found = last_write(&node.store.copy().unwrap(), &key);
                if node.replica.as_ref().unwrap().confirms_read(*epoch, self.now_ms) {
                    self.answered(name, *epoch);
                    self.reads += 1;
                    let deleted = key.starts_with('d') && found.1.is_none();
                    let seen = self.seen.entry(key).or_default();
                    assert!(deleted || found.0 >= began, "a read goes back: {found:?} before {began:?}");
                    if found.0 > seen.0 {
                        *seen = found;
                    }
                }
            }
            Reply::ConditionFailed { epoch } | Reply::Repeated { epoch, .. } => self.answered(name, *epoch),
            Reply::Refused(_) => {}
        }
        self.replies.push((name.clone(), ticket, reply));
    }

    fn answered(&mut self, name: &NodeId, epoch: Epoch) {
        let by = self.answered_by.entry(epoch).or_insert_with(|| name.clone());
        assert_eq!(by, name, "one primary answers under {epoch}");
        let newest = self.answered_by.keys().next_back().copied();
        assert_eq!(newest, Some(epoch), "{name} answers under an epoch that is over");
    }

    pub(super) fn client(&mut self, name: &NodeId, key: &str, operation: Operation) -> Ticket {
        self.routed_client(name, None, key, operation)
    }

    pub(super) fn routed_client(
        &mut self,
        name: &NodeId,
        epoch: Option<Epoch>,
        key: &str,
        operation: Operation,
    ) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        if self.nodes[name].replica.is_none() {
            return ticket;
        }
        let began = self.seen.get(key).map(|seen| seen.0).unwrap_or_default();
        let value = match &operation {
            Operation::Write(write) => write.value.clone(),
            Operation::Read => None,
        };
        self.waiting.insert(ticket, Waiting { at: name.clone(), key: key.to_owned(), value, began });
        self.step(name, Input::Client { ticket, epoch, operation });
        ticket
    }

    pub(super) fn put(&mut self, name: &NodeId, key: &str, value: &str) -> Ticket {
        let value = Some(Value::from(value.to_owned()));
        self.client(name, key, Operation::Write(ClientWrite::new(key.into(), value)))
    }

    pub(super) fn delete(&mut self, name: &NodeId, key: &str) -> Ticket {
        self.client(name, key, Operation::Write(ClientWrite::new(key.into(), None)))
    }

    pub(super) fn read(&mut self, name: &NodeId, key: &str) -> Ticket {
        self.client(name, key, Operation::Read)
    }

    pub(super) fn reply(&self, ticket: Ticket) -> Option<&Reply> {
        self.replies.iter().find(|(_, replied, _)| *replied == ticket).map(|(_, _, reply)| reply)
    }

    /// Completes a node's oldest read of stamps, or else its oldest store action.
    pub(super) fn complete_store(&mut self, name: &NodeId) {
        if self.stuck.contains(name) {
            return;
        }
        let node = self.nodes.get_mut(name).unwrap();
        if let Some(read) = node.stamp_reads.pop_front() {
            return self.step(name, read);
        }
        let Some((op, action)) = node.queue.pop_front() else { return };
        let result = node.store.carry_out(&action).unwrap();
        self.step(name, Input::Stored { op, result });
    }

    pub(super) fn deliver(&mut self, message: Message) {
        self.largest_message = self.largest_message.max(match &message {
            Message::Request { request, .. } => request.size_bytes(),
            Message::Answer { answer: Answer::Chunk { chunk, .. }, .. } => chunk.size_bytes(),
            _ => 0,
        });
        self.filling_bytes += match &message {
            Message::Request { request: request @ Request::Chunk { .. }, .. } => json_bytes(request),
            Message::Answer {
                answer: answer @ (Answer::Chunk { .. } | Answer::Same { .. } | Answer::Differs { .. }),
                ..
            } => json_bytes(answer),
            _ => 0,
        };
        match message {
            Message::Request { from, run, call, to, request } => {
                if self.nodes[&to].replica.is_none() {
                    return self.messages.push(Message::Failed { to: from, run, call });
                }
                self.tickets += 1;
                let ticket = Ticket(self.tickets);
                self.peer_requests
                    .insert(ticket, PeerRequest { at: to.clone(), from: from.clone(), run, call });
                self.step(&to, Input::Request { ticket, from, request });
            }
            Message::Answer { to, run, call, answer } => {
                if self.nodes[&to].incarnation == run {
                    self.step(&to, Input::Answer { call, answer });
                }
            }
            Message::Failed { to, run, call } => {
                if self.nodes[&to].incarnation == run {
                    self.step(&to, Input::CallFailed(call));
                }
            }
            Message::Report { from, run, id, body } => {
                let outcome = match self.coordinator.report(&from, run, &body) {
                    Ok(()) => ReportOutcome::Accepted,
                    Err(code) => ReportOutcome::Refused(code.to_owned()),
                };
                self.messages.push(Message::Outcome { to: from, run, id, outcome });
            }
            Message::Outcome { to, run, id, outcome } => {
                if self.nodes[&to].incarnation == run {
                    self.step(&to, Input::Reported { report: id, outcome });
                }
            }
        }
    }

    /// Loses a message. A sender that waits for the answer gets a failure.
    pub(super) fn lose(&mut self, message: Message) {
        match message {
            Message::Request { from: to, run, call, .. } | Message::Answer { to, run, call, .. } => {
                self.messages.push(Message::Failed { to, run, call });
            }
            Message::Report { from: to, run, id, .. } | Message::Outcome { to, run, id, .. } => {
                self.messages.push(Message::Outcome { to, run, id, outcome: ReportOutcome::Unknown });
            }
            failed @ Message::Failed { .. } => self.messages.push(failed),
        }
    }

    pub(super) fn install(&mut self, name: &NodeId) {
        let revision = self.coordinator.revision;
        let node = self.nodes.get_mut(name).unwrap();
        if node.replica.is_none() || node.installed == revision {
            return;
        }
        node.installed = revision;
        let input = self.coordinator.assignment(name).map_or(Input::Unassigned, assigned_input);
        self.step(name, input);
    }

    /// Simulates a heartbeat and its immediate response. A node that is behind or down gets no lease.
    pub(super) fn heartbeat(&mut self, name: &NodeId) {
        if self.nodes[name].replica.is_none() || self.nodes[name].installed != self.coordinator.revision {
            return;
        }
        if self.coordinator.down.contains(name) {
            return self.coordinator.alive(name);
        }
        let handing = self
            .coordinator
            .migration
            .as_ref()
            .is_some_and(|m| m.phase == ruvector_cluster_protocol::wire::Phase::HandingOver);
        if !(handing && *name == self.coordinator.primary) {
            self.granted.insert(name.clone(), self.now_ms);
        }
        self.step(name, Input::LeaseUntil(self.now_ms + LEASE_MS));
    }

    /// Declares a node down if its lease has expired.
    pub(super) fn expire(&mut self, name: &NodeId) {
        let over = self.now_ms >= self.granted[name] + LEASE_MS * 105 / 100;
        if over && !self.coordinator.down.contains(name) {
            self.coordinator.expire(name);
        }
    }

    pub(super) fn crash(&mut self, name: &NodeId, stored: usize) {
        for _ in 0..stored {
            let node = self.nodes.get_mut(name).unwrap();
            if let Some((_, action)) = node.queue.pop_front() {
                node.store.carry_out(&action).unwrap();
            }
        }
        let node = self.nodes.get_mut(name).unwrap();
        node.replica = None;
        node.queue.clear();
        node.stamp_reads.clear();
        node.incarnation = u64::MAX;
        self.waiting.retain(|_, waiting| waiting.at != *name);
        // Connections to the dead process break.
        let (broken, rest) =
            std::mem::take(&mut self.peer_requests).into_iter().partition(|(_, request)| request.at == *name);
        self.peer_requests = rest;
        for (_, PeerRequest { from: to, run, call, .. }) in <BTreeMap<Ticket, PeerRequest>>::into_iter(broken)
        {
            self.messages.push(Message::Failed { to, run, call });
        }
    }

    pub(super) fn restart(&mut self, name: &NodeId) {
        if self.nodes[name].replica.is_some() {
            return;
        }
        self.coordinator.register(name);
        let incarnation = self.coordinator.incarnations[name];
        let node = self.nodes.get_mut(name).unwrap();
        let found = node.store.state().unwrap();
        node.replica = Some(Replica::new(name.clone(), ShardId(0), self.limits.clone(), found));
        node.incarnation = incarnation;
        node.installed = 0;
        self.granted.insert(name.clone(), self.now_ms);
    }

    /// Advances the time on all nodes.
    pub(super) fn tick(&mut self, ms: u64) {
        self.now_ms += ms;
        for name in self.names() {
            self.step(&name, Input::Tick);
        }
    }

    pub(super) fn names(&self) -> Vec<NodeId> {
        self.nodes.keys().cloned().collect()
    }

    pub(super) fn serving(&self) -> Vec<NodeId> {
        let serves = |node: &Node| node.replica.as_ref().is_some_and(|replica| replica.status().serving);
        self.nodes.iter().filter(|(_, node)| serves(node)).map(|(name, _)| name.clone()).collect()
    }

    /// Runs without faults until nothing is in flight, and then for another `ms`.
    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        loop {
            for _ in 0..10_000 {
                let works = |name: &NodeId| {
                    let Node { queue, stamp_reads, .. } = &self.nodes[name];
                    queue.len() + stamp_reads.len() > 0 && !self.stuck.contains(name)
                };
                let queued = self.names().into_iter().find(works);
                let behind = self.names().into_iter().find(|name| {
                    let node = &self.nodes[name];
                    node.replica.is_some() && node.installed != self.coordinator.revision
                });
                if !self.messages.is_empty() {
                    let message = self.messages.remove(0);
                    self.deliver(message);
                } else if let Some(name) = queued {
                    self.complete_store(&name);
                } else if let Some(name) = behind {
                    self.install(&name);
                } else {
                    break;
                }
            }
            self.check();
            if self.now_ms >= until {
                return;
            }
            self.names().iter().for_each(|name| self.heartbeat(name));
            self.names().iter().for_each(|name| self.expire(name));
            self.tick(100);
        }
    }

    /// Checks that every acknowledged or read write is on the disk of every copy that may be promoted.
    pub(super) fn check(&self) {
        if self.coordinator.founding {
            return;
        }
        for name in &self.coordinator.in_sync {
            let copy = self.nodes[name].store.copy().expect("an in-sync copy exists");
            for (key, seen) in &self.seen {
                let found = last_write(&copy, key);
                let deleted = key.starts_with('d') && found.1.is_none();
                assert!(deleted || found.0 >= seen.0, "{name} lacks {seen:?} of {key}, it has {found:?}");
                if found.0 == seen.0 {
                    assert_eq!(found.1, seen.1, "{key} at {name}");
                }
            }
        }
    }

    /// Returns the distinct contents of the in-sync copies.
    pub(super) fn contents(&self) -> BTreeSet<Vec<(String, Value)>> {
        let copies = self.coordinator.in_sync.iter().map(|name| self.nodes[name].store.copy().unwrap());
        let values = |copy: MemoryCopy| {
            assert!(copy.state.full);
            copy.writes.values().map(|w| (w.key.to_string(), w.value.clone().unwrap())).collect()
        };
        copies.map(values).collect()
    }
}

fn json_bytes(message: &impl serde::Serialize) -> usize {
    serde_json::to_string(message).unwrap().len()
}

/// Returns the last write of a key. A delete is looked up in the tail.
fn last_write(copy: &MemoryCopy, key: &str) -> (Position, Option<Value>) {
    let stored = copy.writes.get(key).map(|write| (write.position, write.value.clone()));
    let logged = copy.state.tail.entries.iter().rev().find(|entry| &*entry.key == key);
    stored.or(logged.map(|entry| (entry.position, None))).unwrap_or_default()
}
