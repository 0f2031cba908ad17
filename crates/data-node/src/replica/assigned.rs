//! Applies a new assignment to a copy's replication state machine. If the copy becomes the primary, this module also starts to
//! make the shard's other copies equal to the new primary's copy.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};
use ruvector_cluster_protocol::wire::{Assignment, Phase, Role};

use super::assignment::CurrentAssignment;
use super::lead::Lead;
use super::peer::{Learned, PeerState};
use super::store::StoreAction;
use super::tail::TailEntry;
use super::wire::{Alignment, Answer};
use super::{CallId, Key, OpId, Replica, Then};

impl Replica {
    pub(super) fn on_assigned(&mut self, assignment: Assignment) {
        let assignment = CurrentAssignment::new(assignment);
        if self.assignment.as_ref().is_some_and(|held| held.epoch > assignment.epoch) {
            return;
        }
        let same_epoch = self.assignment.as_ref().is_some_and(|held| held.epoch == assignment.epoch);
        let (epoch, role, founding) = (assignment.epoch, assignment.role, assignment.founding);
        let in_sync = assignment.in_sync.contains(&self.node);
        let is_witness = assignment.is_witness(&self.node);
        let prepares = assignment.migration_to(&self.node, &[Phase::Preparing]).is_some();
        // The leader may end a hand-over once the lease from its start has expired, so renewals must not
        // extend it.
        self.frozen_until_ms = match (assignment.hand_over_from(&self.node), self.frozen_until_ms) {
            (Some(_), Some(frozen)) if same_epoch => Some(frozen),
            (Some(_), _) => Some(self.granted_until_ms),
            (None, _) => None,
        };
        if role == Role::Primary
            && self.assignment.as_ref().is_some_and(|held| !held.in_sync.contains(&self.node))
        {
            self.on_promoted_from_outside();
        }
        self.assignment = Some(assignment);
        self.cutting.checkpoint = None;
        // A checkpoint binds only the in-sync and the complete copies of an initialized shard.
        if founding || !is_witness {
            self.forget_checkpoint();
        }
        if role == Role::Retiring {
            return self.retire(epoch);
        }
        if role == Role::Primary {
            self.compare_with_seal();
        }
        // A rolled-back copy adopts no epoch and leads nothing until it has left the in-sync set
        // (`rollback.rs`).
        if self.is_set_back() {
            return;
        }
        // After a loss, the assignment may predate a commit that admitted the lost copy. The phase `preparing` rules that out,
        // because a copy is admitted only after it has reported that it is full.
        let is_after_loss = epoch > self.lost_upto;
        let fills = role == Role::Learner && !in_sync && (is_after_loss || prepares);
        if self.copy.is_none() && !self.is_unread() && ((founding && is_after_loss) || fills) {
            self.store(StoreAction::Create, Then::Nothing);
        }
        if let Some(before) = self.copy.as_ref().map(|copy| copy.adopted).filter(|adopted| *adopted < epoch) {
            self.step_down();
            self.fill = None;
            // Only a newly adopted epoch may be led. Otherwise some of its positions may have been assigned already.
            // Reconciliation starts immediately only if the whole log is durable: after a crash, the log must not be shorter than
            // what was sent to other copies.
            let is_log_durable = self.ops.is_empty();
            let then = if role == Role::Primary { Then::Lead { epoch, before } } else { Then::Nothing };
            self.store(StoreAction::Adopt(epoch), then);
            if role == Role::Primary && is_log_durable {
                self.begin_to_lead(before);
            }
        }
        if let (Some(lead), Some(assignment)) = (&mut self.lead, &self.assignment) {
            lead.in_sync.learn(assignment);
            lead.follow(assignment, &self.node, self.out.now_ms);
        }
    }

    /// Deletes the copy, unless it has adopted a later epoch than the assignment's.
    fn retire(&mut self, epoch: Epoch) {
        if self.copy.as_ref().is_some_and(|copy| copy.adopted <= epoch) {
            self.step_down();
            self.fill = None;
            self.reject_waiting();
            self.store(StoreAction::Delete, Then::Nothing);
        }
    }

    pub(super) fn on_unassigned(&mut self) {
        self.step_down();
        self.fill = None;
        self.assignment = None;
        self.forget_checkpoint();
        self.frozen_until_ms = None;
    }

    /// Starts reconciliation. The new epoch may not be durable yet. `before` is the previously adopted epoch.
    fn begin_to_lead(&mut self, before: Epoch) {
        let (Some(assignment), Some(copy)) = (&self.assignment, &self.copy) else { return };
        let mut lead = Lead::new(assignment, before, &copy.tail, &self.limits);
        lead.follow(assignment, &self.node, self.out.now_ms);
        self.lead = Some(lead);
        if !copy.full {
            // Only an operator who accepts data loss promotes a partly filled copy. Its content becomes the shard's content.
            self.store(StoreAction::EndFill, Then::Nothing);
        }
    }

    /// Continues once the adopted epoch is durable.
    pub(super) fn on_adopted(&mut self, epoch: Epoch, before: Epoch) {
        let still =
            |assignment: &&CurrentAssignment| assignment.epoch == epoch && assignment.role == Role::Primary;
        // The role or the epoch may have changed, or the copy may have been lost, during the fsync.
        if self.assignment.as_ref().filter(still).is_none()
            || self.copy.as_ref().is_none_or(|copy| copy.adopted != epoch)
            || self.is_set_back()
        {
            return;
        }
        // Reconciliation was deferred if other store actions were in flight at the assignment.
        if self.lead.is_none() {
            self.begin_to_lead(before);
        }
        if let Some(lead) = &mut self.lead {
            lead.on_adopted(self.out.now_ms);
        }
    }

    pub(super) fn on_call_failed(&mut self, call: CallId) {
        if self.is_fill_call(call) {
            return self.on_fill_failed();
        }
        let peers = self.lead.iter_mut().flat_map(|lead| lead.peers.values_mut());
        for peer in peers.filter(|peer| peer.call.is_some_and(|(waiting, _)| waiting == call)) {
            peer.failed(self.out.now_ms, &self.limits);
        }
    }

    pub(super) fn on_answer(&mut self, call: CallId, answer: Answer) {
        if self.is_fill_call(call) {
            return self.on_fill_answer(answer);
        }
        let Some(lead) = &mut self.lead else { return };
        let waits = |node: &&NodeId| {
            let peer = lead.peers.get(*node);
            peer.and_then(|peer| peer.call).is_some_and(|(waiting, _)| waiting == call)
        };
        // No peer waits for a call that has timed out, or that belongs to an earlier epoch.
        let Some(node) = lead.peers.keys().find(waits).cloned() else { return };
        if let Answer::Adopted { last, .. } = &answer
            && lead.proves_data_loss(&node, *last)
        {
            return self.mark_rolled_back();
        }
        if matches!(answer, Answer::Adopted { epoch, .. } | Answer::Have { epoch, .. } if epoch == lead.epoch)
        {
            self.on_epoch_confirmed(&node, call);
        }
        self.yield_if_ahead(&node, &answer);
        self.compare_with_witness(&node, &answer);
        let Some(lead) = &mut self.lead else { return };
        // The peer leaves the map for a moment, because `learn` borrows the rest of `lead`.
        let Some(mut peer) = lead.peers.remove(&node) else { return };
        let learned =
            peer.learn(lead.epoch, answer, self.out.now_ms, &self.limits, |position| lead.reaches(position));
        lead.peers.insert(node.clone(), peer);
        match learned {
            Learned::Progress => {}
            Learned::Deposed => self.step_down(),
            Learned::Differs { last, common, tail } => self.on_differs(&node, last, common, &tail),
        }
    }

    /// Handles a peer whose log diverges after `common`, by reading the current values of the affected keys.
    fn on_differs(&mut self, node: &NodeId, expect: Position, common: Position, theirs: &[TailEntry]) {
        let (Some(lead), Some(copy)) = (&mut self.lead, &self.copy) else { return };
        let Some(peer) = lead.peers.get_mut(node) else { return };
        // The local tail can't name the differing keys. Below its floor it never will, so the peer needs a
        // fill. Above its end, the peer has writes that are still in flight here, so a later probe succeeds.
        if common.n < copy.tail.floor.n || common.n > copy.last().n {
            if common.n < copy.tail.floor.n {
                (peer.unfit, peer.probe_again) = (true, false);
            }
            return peer.probe(self.out.now_ms, self.limits.retry_ms);
        }
        let ours = copy.tail.entries_after(common);
        let mut keys: Vec<Key> = ours.chain(theirs).map(|entry| entry.key.clone()).collect();
        keys.sort();
        keys.dedup();
        let then = Then::Align { node: node.clone(), expect, common, keys: keys.len() };
        let local = copy.last();
        let op = self.store(StoreAction::ReadKeys(keys), then);
        if let Some(peer) = self.lead.as_mut().and_then(|lead| lead.peers.get_mut(node)) {
            // Later writes are buffered for this peer.
            peer.acked = local;
            peer.state = PeerState::Reading(op);
        }
    }

    /// Sends the keys that were read to the peer, to make it equal to this copy. If they exceed one message, or the transfer size
    /// of its link, the peer is filled instead.
    pub(super) fn align_peer(&mut self, op: OpId, node: &NodeId, mut alignment: Alignment, is_whole: bool) {
        let (Some(lead), Some(copy)) = (&mut self.lead, &self.copy) else { return };
        // The peer may have been reset or probed again during the read.
        let reading = lead.peers.get_mut(node).filter(|peer| peer.state == PeerState::Reading(op));
        let Some(peer) = reading else { return };
        let bytes: u64 = alignment.writes.iter().map(|write| write.size_bytes() as u64).sum();
        // A required or complete copy is aligned even over a slow link, since it can't take over during a fill.
        let is_witness = self.assignment.as_ref().is_some_and(|assignment| assignment.is_witness(node));
        if !is_whole || (bytes > peer.pace.at_once() && !lead.in_sync.requires(node) && !is_witness) {
            (peer.unfit, peer.probe_again) = (true, false);
            return peer.probe(self.out.now_ms, 0);
        }
        // Writes during the read have pushed the common position out of the tail.
        if copy.tail.floor.n > alignment.common.n {
            return peer.probe(self.out.now_ms, self.limits.retry_ms);
        }
        let until = |entry: &&TailEntry| entry.position.n <= alignment.last.n;
        alignment.tail = copy.tail.entries_after(alignment.common).take_while(until).cloned().collect();
        peer.state = PeerState::Align(Box::new(alignment));
    }
}
