//! The model's state: the control cluster, the data nodes, the messages in flight, the remaining bounds, and the ghost state.

mod attempt_steps;
mod condition_steps;
mod control_steps;
mod fencing_steps;
mod invariants;
mod node_steps;
mod split_steps;

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use ruvector_cluster_data_node::replica::event::ReportOutcome;
use ruvector_cluster_data_node::replica::fencing::{ConfirmationRequest, ConfirmationResult};
use ruvector_cluster_data_node::replica::wire::Answer;
use ruvector_cluster_data_node::replica::{CallId, Limits, ReportId};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{Report, WithoutQuorum};

use crate::control::Control;
use crate::copy::{Caller, CopyId, LocalCopy, PeerRequest};
use crate::ghost::{Ghost, History};
use crate::key::Key;
use crate::node::{NODES, Node, SHARD};
use crate::scenario::{AtOnce, Bounds, FencedBy, Scenario};

/// One clock tick: half a lease.
pub(crate) const TICK_MS: u64 = 1_000;

/// Maximum number of atomic follow-up steps after one action.
const MAX_AT_ONCE: usize = 2_000;

/// A message in flight. It identifies a node by its number, and a run of a node by its incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Message {
    /// A heartbeat response that grants a lease.
    Granted {
        to: usize,
        run: Incarnation,
        sent_ms: u64,
        lease_ms: u64,
        assigned: Revision,
    },
    Request(PeerRequest),
    /// A primary's request for a confirmation. `sent_ms` is on the primary's clock.
    Confirm {
        from: CopyId,
        run: Incarnation,
        sent_ms: u64,
        request: ConfirmationRequest,
    },
    Confirmed {
        to: CopyId,
        run: Incarnation,
        call: CallId,
        result: ConfirmationResult,
    },
    Answer {
        to: Caller,
        answer: Answer,
    },
    Report {
        from: CopyId,
        run: Incarnation,
        id: ReportId,
        body: Report,
    },
    Outcome {
        to: CopyId,
        run: Incarnation,
        id: ReportId,
        outcome: ReportOutcome,
    },
}

/// A state of the model.
#[derive(Clone)]
pub struct World {
    /// The time of the slowest possible data node clock. The leader's clock runs 5 % faster, the most that the lease rules allow.
    pub(crate) now_ms: u64,
    pub(crate) control: Arc<Control>,
    pub(crate) nodes: [Arc<Node>; NODES],
    pub(crate) net: Vec<Arc<Message>>,
    /// Nodes cut off from the control nodes.
    pub(crate) cut: [bool; NODES],
    /// The node that is partitioned from the other data nodes.
    pub(crate) apart: Option<usize>,
    /// The node that fetches no assignments.
    pub(crate) deaf: Option<usize>,
    /// The node whose disk was rolled back.
    pub(crate) rolled_back: Option<usize>,
    /// Whether the control cluster is down. Every node is then cut off.
    pub(crate) is_outage: bool,
    pub(crate) without_quorum: WithoutQuorum,
    pub(crate) min_in_sync: usize,
    /// Number of served reads. Only the liveness checks use it, so it is not part of the fingerprint.
    pub(crate) reads_served: u32,
    pub(crate) left: Bounds,
    pub(crate) at_once: AtOnce,
    pub(crate) whole: bool,
    /// Whether the scenario has a split and no faults, so that no request may fail.
    pub(crate) is_fault_free_split: bool,
    pub(crate) limits: Arc<Limits>,
    pub(crate) ghost: Ghost,
}

impl Index<CopyId> for World {
    type Output = LocalCopy;

    fn index(&self, id: CopyId) -> &LocalCopy {
        &self.nodes[id.node].copies[id.shard.0 as usize]
    }
}

impl IndexMut<CopyId> for World {
    fn index_mut(&mut self, id: CopyId) -> &mut LocalCopy {
        Arc::make_mut(&mut self.node(id.node).copies[id.shard.0 as usize])
    }
}

impl World {
    /// Creates a bootstrapped cluster whose data nodes have never run. `fenced` says which of them run the current build.
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let limits = Limits {
            chunk_bytes: 4,
            writers: 1,
            settle_ms: 3 * TICK_MS,
            retry_ms: 100,
            silence_ms: TICK_MS,
            needed_silence_ms: TICK_MS,
            repeat_ms: TICK_MS,
            poll_ms: TICK_MS / 2,
            ..Limits::default()
        };
        let name = |at: usize| NodeId::new(&format!("n{at}")).ok();
        let is_fenced = scenario.fenced_by == FencedBy::Copies;
        let nodes = [0, 1, 2].map(|at| Arc::new(Node::off(at, name(at), is_fenced, 1 + scenario.splits())));
        Self {
            now_ms: 100_000,
            control: Arc::new(Control::founded(scenario.copies, scenario.min_in_sync, 100_000)),
            nodes,
            net: Vec::new(),
            cut: [false; NODES],
            apart: None,
            deaf: None,
            rolled_back: None,
            is_outage: false,
            without_quorum: scenario.without_quorum,
            min_in_sync: scenario.disks_per_write(),
            reads_served: 0,
            left: Bounds::default(),
            at_once: AtOnce::ALL,
            whole: true,
            is_fault_free_split: false,
            limits: Arc::new(limits),
            ghost: Ghost { keys: vec![History::default(); 1 << scenario.splits()], ..Ghost::default() },
        }
    }

    pub(crate) fn node(&mut self, at: usize) -> &mut Node {
        Arc::make_mut(&mut self.nodes[at])
    }

    pub(crate) fn control(&mut self) -> &mut Control {
        Arc::make_mut(&mut self.control)
    }

    pub(crate) fn has_splits(&self) -> bool {
        self.nodes[0].copies.len() > 1
    }

    /// Iterates over the node's part of each shard that the scenario can have.
    pub(crate) fn copies_on(&self, node: usize) -> impl Iterator<Item = CopyId> + use<> {
        (0..self.nodes[node].copies.len() as u32).map(move |id| CopyId { node, shard: ShardId(id) })
    }

    pub(crate) fn copies(&self) -> impl Iterator<Item = CopyId> + use<> {
        let shards = self.nodes[0].copies.len() as u32;
        (0..NODES as u32 * shards)
            .map(move |n| CopyId { node: (n / shards) as usize, shard: ShardId(n % shards) })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> + use<> {
        (0..self.ghost.keys.len()).map(Key)
    }

    /// Returns the key's shard in the committed state.
    pub(crate) fn shard_of(&self, key: Key) -> ShardId {
        self.control.metadata.shard_of_key(key.name()).unwrap_or(SHARD)
    }

    /// Returns the time on the node's clock.
    pub(crate) fn clock_ms(&self, at: usize) -> u64 {
        self.now_ms + self.nodes[at].ahead_ms
    }

    /// Whether a call from the data node `from` reaches a process on `to`.
    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[to].is_on() && self.apart.is_none_or(|apart| apart != from && apart != to)
    }

    pub(crate) fn send(&mut self, message: Message) {
        self.net.push(Arc::new(message));
    }

    /// Returns the number of the node with this name.
    pub(crate) fn number_of(&self, name: &NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == *name)
    }

    /// Runs the atomic follow-up steps until none is left.
    pub(crate) fn settle(&mut self) {
        for _ in 0..MAX_AT_ONCE {
            if self.ghost.violation.is_some() || !self.settle_one() {
                self.check();
                return;
            }
        }
        let how = format!("the immediate steps do not terminate: {:?}", self.decided());
        self.ghost.violate(crate::ghost::Rule::StateHolds, how);
    }

    fn settle_one(&mut self) -> bool {
        let at_once = self.at_once;
        if at_once.stores && self.copies().any(|id| self.carry_out_store(id)) {
            return true;
        }
        if at_once.reads && self.copies().any(|id| self.continue_read(id, 0) || self.continue_stamp_read(id))
        {
            return true;
        }
        if let Some(index) = self.net.iter().position(|message| self.is_at_once(message)) {
            self.deliver_at(index);
            return true;
        }
        if at_once.installs && (0..NODES).any(|at| self.install(at)) {
            return true;
        }
        if at_once.splitter && self.has_splits() && (0..NODES).any(|at| self.advance_splitter(at)) {
            return true;
        }
        if at_once.beats && (0..NODES).any(|at| self.beat(at)) {
            return true;
        }
        (at_once.proposals && self.propose_next()) || (at_once.decisions && self.decide())
    }

    fn is_at_once(&self, message: &Message) -> bool {
        match message {
            Message::Granted { .. } => self.at_once.grants,
            Message::Request(_) => self.at_once.requests,
            Message::Answer { .. } => self.at_once.answers,
            Message::Confirm { .. } => self.at_once.requests && self.at_once.confirmations,
            Message::Confirmed { .. } => self.at_once.answers && self.at_once.confirmations,
            Message::Report { from, .. } => self.at_once.reports && !self.cut[from.node],
            Message::Outcome { to, .. } => self.at_once.outcomes && !self.cut[to.node],
        }
    }

    /// Removes the message with this index from the network, and delivers it.
    pub(crate) fn deliver_at(&mut self, index: usize) {
        let message = self.net.remove(index);
        self.deliver(&message);
    }

    /// Delivers a message to its receiver, if that run of the process has not ended.
    pub(crate) fn deliver(&mut self, message: &Message) {
        match message.clone() {
            Message::Granted { to, run, sent_ms, lease_ms, assigned } => {
                if self.nodes[to].run == run {
                    self.inform_of_setting(to);
                    self.node(to).lease.granted(sent_ms, lease_ms, assigned);
                    self.inform_of_lease(to);
                }
            }
            Message::Request(request) => self.deliver_request(request),
            Message::Confirm { from, run, sent_ms, request } => self.confirm((from, run), sent_ms, &request),
            Message::Confirmed { to, run, call, result } => self.confirmed(to, run, call, result),
            Message::Answer { to, answer } => self.answered(to, answer),
            Message::Report { from, run, id, body } => self.report(from, run, id, &body),
            Message::Outcome { to, run, id, outcome } => self.reported(to, run, id, outcome),
        }
    }

    /// Drops a message. Its sender gets an error instead of a response.
    pub(crate) fn lose(&mut self, message: &Message) {
        match message {
            Message::Granted { .. } => {}
            Message::Request(PeerRequest { caller: to, .. }) | Message::Answer { to, .. } => {
                self.call_failed(*to)
            }
            Message::Confirm { from: to, run, request: ConfirmationRequest { call, .. }, .. }
            | Message::Confirmed { to, run, call, .. } => {
                self.confirmed(*to, *run, *call, ConfirmationResult::Failed);
            }
            Message::Report { from: to, run, id, .. } | Message::Outcome { to, run, id, .. } => {
                self.reported(*to, *run, *id, ReportOutcome::Unknown);
            }
        }
    }

    /// Advances all clocks by one tick.
    pub(crate) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        for at in 0..NODES {
            self.tick_node(at);
        }
    }
}
