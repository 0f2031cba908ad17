//! Handles clients' reads and writes in a copy's replication state machine. Each request waits in a queue until the copy is ready
//! to serve as primary. A read also waits until the other copies have confirmed the primary's epoch (`fencing.rs`). The wait ends
//! early if the copy refuses the request, or if the request times out.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::wire::{Phase, Role};

use super::event::{Effect, Operation, Refusal, Reply};
use super::fencing::Reads;
use super::limits::MAX_WRITE_BYTES;
use super::{CallId, Key, Replica, Ticket, Value};

/// A queued request that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Held {
    ticket: Ticket,
    epoch: Option<Epoch>,
    operation: Operation,
    until_ms: u64,
    /// Every call with a higher id was sent after the request arrived.
    after: CallId,
}

/// Lets reads bypass the replica while it would only agree to them. A permit is valid until the replica changes. The shell must
/// replace it before it executes the effects of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadPermit {
    epoch: Epoch,
    /// A later read must go to the replica, which renews its promises.
    start_before_ms: u64,
    finish_before_ms: u64,
}

impl ReadPermit {
    /// Returns the epoch of the [`Reply::ReadAt`] that a read would get at once. `epoch` is the client's.
    pub(crate) fn starts(self, epoch: Option<Epoch>, now_ms: u64) -> Option<Epoch> {
        (epoch.is_none_or(|epoch| epoch == self.epoch) && now_ms < self.start_before_ms).then_some(self.epoch)
    }

    /// If this returns true, so would [`Replica::confirms_read`].
    pub(crate) fn confirms(self, epoch: Epoch, now_ms: u64) -> bool {
        epoch == self.epoch && now_ms < self.finish_before_ms
    }
}

fn size_of(key: &Key, value: Option<&Value>) -> usize {
    key.len() + value.map_or(0, Value::len)
}

/// How the replica currently treats requests.
enum Stance {
    Serve,
    Wait,
    Refuse(Refusal),
}

impl Replica {
    pub(super) fn on_client(&mut self, ticket: Ticket, epoch: Option<Epoch>, operation: Operation) {
        let known = self.known_epoch();
        let is_too_large = matches!(&operation, Operation::Write { key, value } if size_of(key, value.as_ref()) > MAX_WRITE_BYTES);
        let refusal = match epoch {
            Some(epoch) if epoch < known => Refusal::StaleEpoch(known),
            // The write would not fit into a replication message.
            _ if is_too_large => Refusal::Unavailable,
            _ if self.held.len() >= self.queue_limit(&operation) => Refusal::Unavailable,
            _ => {
                let until_ms = self.out.now_ms.saturating_add(self.limits.hold_ms);
                self.held.push_back(Held {
                    ticket,
                    epoch,
                    operation,
                    until_ms,
                    after: CallId(self.out.counted),
                });
                return;
            }
        };
        self.out.reply(ticket, Reply::Refused(refusal));
    }

    /// Returns the queue limit for this operation. While the store is failing, writes leave half of the queue to reads.
    fn queue_limit(&self, operation: &Operation) -> usize {
        let is_stuck = self.store_is_failing() && *operation != Operation::Read;
        if is_stuck { self.limits.held / 2 } else { self.limits.held }
    }

    pub(super) fn on_client_gone(&mut self, ticket: Ticket) {
        self.held.retain(|held| held.ticket != ticket);
        let pending = self.lead.iter_mut().flat_map(|lead| &mut lead.pending);
        pending.filter(|p| p.ticket == Some(ticket)).for_each(|pending| pending.ticket = None);
    }

    /// Whether a write is queued or in flight. Such a write may take effect even if its client has timed out or disconnected.
    pub(crate) fn has_unfinished_writes(&self) -> bool {
        self.held.iter().any(|held| held.operation != Operation::Read)
            || self.lead.as_ref().is_some_and(|lead| !lead.pending.is_empty())
    }

    /// The highest epoch that this copy knows of.
    pub(super) fn known_epoch(&self) -> Epoch {
        let assigned = self.assignment.as_ref().map_or(Epoch(0), |assignment| assignment.epoch);
        self.copy.as_ref().map_or(assigned, |copy| copy.adopted.max(assigned))
    }

    /// Whether this copy may serve as primary now.
    pub(super) fn has_authority(&self) -> bool {
        let lead =
            self.lead.as_ref().filter(|lead| lead.opened && !lead.handed && lead.yielding.to.is_none());
        lead.is_some_and(|lead| lead.epoch == self.known_epoch())
            && self.may_serve(self.out.now_ms)
            && !self.is_bound()
    }

    fn stance(&self) -> Stance {
        let Some(assignment) = &self.assignment else {
            let epoch = self.known_epoch();
            return Stance::Refuse(Refusal::NotPrimary { epoch, primary: None });
        };
        if assignment.role == Role::Primary {
            let serves =
                self.has_authority() && !self.finishes && !self.is_handing_over() && !self.is_closing();
            return if serves { Stance::Serve } else { Stance::Wait };
        }
        let awaited = assignment.migration_to(&self.node, &[Phase::HandingOver]).is_some();
        if awaited || self.known_epoch() > assignment.epoch {
            // This node is about to become primary, or another node has a newer assignment that this node will receive soon.
            return Stance::Wait;
        }
        Stance::Refuse(Refusal::NotPrimary {
            epoch: assignment.epoch,
            primary: assignment.primary().cloned(),
        })
    }

    /// Returns the permit for reads, if this copy serves as primary.
    pub(crate) fn read_permit(&self) -> Option<ReadPermit> {
        let lead = self.lead.as_ref().filter(|_| matches!(self.stance(), Stance::Serve))?;
        let finish_before_ms = self.serves_until_ms();
        let start_before_ms = finish_before_ms.min(self.covered_until_ms());
        Some(ReadPermit { epoch: lead.epoch, start_before_ms, finish_before_ms })
    }

    /// Starts or refuses each queued request, or leaves it in the queue.
    pub(super) fn release_held(&mut self) -> Reads {
        let mut reads = Reads::default();
        if self.held.is_empty() {
            return reads;
        }
        let (stance, known, now_ms) = (self.stance(), self.known_epoch(), self.out.now_ms);
        for held in std::mem::take(&mut self.held) {
            let ahead = held.epoch.is_some_and(|epoch| epoch > known);
            let is_read = held.operation == Operation::Read;
            match &stance {
                Stance::Refuse(refusal) if !ahead => {
                    self.out.reply(held.ticket, Reply::Refused(refusal.clone()));
                }
                // A conditional write was checked under its epoch, and another primary may have served since.
                Stance::Serve if !is_read && held.epoch.is_some_and(|epoch| epoch < known) => {
                    self.out.reply(held.ticket, Reply::Refused(Refusal::StaleEpoch(known)));
                }
                // The sender routes the request again while the copy makes its cut.
                Stance::Wait if self.is_closed() && held.epoch.is_some_and(|epoch| epoch < known) => {
                    self.out.reply(held.ticket, Reply::Refused(Refusal::StaleEpoch(Epoch(known.0 + 1))));
                }
                Stance::Serve if self.has_moved(&held.operation) => {
                    let moved = Refusal::NotPrimary { epoch: known, primary: None };
                    self.out.reply(held.ticket, Reply::Refused(moved));
                }
                // Waiting writes would fill the queue, which reads need too. The sender retries.
                Stance::Serve if !ahead && !is_read && self.is_below_min_in_sync() => {
                    self.out.reply(held.ticket, Reply::Refused(Refusal::Unavailable));
                }
                Stance::Serve if !ahead && self.begin(&held) => reads.any_started |= is_read,
                _ if now_ms >= held.until_ms => {
                    self.out.reply(held.ticket, Reply::Refused(Refusal::Unavailable));
                }
                Stance::Serve if !ahead && is_read => {
                    reads.waiting = Some(held.after);
                    self.held.push_back(held);
                }
                _ => self.held.push_back(held),
            }
        }
        reads
    }

    /// Starts a request. Returns false if it has to wait.
    fn begin(&mut self, held: &Held) -> bool {
        if self.store_is_failing() && held.operation != Operation::Read {
            // The write stays in the queue, or goes to the next primary.
            return false;
        }
        if held.operation == Operation::Read && !self.is_confirmed(held.after) {
            return false;
        }
        let Some(lead) = &mut self.lead else { return false };
        match &held.operation {
            Operation::Read => self.out.reply(held.ticket, Reply::ReadAt { epoch: lead.epoch }),
            Operation::Write { key, value } if lead.has_room(&self.limits) => {
                let until_ms = self.out.now_ms.saturating_add(self.limits.hold_ms);
                lead.assign(held.ticket, key.clone(), value.clone(), until_ms);
            }
            Operation::Write { .. } => return false,
        }
        true
    }

    /// Acknowledges the writes that are durable on all required copies, and times out overdue ones. If this copy is no longer the
    /// primary, or has too few in-sync copies left, it replies that the outcome is unknown.
    pub(super) fn answer_writes(&mut self) {
        let has_enough_copies = !self.is_below_min_in_sync() || is_on(Mutant::AckBelowMinInSync);
        let may_acknowledge = self.has_authority() && has_enough_copies;
        let durable = self.copy.as_ref().map_or(Position::default(), |copy| copy.durable);
        let Some(lead) = &mut self.lead else { return };
        for done in lead.take_stored(durable, &self.node) {
            let unknown = Reply::Refused(Refusal::OutcomeUnknown);
            let reply = if may_acknowledge { Reply::Written { position: done.position } } else { unknown };
            if let Some(ticket) = done.ticket {
                self.out.push(Effect::Reply { ticket, reply });
            }
        }
        let now_ms = self.out.now_ms;
        for late in lead.pending.iter_mut().filter(|pending| now_ms >= pending.until_ms) {
            if let Some(ticket) = late.ticket.take() {
                self.out.reply(ticket, Reply::Refused(Refusal::OutcomeUnknown));
            }
        }
    }

    /// Steps down as primary. The outcome of writes in flight is unknown.
    pub(super) fn step_down(&mut self) {
        let pending = self.lead.take().map(|lead| lead.pending).unwrap_or_default();
        for ticket in pending.into_iter().filter_map(|pending| pending.ticket) {
            self.out.reply(ticket, Reply::Refused(Refusal::OutcomeUnknown));
        }
    }
}
