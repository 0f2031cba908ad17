//! Implements the replication state machine for one copy of a shard. The state machine decides how the copy replicates writes,
//! when the copy may serve as primary, and how the copy takes part in migrations. Despite its name, a `Replica` runs for every
//! copy, including the primary and learner copies.
//!
//! The protocol is PacificA (Lin et al., 2008). For each epoch of a shard, the coordinator names a primary and an in-sync set.
//! The copies handle everything else among themselves. A [`Replica`] takes events ([`event::Event`]) and returns effects
//! ([`event::Effect`]), which its caller executes. A `Replica` does no I/O and reads no clock, so the model checker and the
//! simulation can run the same code as a real node. docs/reference/protocol.md describes the protocol for authors of other data
//! nodes.
//!
//! Invariants, each depending on the earlier ones:
//! 1. A copy persists an epoch before it responds under that epoch, and rejects lower epochs.
//! 2. A copy's *log* is its sequence of writes. A copy accepts a write only if the copy's log ends with the preceding write. So
//!    if two logs contain the same position, they are equal up to that position.
//! 3. A primary never assigns the same position twice. The primary starts to serve only after every *required* copy equals the
//!    primary's copy. A copy is required if it is in the committed in-sync set, or in a proposed set that may yet be committed.
//! 4. A write is acknowledged, and readable at the primary, only after it is durable on every required copy. Only in-sync copies
//!    are promoted, so a value can't be lost once a client has read it.
//! 5. A primary responds only if, at the time of the response, its epoch and its copy are still valid. It must also know that no
//!    other copy had taken over as primary when the request arrived. The other copies confirm that (see the module [`fencing`]).
//!    If the caller has not enabled fencing, the primary relies on its node's lease instead.
//! 6. A copy that is being filled stores new writes, although it may still lack older data. The copy is full only when its
//!    content reflects every write up to its last position. The primary counts a write as stored on a copy only if that copy is
//!    full.
//! 7. A copy is created only as a learner copy or during the shard's first initialization (the assignment's flag `founding`). A
//!    copy is deleted only if an assignment orders the deletion. That assignment's epoch must be at least the copy's adopted
//!    epoch.
//! 8. A copy may lose acknowledged writes if its disk is rolled back. Once such a loss is detected, the copy neither acts as
//!    primary nor serves requests (see the module `rollback`).
//!
//! Caveats:
//! - The caller passes in the time, from a clock that must keep running while the machine is suspended.
//! - The caller must execute the operations on the copy's storage (*store actions*) in order.
//! - A primary keeps writes in memory until the slowest other copy has them. [`Limits`] bounds that memory.

mod assigned;
mod assignment;
mod clients;
mod compare;
mod copy;
pub mod cutting;
pub mod digest;
mod digest_list;
pub(crate) mod encoding;
pub mod event;
mod failing;
pub mod fencing;
mod fill;
mod follow;
mod hand_over;
mod in_sync;
mod lead;
mod limits;
pub mod memory;
mod min_in_sync;
mod pace;
mod payload;
mod peer;
mod reporting;
mod rollback;
pub mod store;
pub mod tail;
pub mod wire;

use std::collections::VecDeque;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::{NodeAddr, Report, Role, WithoutQuorum};
use serde::{Deserialize, Serialize};

use assignment::CurrentAssignment;
pub(crate) use clients::ReadPermit;
use copy::CopyState;
use event::{Effect, Event, Reply};
use lead::Lead;
pub use limits::Limits;
use pace::Pace;
use store::{StoreAction, StoreResult, StoreState};
use wire::{Alignment, Answer, OwnRange, Request};

/// A key, such as a vector's id.
pub type Key = Arc<str>;

/// A value, opaque to the replica.
pub type Value = bytes::Bytes;

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident),*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);
    )*};
}

numbers! {
    /// Identifies a request that awaits a response. The shell chooses the number, which must be unique among open requests.
    Ticket,
    /// A request to another copy, numbered by the replica.
    CallId,
    /// A store action, numbered by the replica.
    OpId,
    /// A report, numbered by the replica.
    ReportId
}

/// The continuation to run once a store action is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Then {
    Nothing,
    /// Start leading this epoch, which is now adopted.
    Lead {
        epoch: Epoch,
        /// The previously adopted epoch.
        before: Epoch,
    },
    /// Align a peer, using the entries that were read.
    Align {
        node: NodeId,
        expect: Position,
        common: Position,
        /// The number of keys requested.
        keys: usize,
    },
    /// Respond to a chunk request with the range that was read, or with its difference from the requester's range.
    GiveChunk {
        ticket: Ticket,
        epoch: Epoch,
        have: Option<Box<OwnRange>>,
    },
    /// Compare the range that was read from the local copy with the source.
    CompareOwn,
    RangeFilled,
}

impl Then {
    /// Returns the ticket of the chunk request that waits for the action, if any.
    fn chunk_request(&self) -> Option<Ticket> {
        match self {
            Self::GiveChunk { ticket, .. } => Some(*ticket),
            Self::Nothing | Self::Lead { .. } | Self::Align { .. } | Self::CompareOwn | Self::RangeFilled => {
                None
            }
        }
    }
}

/// A store action in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Op {
    id: OpId,
    /// The copy's last position after the action.
    last: Position,
    then: Then,
    /// Responses to send once the action is durable.
    answers: Vec<(Ticket, Answer)>,
}

/// The effects of a step, and the counter that numbers them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Out {
    effects: Vec<Effect>,
    counted: u64,
    now_ms: u64,
}

impl Out {
    fn next(&mut self) -> u64 {
        self.counted += 1;
        self.counted
    }

    fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.push(Effect::Reply { ticket, reply });
    }

    fn send(&mut self, to: NodeAddr, request: Request) -> CallId {
        let call = CallId(self.next());
        self.push(Effect::Send { call, to, request });
        call
    }

    fn report(&mut self, body: Report) -> ReportId {
        let report = ReportId(self.next());
        self.push(Effect::Report { report, body });
        report
    }
}

/// The status of a copy, for heartbeats and operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The assigned role; `None` if the shard is not assigned to this node.
    pub role: Option<Role>,
    /// The highest known epoch.
    pub epoch: Epoch,
    /// The position of the last write on disk; (0, 0) if the copy is not full.
    pub position: Position,
    /// Whether this node holds a copy.
    pub held: bool,
    /// Whether this node holds a copy that is not full yet, or can't be read yet.
    pub filling: bool,
    /// Whether the copy is assigned as primary but has not persisted its epoch yet.
    pub begins: bool,
    /// Whether the copy serves as primary.
    pub serving: bool,
}

/// The replication state of one shard on this node, whether or not the node holds a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    node: NodeId,
    shard: ShardId,
    limits: Limits,
    min_in_sync: u32,
    /// The epoch in which the copy was lost. Up to this epoch, an assignment's `founding` flag and learner role may be stale.
    lost_upto: Epoch,
    assignment: Option<CurrentAssignment>,
    copy: Option<CopyState>,
    age: rollback::Age,
    cutting: cutting::Cutting,
    health: failing::Health,
    granted_until_ms: u64,
    /// The lease expiry for this shard, frozen while the primary role is handed over.
    frozen_until_ms: Option<u64>,
    /// The node is about to end its lease, and starts no request until then.
    finishes: bool,
    /// `None` if only the lease fences the primary.
    fencing: Option<fencing::Fencing>,
    lead: Option<Lead>,
    fill: Option<fill::Fill>,
    /// The transfer size for the links to fill sources.
    fill_pace: Pace,
    /// The size of this copy's last completed fill, in bytes.
    filled_bytes: Option<u64>,
    held: VecDeque<clients::Held>,
    ops: VecDeque<Op>,
    reports: reporting::Reports,
    out: Out,
}

impl Replica {
    /// Creates the replica of `shard` on `node`. `found` is the state of its store, or `None` if there is no readable copy.
    pub fn new(node: NodeId, shard: ShardId, limits: Limits, found: Option<StoreState>) -> Self {
        let fill_pace = Pace::careful(limits.chunk_bytes);
        let mut replica = Self {
            node,
            shard,
            limits,
            min_in_sync: 1,
            lost_upto: Epoch(0),
            assignment: None,
            copy: None,
            age: rollback::Age::default(),
            cutting: cutting::Cutting::default(),
            health: failing::Health::default(),
            granted_until_ms: 0,
            frozen_until_ms: None,
            finishes: false,
            fencing: None,
            lead: None,
            fill: None,
            fill_pace,
            filled_bytes: None,
            held: VecDeque::new(),
            ops: VecDeque::new(),
            reports: reporting::Reports::default(),
            out: Out::default(),
        };
        replica.found(found.map(CopyState::new));
        replica
    }

    /// Processes an event and returns its effects, in order. `now_ms` must be monotonic.
    pub fn step(&mut self, now_ms: u64, event: Event) -> Vec<Effect> {
        self.out.now_ms = self.out.now_ms.max(now_ms);
        match event {
            Event::Assigned(assignment) => self.on_assigned(*assignment),
            Event::Unassigned => self.on_unassigned(),
            Event::LeaseUntil(until_ms) => self.granted_until_ms = self.granted_until_ms.max(until_ms),
            Event::LeaseLost => {
                self.granted_until_ms = 0;
                self.frozen_until_ms = self.frozen_until_ms.map(|_| 0);
                self.finishes = false;
            }
            Event::Client { ticket, epoch, operation } => self.on_client(ticket, epoch, operation),
            Event::ClientGone(ticket) => self.on_client_gone(ticket),
            Event::Request { ticket, request, .. } => self.on_request(ticket, request),
            Event::Answer { call, answer } => self.on_answer(call, answer),
            Event::CallFailed(call) => self.on_call_failed(call),
            Event::Stored { op, result } => self.on_stored(op, result),
            Event::Reported { report, outcome } => self.on_reported(report, &outcome),
            Event::Tick => {}
        }
        self.advance();
        std::mem::take(&mut self.out.effects)
    }

    /// Whether a value that was read after a [`Reply::ReadAt`] with `epoch` may be returned to the client at `now_ms`.
    pub fn confirms_read(&self, epoch: Epoch, now_ms: u64) -> bool {
        let led = self.lead.as_ref().is_some_and(|lead| lead.epoch == epoch);
        led && self.has_authority() && self.may_serve(now_ms)
    }

    /// Prepares for the node to end its lease. Until then, new requests wait and only those in flight complete.
    pub fn finish(&mut self) {
        self.finishes = true;
    }

    /// Whether a client is waiting for a write in flight.
    pub fn has_writes_under_way(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.pending.iter().any(|pending| pending.ticket.is_some()))
    }

    /// Returns the copy's status.
    pub fn status(&self) -> Status {
        let full = self.copy.as_ref().filter(|copy| copy.full);
        let is_to_lead = self.assignment.as_ref().is_some_and(|assignment| assignment.role == Role::Primary);
        let leads = self.lead.as_ref().is_some_and(|lead| lead.adopted);
        Status {
            role: self.assignment.as_ref().map(|assignment| assignment.role),
            epoch: self.known_epoch(),
            position: full.map_or(Position::default(), |copy| copy.durable),
            held: self.copy.is_some() || self.is_unread(),
            filling: (self.copy.is_some() || self.is_unread()) && full.is_none(),
            // A move must not end on the heartbeat of a primary that is about to be reported lost.
            begins: self.copy.is_some()
                && is_to_lead
                && !leads
                && (!self.ops.is_empty() || self.is_set_back()),
            serving: self.has_authority(),
        }
    }

    /// Whether the lease lets the copy serve at `now_ms`. A copy that serves without a quorum needs only to have had a lease in
    /// this session. That lease shows that the node has installed the session's assignments.
    fn may_serve(&self, now_ms: u64) -> bool {
        now_ms < self.serves_until_ms() || mutants::is_on(mutants::Mutant::AnswerWithoutLease)
    }

    fn serves_until_ms(&self) -> u64 {
        match self.fencing.as_ref().map(|fencing| fencing.without_quorum) {
            Some(WithoutQuorum::Serve) if self.granted_until_ms > 0 => u64::MAX,
            Some(_) => self.granted_until_ms,
            None => self.frozen_until_ms.unwrap_or(self.granted_until_ms),
        }
    }

    /// Makes all the progress that the last event may have enabled.
    fn advance(&mut self) {
        self.update_fencing();
        self.send_delayed_answers();
        self.hand_over();
        self.answer_writes();
        self.close_if_due();
        let now_ms = self.out.now_ms;
        // Without the control cluster, a proposal would stay undecided. Its members would stay required, and it would be outdated when
        // it is committed.
        let may_propose = !self.has_lost_lease();
        if let (Some(lead), Some(assignment)) = (&mut self.lead, &self.assignment) {
            lead.try_open(&self.node);
            lead.in_sync.joining = if may_propose {
                lead.joining(assignment, self.min_in_sync, now_ms, &self.limits)
            } else {
                [].into()
            };
        }
        let reads = self.release_held();
        self.request_confirmations(reads);
        if may_propose {
            self.propose();
        }
        self.store_committed();
        self.pump_peers();
        self.pump_fill();
        self.report();
    }

    fn store_committed(&mut self) {
        let (Some(lead), Some(copy)) = (&mut self.lead, &self.copy) else { return };
        let writes = lead.committed_after(copy.last(), &self.node);
        if !writes.is_empty() {
            self.store(StoreAction::Append(writes), Then::Nothing);
        }
        if let (Some(lead), Some(copy)) = (&mut self.lead, &self.copy) {
            lead.trim(copy.last(), &self.limits);
        }
    }

    fn pump_peers(&mut self) {
        let (Some(lead), Some(copy)) = (&mut self.lead, &self.copy) else { return };
        if lead.yielding.to.is_some() {
            return;
        }
        let now_ms = self.out.now_ms;
        let nodes: Vec<NodeId> = lead.peers.keys().cloned().collect();
        for node in nodes {
            let Some(peer) = lead.peers.get_mut(&node) else { continue };
            if peer.is_late(now_ms, &self.limits) {
                peer.failed(now_ms, &self.limits);
            }
            let request = lead.next_request(&node, copy, now_ms, &self.limits);
            if let (Some(request), Some(peer)) = (request, lead.peers.get_mut(&node)) {
                let (bytes, required) = (request.size_bytes(), lead.in_sync.requires(&node));
                if matches!(request, Request::Align { .. } | Request::Open { .. }) {
                    lead.yielding.altered.insert(node.clone());
                }
                let call = self.out.send(peer.at.clone(), request);
                peer.sent(call, now_ms, bytes, required);
            }
        }
    }

    /// Emits a store action, and applies it to the in-memory state of the copy.
    fn store(&mut self, action: StoreAction, then: Then) -> OpId {
        match (&action, &mut self.copy) {
            (StoreAction::Create, copy) => *copy = Some(CopyState::empty()),
            (StoreAction::Delete, copy) => *copy = None,
            (action, Some(copy)) => copy.apply(action),
            (_, None) => {}
        }
        let last = self.copy.as_ref().map_or(Position::default(), CopyState::last);
        let id = OpId(self.out.next());
        self.ops.push_back(Op { id, last, then, answers: Vec::new() });
        self.out.push(Effect::Store { op: id, action });
        id
    }

    fn on_stored(&mut self, id: OpId, result: StoreResult) {
        let Some(op) = self.ops.pop_front_if(|op| op.id == id) else { return };
        if result == StoreResult::Failed {
            self.ops.push_front(op);
            return self.on_copy_lost();
        }
        if let Some(copy) = &mut self.copy {
            copy.durable = op.last;
        }
        for (ticket, answer) in op.answers {
            self.out.push(Effect::Answer { ticket, answer });
        }
        match (op.then, result) {
            (Then::Lead { epoch, before }, _) => self.on_adopted(epoch, before),
            (Then::Align { node, expect, common, keys }, StoreResult::Writes(writes)) => {
                let is_whole = writes.len() == keys;
                let alignment = Alignment { expect, common, tail: Vec::new(), writes, last: op.last };
                self.align_peer(id, &node, alignment, is_whole);
            }
            (Then::GiveChunk { ticket, epoch, have }, StoreResult::Chunk(chunk)) => {
                let answer = compare::answer(epoch, have.as_deref(), chunk);
                self.out.push(Effect::Answer { ticket, answer });
            }
            (Then::CompareOwn, StoreResult::Chunk(chunk)) => self.on_own_read(id, chunk),
            (Then::RangeFilled, _) => self.on_range_filled(id),
            (Then::Nothing | Then::Align { .. } | Then::GiveChunk { .. } | Then::CompareOwn, _) => {}
        }
    }

    /// Handles a permanent store failure. The copy is treated and reported as lost.
    fn on_copy_lost(&mut self) {
        self.step_down();
        self.lost_upto = self.known_epoch();
        self.copy = None;
        self.fill = None;
        self.forget_checkpoint();
        for op in std::mem::take(&mut self.ops) {
            let chunk = op.then.chunk_request();
            for ticket in op.answers.into_iter().map(|(ticket, _)| ticket).chain(chunk) {
                self.out.push(Effect::Answer { ticket, answer: Answer::NoCopy });
            }
        }
    }
}

#[cfg(test)]
mod tests;
