//! Lets the copies of a shard fence a replaced primary, so that safety does not depend on the primary's lease
//! (crates/data-node/PROTOCOL.md, "Fencing").
//!
//! Only an in-sync copy is ever promoted, and the primary knows every copy that may be in sync: its *required* copies. A promoted
//! copy adopts the new epoch before it serves. So the primary has no successor yet if every required copy still has the primary's
//! epoch.
//!
//! - A write needs no separate check of the copies' epochs, since every required copy stores it under the primary's epoch.
//! - A read waits for a *confirmation* from every required copy: after the read has arrived, the primary sends each of them a
//!   request to confirm the primary's epoch.
//! - A confirmation may carry a *promise*. The copy promises not to act as primary for a short time, and reads need no further
//!   confirmation from that copy meanwhile.
//!
//! Invariants:
//! 1. Both sides time a promise. The primary starts its timer before it sends the request. The copy starts its timer after it
//!    receives the request, and that timer runs 1.05 times as long. So the copy's timer expires last, as long as the clock rates
//!    differ by less than 5 %.
//! 2. A copy that knows a higher epoch confirms nothing.
//! 3. A new primary may have made promises while it was a replica. It serves no client until each promise has expired, or the
//!    former primary that received the promise has adopted the new epoch. Until then the new primary also adds no copy to the
//!    in-sync set, because that copy has promised nothing and could be promoted next.
//! 4. Promises are not persisted. A process that finds a copy on its disk assumes that it has just made a promise.
//! 5. A copy without an assignment may be on a rolled-back disk that has lost the record of a promotion. Each request names the
//!    incarnation that the sender expects the receiving node to have. Such a copy responds only if that is its node's current
//!    incarnation. Until the node has registered, the incarnation stored on the disk counts as current.
//!
//! Caveat: until it has registered, a node can't notice that its disk was rolled back. If the disk has lost a promotion, the copy
//! confirms the replaced primary.

use std::collections::{BTreeMap, BTreeSet};

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{NodeAddr, Phase, Role, WithoutQuorum};
use serde::{Deserialize, Serialize};

use super::assignment::CurrentAssignment;
use super::output::Output;
use super::{CallId, Replica};

/// How long a promise lasts for the primary. After a crash, the successor waits this long.
const PROMISE_MS: u64 = 100;
/// How long a promise binds the copy: 5 % longer for clock drift, and 2 ms for the rounding of both clocks.
const BOUND_MS: u64 = PROMISE_MS + PROMISE_MS / 20 + 2;
/// A read requests the renewal of a promise that has less than this time left.
const RENEW_BELOW_MS: u64 = 70;
/// A renewal must be sent while the promise has this time left. Until then it waits for those of other shards.
const SEND_BELOW_MS: u64 = 30;

/// A primary's request for one copy's confirmation. The shell must deliver a result within about a second of sending the
/// request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ConfirmationRequest {
    /// The id to pass back with the result.
    pub call: CallId,
    /// The copy's node.
    pub to: NodeAddr,
    /// That node's incarnation, as assigned.
    pub to_incarnation: Incarnation,
    /// The primary's own incarnation.
    pub from_incarnation: Incarnation,
    /// The epoch to confirm.
    pub epoch: Epoch,
    /// The latest time to send the request without delaying a read.
    pub due_ms: u64,
}

/// A copy's response to a request for confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Confirmation {
    /// The copy has adopted the epoch, and knows no higher one.
    Confirmed {
        /// How long the copy promises not to act as primary, counted from when the request was sent. May be 0.
        promise_ms: u64,
    },
    /// The copy knows a higher epoch.
    StaleEpoch {
        /// The higher epoch.
        epoch: Epoch,
    },
    /// The copy can't confirm, for example because it is missing.
    #[serde(other)]
    Refused,
}

/// The result of a [`ConfirmationRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ConfirmationResult {
    /// The copy responded.
    Response {
        /// A time before the request was sent.
        sent_ms: u64,
        /// The response.
        confirmation: Confirmation,
    },
    /// There was no response.
    Failed,
}

/// The fencing state of a copy, in any role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Fencing {
    pub(super) without_quorum: WithoutQuorum,
    /// The incarnation that was on the disk when the process started.
    found_under: Incarnation,
    /// The end of each promise, by its holder. The holder of a promise from before a restart is unknown.
    promises: BTreeMap<Option<(NodeId, Incarnation)>, u64>,
    suspected: BTreeSet<NodeId>,
    lossy: BTreeSet<NodeId>,
    set_aside: Option<NodeId>,
}

impl Fencing {
    pub(super) fn inherit_promises(&mut self, from: Self) {
        for (holder, until_ms) in from.promises {
            let own_ms = self.promises.entry(holder).or_default();
            *own_ms = until_ms.max(*own_ms);
        }
    }
}

/// The confirmations that a primary has from one other copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Confirmations {
    /// The highest id of a call that the copy confirmed.
    latest: CallId,
    promised_until_ms: u64,
    /// The request in flight, and when it was issued.
    call: Option<(CallId, u64)>,
    /// When the first request that failed since the last confirmation was issued.
    silent_since_ms: Option<u64>,
    quiet_until_ms: u64,
    /// The copy should be sent a `forward`, even an empty one.
    pub(super) needs_forward: bool,
}

impl Confirmations {
    /// Whether the copy has confirmed a read that arrived after the call `after`.
    fn cover(&self, after: CallId, now_ms: u64) -> bool {
        let is_older_round = is_on(Mutant::OlderRoundConfirms) && self.latest > CallId(0);
        self.latest > after || now_ms < self.promised_until_ms || is_older_round
    }

    /// Whether the primary waits for a confirmation.
    pub(super) fn is_awaited(&self) -> bool {
        self.call.is_some() || self.silent_since_ms.is_some()
    }

    /// Whether all requests have failed for `silence_ms`. A request in flight doesn't count, since it may not have been sent yet.
    pub(super) fn have_failed(&self, now_ms: u64, silence_ms: u64) -> bool {
        self.silent_since_ms.is_some_and(|since_ms| now_ms >= since_ms.saturating_add(silence_ms))
    }

    fn fail(&mut self, issued_ms: Option<u64>, retry_at_ms: u64) {
        (self.silent_since_ms, self.quiet_until_ms) = (self.silent_since_ms.or(issued_ms), retry_at_ms);
    }

    /// Records that the copy responded to `call` under the primary's epoch.
    pub(super) fn confirm(&mut self, call: CallId) {
        self.latest = self.latest.max(call);
        (self.silent_since_ms, self.needs_forward) = (None, false);
    }
}

impl Replica {
    /// Makes the copy follow the fencing rules, so that the control cluster may replace its primary at any time. Call this when
    /// the process opens the copy, after [`Replica::unread`]. `found_under` is the incarnation on the node's disk, or 0.
    ///
    /// The shell must then also send the requests for confirmation, and check [`Replica::may_respond`].
    #[must_use]
    pub fn fenced_by_copies(mut self, now_ms: u64, found_under: Incarnation) -> Self {
        let mut fencing = Fencing { found_under, ..Fencing::default() };
        if (self.copy.is_some() || self.is_unread()) && !is_on(Mutant::RestartForgetsPromises) {
            fencing.promises.insert(None, now_ms.saturating_add(BOUND_MS));
        }
        self.fencing = Some(fencing);
        self
    }

    pub(super) fn on_without_quorum(&mut self, setting: WithoutQuorum) {
        if let Some(fencing) = &mut self.fencing {
            fencing.without_quorum = setting;
        }
    }

    pub(super) fn on_suspected(&mut self, nodes: BTreeSet<NodeId>) {
        if let Some(fencing) = &mut self.fencing {
            fencing.suspected = nodes;
        }
    }

    pub(super) fn on_lossy(&mut self, nodes: BTreeSet<NodeId>) {
        if let Some(fencing) = &mut self.fencing {
            fencing.lossy = nodes;
        }
    }

    pub(super) fn on_set_aside(&mut self, node: Option<NodeId>) {
        if let Some(fencing) = &mut self.fencing {
            fencing.set_aside = node;
        }
    }

    /// Returns the incarnation that the assignment names for `node`. Requests to that node should name it.
    pub fn incarnation_of(&self, node: &NodeId) -> Option<Incarnation> {
        Some(self.assignment.as_ref()?.copies.get(node)?.incarnation)
    }

    /// Whether the copy may respond to a request that is addressed to the incarnation `named` of this node. `registered` is the
    /// node's current incarnation, or 0. If not, the shell must respond that there is no copy.
    pub fn may_respond(&self, named: Incarnation, registered: Incarnation) -> bool {
        let Some(fencing) = self.fencing.as_ref().filter(|_| self.assignment.is_none()) else { return true };
        // A copy that was deleted and created again knows no epoch until it has adopted its assignment's.
        let is_blank = self.copy.as_ref().is_some_and(|copy| copy.adopted == Epoch(0));
        let own = if registered == Incarnation(0) { fencing.found_under } else { registered };
        (!is_blank && named == own) || is_on(Mutant::AnyDiskResponds)
    }

    /// Responds to a primary's request to confirm `epoch`. `from` is the primary's node and incarnation.
    pub(super) fn on_confirm(&mut self, from: (NodeId, Incarnation), epoch: Epoch) {
        let confirmation = self.promise(from, epoch);
        self.out.push(Output::Confirmation(confirmation));
    }

    fn promise(&mut self, from: (NodeId, Incarnation), epoch: Epoch) -> Confirmation {
        let known = self.known_epoch();
        if known > epoch {
            return Confirmation::StaleEpoch { epoch: known };
        }
        // A missing or rolled-back copy may have lost the record of a higher epoch, so it can't rule one out.
        let has_adopted = self.copy.as_ref().is_some_and(|copy| copy.adopted == epoch) && !self.is_set_back();
        let Some(fencing) = self.fencing.as_mut().filter(|_| has_adopted) else {
            return Confirmation::Refused;
        };
        let until_ms = fencing.promises.entry(Some(from)).or_default();
        *until_ms = self.out.now_ms.saturating_add(BOUND_MS).max(*until_ms);
        Confirmation::Confirmed { promise_ms: PROMISE_MS }
    }

    /// Processes the result of a [`ConfirmationRequest`]. Ignores a request that the replica has abandoned.
    pub(super) fn on_confirmed(&mut self, call: CallId, result: ConfirmationResult) {
        let now_ms = self.out.now_ms;
        let peers = self.lead.iter_mut().flat_map(|lead| lead.peers.values_mut());
        let mut all = peers.map(|peer| &mut peer.confirmations);
        let Some(waiting) = all.find(|of_peer| of_peer.call.is_some_and(|(id, _)| id == call)) else {
            return;
        };
        let issued_ms = waiting.call.take().map(|(_, issued_ms)| issued_ms);
        match result {
            ConfirmationResult::Response {
                sent_ms,
                confirmation: Confirmation::Confirmed { promise_ms },
            } => {
                waiting.confirm(call);
                // The promise counts from before the request was sent (invariant 1).
                waiting.promised_until_ms = waiting.promised_until_ms.max(sent_ms.saturating_add(promise_ms));
            }
            ConfirmationResult::Response { confirmation: Confirmation::StaleEpoch { .. }, .. } => {
                self.step_down()
            }
            ConfirmationResult::Response { confirmation: Confirmation::Refused, .. } => {
                // The response to a `forward` shows what the copy lacks.
                waiting.needs_forward = true;
                waiting.fail(issued_ms, now_ms.saturating_add(self.limits.retry_ms));
            }
            ConfirmationResult::Failed => {
                waiting.fail(issued_ms, now_ms.saturating_add(self.limits.retry_ms))
            }
        }
    }

    /// Returns when a new primary's last promise ends. A tick at that time lets the primary serve without further delay.
    pub(crate) fn bound_until_ms(&self) -> Option<u64> {
        self.fencing.as_ref().filter(|_| self.lead.is_some())?.promises.values().max().copied()
    }

    /// Returns the epoch and the version of the in-sync set, if the copy may serve a stale read at `now_ms`. Return the result of
    /// the read only if this value is the same before and after it. The copy can't have been refilled then.
    pub(crate) fn stale_read_version(&self, now_ms: u64) -> Option<(Epoch, u64)> {
        let assignment = self.assignment.as_ref()?;
        let is_in_sync = assignment.in_sync.contains(&self.node)
            && !assignment.founding
            && assignment.role != Role::Retiring;
        let is_whole = self.copy.as_ref().is_some_and(|copy| copy.full) && !self.is_set_back();
        (is_in_sync && is_whole && now_ms < self.serves_stale_until_ms())
            .then_some((assignment.epoch, assignment.version))
    }

    /// Whether a promise keeps this copy from acting as primary.
    pub(super) fn is_bound(&self) -> bool {
        self.fencing.as_ref().is_some_and(|fencing| !fencing.promises.is_empty())
            && !is_on(Mutant::PromiseNotKept)
    }

    /// Whether the copy is fenced by copies, and the lease of its session has expired.
    pub(super) fn has_lost_lease(&self) -> bool {
        self.fencing.is_some() && (1..=self.out.now_ms).contains(&self.granted_until_ms)
    }

    /// Drops the promises that have expired, and marks the peers that are suspected, set aside or down.
    pub(super) fn update_fencing(&mut self) {
        // Without the control cluster, a required copy that is down can neither be dropped nor be declared alive. The primary
        // therefore calls it again, since the shard can serve only once that copy responds.
        let assignment = self.assignment.as_ref().filter(|_| !self.has_lost_lease());
        let Some(fencing) = &mut self.fencing else { return };
        fencing.promises.retain(|_, until_ms| self.out.now_ms < *until_ms);
        for (node, peer) in self.lead.iter_mut().flat_map(|lead| &mut lead.peers) {
            peer.is_lossy = fencing.lossy.contains(node);
            // A migration needs its target in sync.
            let is_target = |current: &CurrentAssignment| {
                current.migration_to(node, &[Phase::Admitting, Phase::HandingOver]).is_some()
            };
            peer.is_set_aside =
                fencing.set_aside.as_ref() == Some(node) && !assignment.is_some_and(is_target);
            peer.is_suspected = fencing.suspected.contains(node);
            peer.down = assignment.and_then(|current| current.copies.get(node)).is_some_and(|copy| copy.down);
        }
    }

    /// Records that `node` responded to `call` under this primary's epoch. That confirms earlier reads. It also shows that the node
    /// is no longer primary, which ends this copy's promise to it.
    pub(super) fn on_epoch_confirmed(&mut self, node: &NodeId, call: CallId) {
        let peer = self.lead.as_mut().and_then(|lead| lead.peers.get_mut(node));
        let (Some(fencing), Some(peer)) = (&mut self.fencing, peer) else { return };
        peer.confirmations.confirm(call);
        if !fencing.promises.is_empty() {
            fencing.promises.remove(&Some((node.clone(), peer.incarnation)));
        }
    }

    /// Whether every other required copy has confirmed a read that arrived after the call `after`.
    pub(super) fn is_confirmed(&self, after: CallId) -> bool {
        // Without fencing, the lease alone shows that there is no successor.
        let Some(lead) = self.lead.as_ref().filter(|_| self.fencing.is_some()) else { return true };
        let covers = |node: &NodeId| {
            lead.peers.get(node).is_some_and(|peer| peer.confirmations.cover(after, self.out.now_ms))
        };
        let counts =
            |node: &&NodeId| lead.in_sync.set().contains(*node) || !is_on(Mutant::ProposedNeedNotConfirm);
        let mut others = lead.in_sync.required().filter(|node| **node != self.node).filter(counts).peekable();
        if is_on(Mutant::OneConfirmationIsEnough) && others.peek().is_some() {
            return others.any(covers);
        }
        others.all(covers)
    }

    /// Returns until when promises cover a new read, without one of them being due for renewal.
    pub(super) fn covered_until_ms(&self) -> u64 {
        let Some(lead) = &self.lead else { return 0 };
        let until_ms = |node: &NodeId| {
            let Some(known) = lead.peers.get(node).map(|peer| &peer.confirmations) else { return 0 };
            // A read has to reach the replica only to start a renewal, so not while one is in flight.
            known.promised_until_ms.saturating_sub(if known.call.is_some() { 0 } else { RENEW_BELOW_MS })
        };
        lead.in_sync.required().filter(|node| **node != self.node).map(until_ms).min().unwrap_or(u64::MAX)
    }

    /// Requests the confirmations that waiting reads need, and renews the promises that reads rely on. A failed request is
    /// repeated even without reads, so that the copy does not count as unresponsive for ever.
    pub(super) fn request_confirmations(&mut self, reads: Reads) {
        let from_incarnation = self.incarnation_of(&self.node).unwrap_or_default();
        let Some(lead) = self.lead.as_mut().filter(|_| self.fencing.is_some()) else { return };
        let now_ms = self.out.now_ms;
        for (node, peer) in lead.peers.iter_mut().filter(|(_, peer)| !peer.down) {
            let (known, is_required) = (&mut peer.confirmations, lead.in_sync.requires(node));
            let is_needed = is_required && reads.waiting.is_some_and(|after| !known.cover(after, now_ms));
            let left_ms = known.promised_until_ms.saturating_sub(now_ms);
            // No read waits for a copy that is set aside. Its responses show when its node has recovered.
            let renews = (is_required || peer.is_set_aside) && reads.any_started && left_ms < RENEW_BELOW_MS;
            let is_wanted = is_needed || renews || known.silent_since_ms.is_some();
            if !is_wanted || known.call.is_some() || now_ms < known.quiet_until_ms {
                continue;
            }
            let call = CallId(self.out.next());
            known.call = Some((call, now_ms));
            self.out.push(Output::RequestConfirmation(ConfirmationRequest {
                call,
                to: peer.at.clone(),
                to_incarnation: peer.incarnation,
                from_incarnation,
                epoch: lead.epoch,
                due_ms: now_ms + left_ms.saturating_sub(SEND_BELOW_MS),
            }));
        }
    }
}

/// The reads that a primary has seen in one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reads {
    /// For the newest read that waits for confirmations: the last call before it arrived.
    pub(super) waiting: Option<CallId>,
    /// Whether any read has started.
    pub(super) any_started: bool,
}
