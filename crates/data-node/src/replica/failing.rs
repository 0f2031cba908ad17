//! Decides how a copy behaves during a temporary storage fault. The same rules apply while the storage cannot be opened yet.
//!
//! The task that runs the copy's replication state machine retries the storage operations in order until they succeed.
//! Meanwhile the copy sends other nodes the same responses as a copy that is not completely filled. So the primary continues
//! without this copy, even if the primary's build knows nothing of storage faults. In each epoch, the copy sends the first such
//! response immediately. The copy delays later responses, to keep the primary from polling in a tight loop.
//!
//! A primary whose storage is failing starts no new writes. It still serves reads while its node holds the lease. In a handover,
//! such a primary doesn't wait for the writes in flight.

use std::collections::VecDeque;

use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::wire::MigrationKind;

use super::assignment::CurrentAssignment;
use super::copy::CopyState;
use super::output::Output;
use super::store::{StoreAction, StoreState};
use super::wire::{Answer, Request};
use super::{Replica, Then, Ticket};

/// Whether the store works.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Health {
    #[default]
    Works,
    Fails(Failure),
}

/// The state of a copy whose store fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failure {
    /// The store was never opened, so it is unknown whether there is a copy.
    is_unread: bool,
    /// The highest epoch in which a request got an immediate response.
    answered_under: Epoch,
    /// Delayed responses, each with its due time.
    delayed: VecDeque<(u64, Ticket, Answer)>,
}

impl Replica {
    /// Marks the store as temporarily impossible to open. The shell supplies its state once it is open.
    #[must_use]
    pub fn unread(mut self) -> Self {
        self.health = Health::Fails(Failure { is_unread: true, ..Failure::default() });
        self
    }

    pub(super) fn on_store_fails(&mut self) {
        // A store that was never opened counts as failing already, and must stay marked as unread.
        if self.health == Health::Works {
            self.health = Health::Fails(Failure::default());
            self.answer_waiting();
        }
    }

    pub(super) fn on_store_works(&mut self) {
        if let Health::Fails(failure) = std::mem::take(&mut self.health) {
            for (_, ticket, answer) in failure.delayed {
                self.out.push(Output::Answer { ticket, answer });
            }
        }
    }

    pub(super) fn on_store_found(&mut self, found: Option<StoreState>) {
        if self.is_unread() {
            self.found(found.map(CopyState::new));
        }
        self.on_store_works();
    }

    /// Issues an empty read, which fails if the store has lost the copy. Any action in flight would fail too.
    pub(super) fn check_copy(&mut self) {
        if self.copy.is_some() && self.ops.is_empty() {
            self.store(StoreAction::ReadKeys(Vec::new()), Then::Nothing);
        }
    }

    pub(super) fn store_is_failing(&self) -> bool {
        self.health != Health::Works
    }

    /// Whether it is unknown if there is a copy.
    pub(super) fn is_unread(&self) -> bool {
        matches!(&self.health, Health::Fails(failure) if failure.is_unread)
    }

    /// Responds to the requests that wait for the store, reporting only durable state.
    fn answer_waiting(&mut self) {
        let durable = self.copy.as_ref().map_or(Position::default(), |copy| copy.durable);
        for op in &mut self.ops {
            for (ticket, answer) in op.answers.drain(..) {
                let answer = match answer {
                    Answer::Adopted { epoch, .. } => adopted_unfit(epoch, durable),
                    Answer::Have { epoch, full: true, .. } => {
                        Answer::Have { epoch, last: durable, full: false }
                    }
                    // The start of the fill may not be durable, so the copy can't report a position in its
                    // stream.
                    Answer::Have { epoch, full: false, .. } => Answer::NotYet { epoch },
                    other => other,
                };
                self.out.push(Output::Answer { ticket, answer });
            }
            if let Then::ServeChunk { ticket, epoch, .. } = op.then {
                self.out.push(Output::Answer { ticket, answer: Answer::NotYet { epoch } });
                op.then = Then::Nothing;
            }
        }
    }

    /// Responds `NoCopy` to the requests that wait for a copy that is about to be deleted.
    pub(super) fn reject_waiting(&mut self) {
        for op in &mut self.ops {
            let chunk = op.then.chunk_request();
            op.then = Then::Nothing;
            for ticket in op.answers.drain(..).map(|(ticket, _)| ticket).chain(chunk) {
                self.out.push(Output::Answer { ticket, answer: Answer::NoCopy });
            }
        }
    }

    /// Responds to another node's request while the store is failing.
    pub(super) fn answer_while_failing(&mut self, ticket: Ticket, request: &Request) {
        let epoch = request.epoch();
        let known = self.copy.as_ref().map_or(Epoch(0), |copy| copy.adopted);
        let durable = self.copy.as_ref().map_or(Position::default(), |copy| copy.durable);
        let is_full = self.copy.as_ref().is_some_and(|copy| copy.full && copy.adopted == epoch);
        let answer = match request {
            // Correct even if the higher epoch is not on disk yet.
            _ if epoch < known => Answer::StaleEpoch { epoch: known },
            Request::Adopt { .. } => {
                self.adopt(epoch);
                adopted_unfit(epoch, durable)
            }
            // `full: false` makes the primary drop this copy at once, instead of waiting for a timeout.
            Request::Forward { .. } if is_full && self.lead.is_none() => {
                Answer::Have { epoch, last: durable, full: false }
            }
            Request::Forward { .. }
            | Request::Align { .. }
            | Request::Open { .. }
            | Request::Chunk { .. } => Answer::NotYet { epoch },
        };
        let due_ms = self.out.now_ms.saturating_add(self.limits.poll_ms);
        let Health::Fails(failure) = &mut self.health else { return };
        if epoch > failure.answered_under {
            failure.answered_under = epoch;
            self.out.push(Output::Answer { ticket, answer });
        } else {
            failure.delayed.push_back((due_ms, ticket, answer));
        }
    }

    /// Sends the delayed responses that are due.
    pub(super) fn send_delayed_answers(&mut self) {
        let now_ms = self.out.now_ms;
        let Health::Fails(failure) = &mut self.health else { return };
        while let Some((_, ticket, answer)) = failure.delayed.pop_front_if(|(due_ms, ..)| *due_ms <= now_ms) {
            self.out.push(Output::Answer { ticket, answer });
        }
    }

    /// Whether this node may hand over a primary role that it never assumed, because its store can't adopt the epoch. This
    /// applies only to promotions: a move would also delete this copy, based on a report that no durable state backs.
    pub(super) fn can_hand_over_unadopted(&self, assignment: &CurrentAssignment) -> bool {
        let promotion = assignment.hand_over_from(&self.node).filter(|m| m.kind == MigrationKind::Promote);
        let has_begun = self.lead.as_ref().is_some_and(|lead| lead.adopted);
        self.store_is_failing() && promotion.is_some() && !has_begun
    }
}

/// Builds the response of a copy that adopts the epoch but does not count as full.
fn adopted_unfit(epoch: Epoch, last: Position) -> Answer {
    Answer::Adopted { epoch, last, full: false, common: None, tail: Vec::new() }
}
