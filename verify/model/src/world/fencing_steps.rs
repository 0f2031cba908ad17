//! The steps of data nodes that only fencing by copies needs: confirmations, suspicions, and clock steps within a promise.

use ruvector_cluster_data_node::replica::CallId;
use ruvector_cluster_data_node::replica::fencing::{Confirmation, ConfirmationRequest, ConfirmationResult};
use ruvector_cluster_data_node::unstable::{Input, Output};
use ruvector_cluster_protocol::ids::Incarnation;

use super::{Message, World};
use crate::copy::CopyId;
use crate::node::NODES;

/// A short clock step: a promise of 100 ms that began just before the step has 1 ms left.
const DRIFT_MS: u64 = 99;
/// How much further a clock that runs 5 % fast advances in that step, rounded up.
const DRIFT_GAIN_MS: u64 = 5;

impl World {
    /// Advances the clock of `slow` by a short step, and the other clocks by 5 % more.
    pub(crate) fn drift(&mut self, slow: usize) {
        self.now_ms += DRIFT_MS;
        for at in (0..NODES).filter(|at| *at != slow) {
            self.node(at).ahead_ms += DRIFT_GAIN_MS;
        }
        (0..NODES).for_each(|at| self.tick_node(at));
    }

    /// Does what accompanies a heartbeat of a fenced node. The node persists its incarnation, unless its disk is rolled
    /// back. The leader commits that this incarnation is fenced by copies.
    pub(super) fn declare_fenced(&mut self, at: usize) {
        if !self.nodes[at].is_fenced {
            return;
        }
        let node = self.node(at);
        if node.copies.iter().flat_map(|copy| &copy.replica).all(|replica| !replica.may_be_set_back()) {
            node.stored_run = node.run;
        }
        let (name, run, now_ms) = (node.name.clone(), node.run, self.now_ms);
        if !self.control.metadata.is_fenced_by_copies(&name) {
            self.control().declare_fenced(now_ms, name, run);
        }
    }

    /// Passes the setting `without_quorum` to the replicas before their first lease. The setting does not change in the model.
    pub(super) fn inform_of_setting(&mut self, at: usize) {
        let without_quorum = self.without_quorum;
        if self.nodes[at].is_fenced && self.nodes[at].informed_until_ms == 0 {
            for id in self.copies_on(at) {
                self.step(id, Input::WithoutQuorum(without_quorum));
            }
        }
    }

    /// Whether the node's copy may respond to a request that names the incarnation `named`.
    pub(super) fn may_respond(&self, at: CopyId, named: Incarnation) -> bool {
        let node = &self.nodes[at.node];
        self[at].replica.as_ref().is_some_and(|replica| replica.may_respond(named, node.run))
    }

    /// Delivers a primary's request for a confirmation, and sends the response.
    pub(super) fn confirm(
        &mut self,
        (from, run): (CopyId, Incarnation),
        sent_ms: u64,
        request: &ConfirmationRequest,
    ) {
        let Some(at) = self.number_of(&request.to.node).filter(|at| self.reaches(from.node, *at)) else {
            return self.confirmed(from, run, request.call, ConfirmationResult::Failed);
        };
        let to = CopyId { node: at, ..from };
        let primary = (self.nodes[from.node].name.clone(), request.from_incarnation);
        let confirmation = if self.may_respond(to, request.to_incarnation) {
            match self.handle(to, Input::Confirm { from: primary, epoch: request.epoch })[..] {
                [Output::Confirmation(confirmation)] => confirmation,
                ref other => unreachable!("a request to confirm has the outputs {other:?}"),
            }
        } else {
            Confirmation::Refused
        };
        let result = ConfirmationResult::Response { sent_ms, confirmation };
        self.send(Message::Confirmed { to: from, run, call: request.call, result });
    }

    /// Delivers the result of a request for a confirmation, if that run of the process has not ended.
    pub(super) fn confirmed(
        &mut self,
        at: CopyId,
        run: Incarnation,
        call: CallId,
        result: ConfirmationResult,
    ) {
        if self.nodes[at.node].run == run {
            self.step(at, Input::Confirmed { call, result });
        }
    }

    /// Makes the node suspect `other`. Returns false if it already does.
    pub(crate) fn suspect(&mut self, at: usize, other: usize) -> bool {
        let name = self.nodes[other].name.clone();
        let is_new = self.node(at).suspects.insert(name);
        self.inform_of_suspects(at);
        is_new
    }

    pub(crate) fn clear_suspicions(&mut self, at: usize) {
        if !self.nodes[at].suspects.is_empty() {
            self.node(at).suspects.clear();
            self.inform_of_suspects(at);
        }
    }

    fn inform_of_suspects(&mut self, at: usize) {
        let suspects = self.nodes[at].suspects.clone();
        for id in self.copies_on(at) {
            self.step(id, Input::Suspected(suspects.clone()));
        }
    }
}
