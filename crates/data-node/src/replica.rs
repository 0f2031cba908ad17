//! Implements the replication state machine for one copy of a shard. The state machine decides how the copy replicates writes,
//! when the copy may serve as primary, and how the copy takes part in migrations. Despite its name, a `Replica` runs for every
//! copy, including the primary and learner copies.
//!
//! The protocol is PacificA (Lin et al., 2008). For each epoch of a shard, the coordinator names a primary and an in-sync set.
//! The copies handle everything else among themselves. A [`Replica`] has one entry point, `handle`, which takes an input
//! (`input.rs`) and returns outputs (`output.rs`) for its caller to execute. A `Replica` does no I/O and reads no clock, so the
//! model checker and the simulation can run the same code as a real node. Programs run it through
//! [`Copies`](crate::copies::Copies). crates/data-node/PROTOCOL.md describes the protocol for authors of other data nodes.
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
//! 9. A conditional write gets a position only if its key's last write in the primary's log has the expected stamp. A failed
//!    condition is a read, so invariants 4 and 5 apply to its reply (see the module `conditions`).
//! 10. A write with an id gets a position only if the primary's log has neither that write nor a later attempt or call of its
//!     writer (see the module [`writers`]). A gateway's write gets none after a later generation of that gateway (`origins`).
//!
//! The module `invariants` lists what these rules mean for the state of one replica. Builds with debug assertions check that
//! after each input.
//!
//! Caveats:
//! - The caller passes in the time, from a clock that must keep running while the machine is suspended.
//! - The caller must execute the operations on the copy's storage (*store actions*) in order.
//! - A primary keeps writes in memory until the slowest other copy has them. [`Limits`] bounds that memory.

mod assigned;
mod assignment;
mod clients;
mod compare;
mod conditions;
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
pub(crate) mod fork;
mod hand_over;
mod in_sync;
pub(crate) mod input;
mod invariants;
mod lead;
mod limits;
pub mod memory;
mod min_in_sync;
mod ops;
pub(crate) mod origins;
pub(crate) mod output;
pub(crate) mod pace;
pub(crate) mod partitioning;
mod payload;
mod peer;
mod reporting;
mod rollback;
pub mod store;
pub mod tail;
mod verification;
pub mod wire;
pub mod writers;

use std::collections::VecDeque;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::{NodeAddr, Report, Role, WithoutQuorum};
use serde::{Deserialize, Serialize};

use assignment::CurrentAssignment;
pub(crate) use clients::ReadPermit;
use copy::CopyState;
use input::Input;
use lead::Lead;
pub use limits::Limits;
use ops::{Op, Then};
use output::{Output, Reply};
use pace::TransferSize;
use store::{StoreAction, StoreState};
use wire::Request;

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
    /// A store action or a read of stamps, numbered by the replica.
    OpId,
    /// A report, numbered by the replica.
    ReportId
}

/// The outputs of a step, and the counter that numbers them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Out {
    outputs: Vec<Output>,
    last_id: u64,
    now_ms: u64,
}

impl Out {
    fn next(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn push(&mut self, output: Output) {
        self.outputs.push(output);
    }

    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.push(Output::Reply { ticket, reply });
    }

    fn send(&mut self, to: NodeAddr, request: Request) -> CallId {
        let call = CallId(self.next());
        self.push(Output::Send { call, to, request });
        call
    }

    fn report(&mut self, body: Report) -> ReportId {
        let report = ReportId(self.next());
        self.push(Output::Report { report, body });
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
    /// Whether it serves with enough in-sync copies for a write. All that it has stored is then on that many disks.
    pub takes_writes: bool,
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
    verification: verification::Verification,
    cutting: cutting::Cutting,
    health: failing::Health,
    granted_until_ms: u64,
    /// The lease expiry for this shard, frozen while the primary role is handed over.
    frozen_until_ms: Option<u64>,
    /// The node is about to end its lease, and starts no request until then.
    is_finishing: bool,
    /// `None` if only the lease fences the primary.
    fencing: Option<fencing::Fencing>,
    lead: Option<Lead>,
    fill: Option<fill::Fill>,
    /// The transfer size for the links to fill sources.
    fill_pace: TransferSize,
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
        let fill_pace = TransferSize::careful(limits.chunk_bytes);
        let mut replica = Self {
            node,
            shard,
            limits,
            min_in_sync: 1,
            lost_upto: Epoch(0),
            assignment: None,
            copy: None,
            age: rollback::Age::default(),
            verification: verification::Verification::default(),
            cutting: cutting::Cutting::default(),
            health: failing::Health::default(),
            granted_until_ms: 0,
            frozen_until_ms: None,
            is_finishing: false,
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

    /// Processes an input and returns its outputs, in order. `now_ms` must be monotonic.
    pub(crate) fn handle(&mut self, now_ms: u64, input: Input) -> Vec<Output> {
        self.out.now_ms = self.out.now_ms.max(now_ms);
        let is_passive = input.is_passive() || self.awaits_stamps(&input);
        let before = cfg!(debug_assertions).then(|| self.progress());
        match input {
            Input::Tick => {}
            Input::Assigned { assignment, cuts } => self.on_assigned_with_cuts(*assignment, cuts),
            Input::Unassigned => self.on_unassigned(),
            Input::LeaseUntil(until_ms) => self.granted_until_ms = self.granted_until_ms.max(until_ms),
            Input::LeaseLost => self.on_lease_lost(),
            Input::Finish => self.is_finishing = true,
            Input::WithoutQuorum(setting) => self.on_without_quorum(setting),
            Input::MinInSync(copies) => self.min_in_sync = copies,
            Input::Checkpoint(checkpoint) => self.on_checkpoint(checkpoint),
            Input::RolledBack => self.mark_rolled_back(),
            Input::Reported { report, outcome } => self.on_reported(report, &outcome),
            Input::Client { ticket, epoch, operation } => self.on_client(ticket, epoch, operation),
            Input::ClientGone(ticket) => self.on_client_gone(ticket),
            Input::Request { ticket, request, .. } => self.on_request(ticket, request),
            Input::Answer { call, answer } => self.on_answer(call, answer),
            Input::CallFailed(call) => self.on_call_failed(call),
            Input::Confirm { from, epoch } => self.on_confirm(from, epoch),
            Input::Confirmed { call, result } => self.on_confirmed(call, result),
            Input::Suspected(nodes) => self.on_suspected(nodes),
            Input::Lossy(nodes) => self.on_lossy(nodes),
            Input::SetAside(node) => self.on_set_aside(node),
            Input::Stored { op, result } => self.on_stored(op, result),
            Input::StampsRead { op, stamps } => self.on_stamps_read(op, stamps),
            Input::StoreFails => self.on_store_fails(),
            Input::StoreWorks => self.on_store_works(),
            Input::CutsFound(cuts) => self.on_cuts_found(cuts),
            Input::StoreFound(found) => self.on_store_found(found),
            Input::CheckCopy => self.check_copy(),
            Input::CutSeen(epoch) => self.on_cut_seen(epoch),
            Input::CloseFor { cut, assigned } => self.begin_closing(cut, assigned),
            Input::CutMade(cut) => self.on_cut_made(cut),
            Input::Inherit(inherited) => self.on_inherit(inherited.0, inherited.1),
        }
        if !is_passive {
            self.advance();
        }
        if let Some(before) = before {
            self.assert_invariants(&before);
        }
        std::mem::take(&mut self.out.outputs)
    }

    fn on_lease_lost(&mut self) {
        self.granted_until_ms = 0;
        // During a hand-over the expiry stays frozen, so that the next session's lease can't revive the primary.
        self.frozen_until_ms = self.frozen_until_ms.map(|_| 0);
        self.is_finishing = false;
    }

    /// Whether a value that was read after the reply `ReadAt` with `epoch` may be returned to the client at `now_ms`.
    pub fn confirms_read(&self, epoch: Epoch, now_ms: u64) -> bool {
        let led = self.lead.as_ref().is_some_and(|lead| lead.epoch == epoch);
        led && self.has_authority() && self.may_serve(now_ms)
    }

    /// Whether a client is waiting for a write in flight.
    pub(crate) fn has_writes_under_way(&self) -> bool {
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
            takes_writes: self.has_authority() && !self.is_below_min_in_sync(),
        }
    }

    /// Whether the lease lets the copy serve at `now_ms`. A copy that serves without a quorum needs only to have had a lease in
    /// this session. That lease shows that the node has installed the session's assignments.
    fn may_serve(&self, now_ms: u64) -> bool {
        now_ms < self.serves_until_ms() || mutants::is_on(mutants::Mutant::AnswerWithoutLease)
    }

    fn serves_until_ms(&self) -> u64 {
        let until_ms = self.serves_stale_until_ms();
        if self.needs_lease() { until_ms.min(self.granted_until_ms) } else { until_ms }
    }

    /// Stale reads go on even if a complete copy may have taken over.
    fn serves_stale_until_ms(&self) -> u64 {
        match self.fencing.as_ref().map(|fencing| fencing.without_quorum) {
            Some(WithoutQuorum::Serve) if self.granted_until_ms > 0 => u64::MAX,
            // The copies fence this primary, so a hand-over need not freeze its lease.
            Some(_) => self.granted_until_ms,
            None => self.frozen_until_ms.unwrap_or(self.granted_until_ms),
        }
    }

    /// Makes all the progress that the last input may have enabled.
    fn advance(&mut self) {
        self.update_verification();
        self.update_fencing();
        self.send_delayed_answers();
        self.hand_over();
        self.acknowledge_writes();
        self.close_if_due();
        let now_ms = self.out.now_ms;
        // Without the control cluster, a proposal would stay undecided. Its members would stay required, and it would be outdated when
        // it is committed.
        let may_propose = !self.has_lost_lease();
        let minimum = self.minimum();
        let is_sealed = self.is_sealed();
        if let (Some(lead), Some(assignment)) = (&mut self.lead, &self.assignment) {
            if is_sealed {
                lead.try_open(&self.node);
            }
            lead.in_sync.joining =
                if may_propose { lead.joining(assignment, minimum, now_ms, &self.limits) } else { [].into() };
        }
        // Requests start before the steps below, so that a new write is forwarded in this step.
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
        if self.awaits_complete_copies() {
            return;
        }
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
        // A primary that yields must not align or refill the copy whose longer log it wants to preserve.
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
                // These requests change the peer's log, so its later responses are no evidence for yielding.
                if matches!(request, Request::Align { .. } | Request::Open { .. }) {
                    lead.yielding.altered.insert(node.clone());
                }
                let call = self.out.send(peer.at.clone(), request);
                peer.sent(call, now_ms, bytes, required);
            }
        }
    }
}

#[cfg(test)]
mod tests;
