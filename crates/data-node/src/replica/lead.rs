//! Implements the role of a shard's primary for one epoch. The primary first makes the in-sync copies equal to its own copy. The
//! primary then assigns positions to writes, and forwards the writes to the other copies.
//!
//! A copy is *required* if writes must wait for it. That is the case if the copy is in the in-sync set, or in a proposed set that
//! may yet be committed.
//!
//! Invariants:
//! - The primary serves nothing until every required copy equals the primary's copy (the field `opened` records this).
//! - The primary stores a write locally only after the write is durable on every other required copy.
//! - No position is assigned twice. A restarted node finds an adopted epoch on its disk, and the previous process may have
//!   assigned positions in that epoch. So a process acts as primary only in an epoch that this process itself has adopted. The
//!   primary also assigns no position before its adoption of the epoch is on disk (the field `adopted` records this).
//! - Until that adoption is on disk, the primary neither changes another copy's content nor starts to fill another copy. The
//!   primary only asks the other copies to adopt the epoch, and to compare their logs with the primary's durable log. So if the
//!   primary fails to persist the epoch and tries again, the other copies receive the same request as before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, MigrationId, NodeId, Position};
use ruvector_cluster_protocol::wire::{MigrationKind, Phase, Role};

use super::assignment::CurrentAssignment;
use super::conditions::Stamps;
use super::copy::CopyState;
use super::in_sync::InSync;
use super::input::ClientWrite;
use super::origins::Origins;
use super::pace::TransferSize;
use super::peer::{Peer, PeerState};
use super::rollback::Yielding;
use super::tail::Tail;
use super::wire::{LogEntry, Request, Write};
use super::writers::WriterTable;
use super::{Key, Limits, Ticket};

/// A write's timeout is extended by the bytes in flight, at this rate in bytes per millisecond.
const TIMEOUT_BYTES_PER_MS: u64 = 1 << 10;

/// Mere slowness never takes a shard below this many in-sync copies, nor below `min_in_sync`.
const KEPT_DESPITE_SLOWNESS: u32 = 2;

/// A write in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub(super) position: Position,
    pub(super) key: Key,
    pub(super) is_delete: bool,
    pub(super) size_bytes: usize,
    /// `None` once the client has disconnected.
    pub(super) ticket: Option<Ticket>,
    pub(super) until_ms: u64,
}

/// The state of a primary in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lead {
    pub(super) epoch: Epoch,
    /// The adopted epoch is durable, so this node can't start it again after a restart.
    pub(super) adopted: bool,
    /// All required copies have become equal to the local one, so requests are served.
    pub(super) opened: bool,
    /// The local copy is known not to be rolled back, so any copy may be a peer (`verification.rs`).
    pub(super) is_verified: bool,
    /// The primary role was handed over, so no more requests are served.
    pub(super) handed: bool,
    /// When a primary that its copies fence began to hand over.
    pub(super) handing_since_ms: Option<u64>,
    pub(super) yielding: Yielding,
    /// The epoch that the local copy had adopted before.
    before: Epoch,
    /// The local copy's position when the epoch began.
    base: Position,
    /// The last position assigned to a write.
    pub(super) assigned: Position,
    /// Writes of this epoch, gapless up to `assigned`: those not yet stored locally, and older ones for slower copies.
    buffer: VecDeque<LogEntry>,
    buffer_bytes: usize,
    /// Unacknowledged writes, in ascending order.
    pub(super) pending: VecDeque<Pending>,
    pending_bytes: usize,
    pub(super) stamps: Stamps,
    /// The writers of the log up to `assigned`.
    pub(super) writers: WriterTable,
    pub(super) origins: Origins,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// The migration in `preparing` whose target was last reset.
    prepared: Option<MigrationId>,
    pub(super) in_sync: InSync,
    /// The initial pace of the stream to each copy.
    pace: TransferSize,
}

impl Lead {
    pub(super) fn new(assignment: &CurrentAssignment, before: Epoch, local: &Tail, limits: &Limits) -> Self {
        Self {
            epoch: assignment.epoch,
            adopted: false,
            opened: false,
            is_verified: false,
            handed: false,
            handing_since_ms: None,
            yielding: Yielding::default(),
            before,
            base: local.last(),
            assigned: local.last(),
            buffer: VecDeque::new(),
            buffer_bytes: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
            stamps: Stamps::default(),
            writers: local.all_writers(limits.writers),
            origins: Origins::default(),
            peers: BTreeMap::new(),
            prepared: None,
            in_sync: InSync::new(assignment),
            pace: TransferSize::full(limits.batch_bytes as u64),
        }
    }

    /// Updates the peers: required copies, replicas that could join the in-sync set, and a migration's target.
    pub(super) fn follow(&mut self, assignment: &CurrentAssignment, node: &NodeId, now_ms: u64) {
        let phases = [Phase::Preparing, Phase::Copying, Phase::Admitting];
        let preparing = assignment.migration.as_ref().filter(|migration| migration.phase == Phase::Preparing);
        let preparing = preparing.map(|migration| migration.id);
        // The target then recreates its copy, so its earlier peer state is dropped.
        let restarts = preparing.is_some() && preparing != self.prepared;
        self.prepared = preparing;
        let mut peers = BTreeMap::new();
        for (other, member) in assignment.copies.iter().filter(|(other, _)| *other != node) {
            let required = self.in_sync.requires(other);
            let target = assignment.migration_to(other, &phases).is_some();
            let replica = matches!(member.role, Role::Replica | Role::Primary);
            // A required copy stays a peer even while it is down, because writes must wait until it is
            // dropped.
            let may_contact = self.is_verified || assignment.is_witness(other);
            if !(required || (!member.down && may_contact && (replica || target))) {
                continue;
            }
            // A node with a new incarnation has restarted, so what the primary knew about its copy is void.
            let is_known = |peer: &Peer| peer.incarnation == member.incarnation && !(target && restarts);
            let known = self.peers.remove(other).filter(is_known);
            let fresh = || Peer::new(member.at.clone(), member.incarnation, now_ms, self.pace);
            let mut peer = known.unwrap_or_else(fresh);
            peer.at.clone_from(&member.at);
            peer.down = member.down;
            peer.learner = member.role == Role::Learner;
            peers.insert(other.clone(), peer);
        }
        self.peers = peers;
    }

    /// Whether an in-sync peer's last position proves that the local copy has lost data, for example because its directory was
    /// restored from a backup.
    ///
    /// No position is assigned in an epoch until every in-sync copy has persisted that epoch. So the local copy, being in sync,
    /// must have adopted the epoch of every write on another in-sync copy. If it has not, aligning the others with it would undo
    /// acknowledged writes.
    pub(super) fn proves_data_loss(&self, node: &NodeId, last: Position) -> bool {
        self.in_sync.set().contains(node) && last.epoch > self.before && last.epoch < self.epoch
    }

    /// Records that the epoch is durable. The time until then does not count against the peers' timeouts.
    pub(super) fn on_adopted(&mut self, now_ms: u64) {
        self.adopted = true;
        for peer in self.peers.values_mut() {
            peer.unsettled_since_ms = now_ms;
        }
    }

    /// Opens the epoch once it is adopted on disk and every required copy is equal to this one.
    pub(super) fn try_open(&mut self, node: &NodeId) {
        // A new shard opens only once the coordinator has committed its first in-sync set.
        if self.adopted && !self.opened && !self.in_sync.founding {
            self.opened = self.is_reconciled(node) || is_on(Mutant::NoReconciliation);
        }
    }

    /// Whether every required copy is equal to this one.
    pub(super) fn is_reconciled(&self, node: &NodeId) -> bool {
        self.in_sync.required().filter(|other| *other != node).all(|other| self.is_equal(other))
    }

    fn is_equal(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_settled() && peer.acked.n >= self.base.n)
    }

    /// Whether the window allows another write in flight.
    pub(super) fn has_window_space(&self, limits: &Limits) -> bool {
        self.pending.len() < limits.window && self.pending_bytes < limits.window_bytes
    }

    /// Whether any write up to `position` is still unacknowledged.
    pub(super) fn is_in_flight(&self, position: Position) -> bool {
        self.pending.front().is_some_and(|oldest| oldest.position <= position)
    }

    /// Assigns the next position to a client's write. Its timeout is longer if many bytes are in flight.
    pub(super) fn assign(&mut self, ticket: Ticket, write: &ClientWrite, now_ms: u64, limits: &Limits) {
        let ClientWrite { key, value, id, .. } = write.clone();
        let position = Position { epoch: self.epoch, n: self.assigned.n + 1 };
        let is_delete = value.is_none();
        let write = Write { position, key: key.clone(), value };
        self.stamps.forget(&key);
        if let Some(id) = id {
            self.writers.record(id, &key, position, limits.writers);
        }
        let size_bytes = write.size_bytes();
        self.assigned = position;
        self.buffer_bytes += size_bytes;
        self.pending_bytes += size_bytes;
        self.buffer.push_back(LogEntry { write, id });
        let timeout_ms = limits.hold_ms.saturating_add(self.pending_bytes as u64 / TIMEOUT_BYTES_PER_MS);
        let until_ms = now_ms.saturating_add(timeout_ms);
        self.pending.push_back(Pending {
            position,
            key,
            is_delete,
            size_bytes,
            ticket: Some(ticket),
            until_ms,
        });
    }

    /// Returns the writes after `stored` that every required copy has, to be stored locally.
    pub(super) fn committed_after(&self, stored: Position, node: &NodeId) -> Vec<LogEntry> {
        let is_early = is_on(Mutant::AckBeforeReplicas) || is_on(Mutant::ReadableBeforeReplicas);
        let upto = if is_early { self.assigned.n } else { self.replicated_upto(node) };
        let is_next = |entry: &&LogEntry| entry.write.position.n > stored.n && entry.write.position.n <= upto;
        self.buffer.iter().filter(is_next).cloned().collect()
    }

    /// Returns the highest write number up to which every required peer has all writes.
    fn replicated_upto(&self, node: &NodeId) -> u64 {
        let acked =
            |other: &NodeId| self.peers.get(other).filter(|peer| peer.is_settled()).map(|p| p.acked.n);
        let others = self.in_sync.required().filter(|other| *other != node);
        // A required copy that is not streaming holds back every write. A sole copy waits for nobody.
        others.map(|other| acked(other).unwrap_or(0)).min().unwrap_or(self.assigned.n)
    }

    /// Removes and returns the pending writes that are durable locally, and therefore on all required copies.
    pub(super) fn take_stored(&mut self, durable: Position, node: &NodeId) -> Vec<Pending> {
        let is_early = is_on(Mutant::ReadableBeforeReplicas);
        let upto = if is_early { durable.n.min(self.replicated_upto(node)) } else { durable.n };
        let done = self.pending.partition_point(|pending| pending.position.n <= upto);
        let done: Vec<Pending> = self.pending.drain(..done).collect();
        self.pending_bytes -= done.iter().map(|pending| pending.size_bytes).sum::<usize>();
        done
    }

    /// Drops buffered writes that every streaming peer has. Also drops the oldest ones if slow peers hold back too many.
    pub(super) fn trim(&mut self, stored: Position, limits: &Limits) {
        let joined = self.peers.values().filter(|peer| peer.state != PeerState::Probe);
        let acked = joined.map(|peer| peer.acked.n).min().unwrap_or(u64::MAX);
        while let Some(LogEntry { write: oldest, .. }) = self.buffer.front() {
            let many = self.buffer.len() > 2 * limits.window || self.buffer_bytes > 2 * limits.window_bytes;
            // The buffer is the only source for the local append, so unstored writes stay even over the
            // limit.
            if oldest.position.n > stored.n || !(many || oldest.position.n <= acked) {
                break;
            }
            self.buffer_bytes -= oldest.size_bytes();
            self.buffer.pop_front();
        }
    }

    /// Whether the buffer has all writes after `position`.
    pub(super) fn reaches(&self, position: Position) -> bool {
        let floor = self.buffer.front().map_or(self.assigned.n, |oldest| oldest.write.position.n - 1);
        (floor..=self.assigned.n).contains(&position.n)
    }

    /// Returns the next writes after `position`: as many bytes as `pace` allows, exceeded by at most one write.
    fn batch_after(&self, position: Position, pace: TransferSize, limits: &Limits) -> Vec<LogEntry> {
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let fits = bytes < pace.bytes();
            bytes += entry.write.size_bytes() as u64;
            fits
        };
        let next = self.buffer.partition_point(|entry| entry.write.position.n <= position.n);
        self.buffer.range(next..).take(limits.batch).take_while(fits).cloned().collect()
    }

    /// Returns the bytes of buffered keys and values after `position`.
    fn bytes_after(&self, position: Position) -> u64 {
        let next = self.buffer.partition_point(|entry| entry.write.position.n <= position.n);
        self.buffer.range(next..).map(|entry| entry.write.size_bytes() as u64).sum()
    }

    /// Returns the next request to `node`, if one is due. `local` is the local copy.
    pub(super) fn next_request(
        &mut self,
        node: &NodeId,
        local: &CopyState,
        now_ms: u64,
        limits: &Limits,
    ) -> Option<Request> {
        let required = self.in_sync.requires(node);
        let peer = self.peers.get(node)?;
        if peer.call.is_some() || peer.down || now_ms < peer.quiet_until_ms {
            return None;
        }
        let (request, state) = match &peer.state {
            PeerState::Reading(_) => return None,
            // The buffer no longer has the peer's next write, so the peer has to be aligned or filled.
            PeerState::Stream if !self.reaches(peer.acked) => (None, Some(PeerState::Probe)),
            PeerState::Stream => {
                let writes = self.batch_after(peer.acked, peer.pace, limits);
                // Only a response shows that a fill has ended, so an idle primary sends empty forwards.
                let poll = !peer.full && now_ms >= peer.sent_ms.saturating_add(limits.poll_ms);
                let is_due = poll || !writes.is_empty() || peer.confirmations.needs_forward;
                (is_due.then(|| Request::forward(self.epoch, peer.acked, writes)), None)
            }
            PeerState::Align(alignment) => (Some(Request::align(self.epoch, (**alignment).clone())), None),
            PeerState::Probe | PeerState::Opening(_) if peer.is_to_fill(required) => {
                // A fill changes the peer's content, which must wait until the epoch is durable here.
                if !self.adopted {
                    return None;
                }
                let base = self.assigned;
                let open = Request::Open { epoch: self.epoch, base, writers: self.writers.clone() };
                (Some(open), Some(PeerState::Opening(base)))
            }
            // The peer can't be aligned, and may be filled only after it has left the in-sync set.
            PeerState::Probe | PeerState::Opening(_) if peer.unfit && required => return None,
            PeerState::Probe | PeerState::Opening(_) => {
                let marks = self.marks(&local.tail);
                (Some(Request::Adopt { epoch: self.epoch, marks }), Some(PeerState::Probe))
            }
        };
        if let (Some(state), Some(peer)) = (state, self.peers.get_mut(node)) {
            if let PeerState::Opening(base) = state {
                peer.acked = base;
            }
            peer.state = state;
        }
        request
    }

    /// Returns the marks of this log, including the writes in flight.
    fn marks(&self, local: &Tail) -> Vec<Position> {
        let mut marks = local.marks();
        if self.assigned != local.last() {
            // Each epoch has one mark. The first mark is the tail's floor, which must stay.
            if marks.len() > 1 && marks.last().is_some_and(|mark| mark.epoch == self.epoch) {
                marks.pop();
            }
            marks.push(self.assigned);
        }
        marks
    }

    /// Returns the in-sync set that this primary wants. `stored` is the last position that the local copy has or is storing.
    pub(super) fn desired(
        &self,
        assignment: &CurrentAssignment,
        node: &NodeId,
        stored: Position,
        min_in_sync: u32,
        now_ms: u64,
        limits: &Limits,
    ) -> BTreeSet<NodeId> {
        // A node that has just joined rejects calls until it has stored the cluster's id, and is suspected meanwhile. If the shard
        // were initialized without it, its copy would count as lost.
        let is_fit = if self.in_sync.founding { Peer::is_fit_despite_suspicion } else { Peer::is_fit };
        let fit = |other: &NodeId| self.peers.get(other).is_some_and(|peer| is_fit(peer, now_ms, limits));
        let caught_up = |other: &NodeId| self.peers.get(other).is_some_and(|peer| peer.acked.n >= stored.n);
        let stay = self.in_sync.set().iter().filter(|other| *other == node || fit(other));
        // Writes wait for a joining copy already, so once it has caught up it can miss no acknowledged write.
        let mut desired: BTreeSet<NodeId> =
            stay.chain(self.in_sync.joining.iter().filter(|other| caught_up(other))).cloned().collect();
        // Below the minimum, every write is refused. Slow writes are better, as when all disks are slow. Until the epoch is open,
        // reads would wait too.
        if self.opened && desired.len() < min_in_sync as usize {
            let is_only_slow = |other: &&NodeId| {
                self.peers.get(*other).is_some_and(|peer| peer.is_fit_despite_slowness(now_ms, limits))
            };
            desired.extend(self.in_sync.set().iter().filter(is_only_slow).cloned());
        }
        // A removal takes one of these copies away. So does a move, once its target is among them.
        let is_one_leaving = assignment.migration.as_ref().is_some_and(|migration| match migration.kind {
            MigrationKind::Remove => true,
            MigrationKind::Move => migration.target.as_ref().is_some_and(|to| desired.contains(&to.node)),
            MigrationKind::Add | MigrationKind::Promote => false,
        });
        let kept = min_in_sync.max(KEPT_DESPITE_SLOWNESS) as usize + usize::from(is_one_leaving);
        // The other copies of a new primary have yet to show that they work.
        if self.opened && desired.len() > kept {
            desired.retain(|other| !self.is_set_aside(other));
        }
        desired
    }

    fn is_set_aside(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_set_aside)
    }

    /// Whether all copies in `desired` exist and are equal, as required to initialize the shard.
    pub(super) fn is_initialized_by(&self, desired: &BTreeSet<NodeId>, node: &NodeId) -> bool {
        desired.iter().all(|other| other == node || self.is_equal(other))
    }

    /// Returns the copies that should join the in-sync set.
    pub(super) fn joining(
        &self,
        assignment: &CurrentAssignment,
        min_in_sync: u32,
        now_ms: u64,
        limits: &Limits,
    ) -> BTreeSet<NodeId> {
        // Over a lossy link, a replica delays every write until it is dropped again. It stays out unless it is needed.
        let full_copies = assignment.copies.values().filter(|member| member.role != Role::Learner).count();
        let needs_copies = self.in_sync.set().len() < (full_copies / 2 + 1).max(min_in_sync as usize);
        let is_lossy = |node: &NodeId| self.peers.get(node).is_some_and(|peer| peer.is_lossy);
        let needs_slow_copy = self.in_sync.set().len() < min_in_sync.max(KEPT_DESPITE_SLOWNESS) as usize;
        let admits = |node: &NodeId| match assignment.copies.get(node).map(|member| member.role) {
            Some(Role::Replica) if self.is_set_aside(node) => needs_slow_copy,
            Some(Role::Replica) => needs_copies || !is_lossy(node),
            Some(Role::Learner) => assignment.migration_to(node, &[Phase::Admitting]).is_some(),
            Some(Role::Primary | Role::Retiring) | None => false,
        };
        let fits = |peer: &Peer| peer.is_settled() && peer.is_fit(now_ms, limits);
        let outside = self.peers.iter().filter(|(node, _)| !self.in_sync.set().contains(*node));
        // A copy that lags by more than its link's transfer size would delay all writes.
        let is_near = |peer: &Peer| self.bytes_after(peer.acked) <= peer.pace.bytes();
        let joining =
            outside.filter(|(node, peer)| self.opened && fits(peer) && admits(node) && is_near(peer));
        joining.map(|(node, _)| node.clone()).collect()
    }
}
