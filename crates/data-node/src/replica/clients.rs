//! Handles clients' reads and writes in a copy's replication state machine. Each request waits in a queue until the copy is ready
//! to serve as primary. A read also waits until the other copies have confirmed the primary's epoch (`fencing.rs`). The wait ends
//! early if the copy refuses the request, or if the request times out. A conditional write also waits for its key's stamp
//! (`conditions.rs`). A repeated write waits like a read, and for the write that it repeats (`writers.rs`).

use std::collections::BTreeSet;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::wire::{Phase, Role};

use super::conditions::Check;
use super::event::Refusal;
use super::fencing::Reads;
use super::input::{ClientWrite, Input, Operation};
use super::limits::MAX_WRITE_BYTES;
use super::output::Reply;
use super::writers::Verdict;
use super::{CallId, Key, OpId, Replica, Ticket};

/// A queued request that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Held {
    ticket: Ticket,
    epoch: Option<Epoch>,
    operation: Operation,
    until_ms: u64,
    /// Every call with a higher id was sent after the request arrived.
    after: CallId,
    /// Set once the write's condition has failed. The reply waits for the writes up to this position.
    failed_after: Option<Position>,
    /// Whether the write was in the log when it was last checked.
    is_repeat: bool,
}

impl Held {
    /// Whether the request changes nothing: it is a read, or a write whose condition has failed.
    fn is_read(&self) -> bool {
        self.operation == Operation::Read || self.failed_after.is_some()
    }

    /// Whether the other copies must confirm the primary's epoch before the reply. For a new write, their replication does that.
    fn needs_confirmation(&self) -> bool {
        self.is_read() || self.is_repeat
    }
}

/// Lets reads bypass the replica while it would only agree to them. A permit is valid until the replica changes. The shell must
/// replace it before it executes the outputs of a step.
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

/// How the replica currently treats requests.
enum Stance {
    Serve,
    Wait,
    Refuse(Refusal),
}

impl Replica {
    pub(super) fn on_client(&mut self, ticket: Ticket, epoch: Option<Epoch>, operation: Operation) {
        let known = self.known_epoch();
        let is_too_large =
            matches!(&operation, Operation::Write(write) if write.size_bytes() > MAX_WRITE_BYTES);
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
                    after: CallId(self.out.last_id),
                    failed_after: None,
                    is_repeat: false,
                });
                return;
            }
        };
        self.out.reply(ticket, Reply::Refused(refusal));
    }

    /// Whether `input` only joins the queue until the read of stamps in flight completes. A restore sends long runs of such writes,
    /// and a pass over the queue for each would take quadratic time.
    pub(super) fn awaits_stamps(&self, input: &Input) -> bool {
        matches!(input, Input::Client { operation: Operation::Write(write), .. } if write.if_missing)
            && self.lead.as_ref().is_some_and(|lead| lead.stamps.is_reading())
    }

    /// Returns the queue limit for this operation. While the store is failing, writes leave half of the queue to reads.
    fn queue_limit(&self, operation: &Operation) -> usize {
        let is_stuck = self.store_is_failing() && *operation != Operation::Read;
        if is_stuck { self.limits.held / 2 } else { self.limits.held }
    }

    pub(super) fn on_client_gone(&mut self, ticket: Ticket) {
        self.held.retain(|held| held.ticket != ticket);
        // A write that has its position stays in the log. Only its reply is dropped.
        let pending = self.lead.iter_mut().flat_map(|lead| &mut lead.pending);
        pending.filter(|p| p.ticket == Some(ticket)).for_each(|pending| pending.ticket = None);
    }

    pub(super) fn on_stamps_read(&mut self, op: OpId, stamps: Option<Vec<Option<Position>>>) {
        if let Some(lead) = &mut self.lead {
            lead.stamps.on_read(op, stamps);
        }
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
        lead.is_some_and(|lead| lead.epoch == self.known_epoch() && lead.is_verified)
            && self.may_serve(self.out.now_ms)
            && !self.is_bound()
            && !self.awaits_complete_copies()
    }

    fn stance(&self) -> Stance {
        let Some(assignment) = &self.assignment else {
            let epoch = self.known_epoch();
            return Stance::Refuse(Refusal::NotPrimary { epoch, primary: None });
        };
        if assignment.role == Role::Primary {
            let serves =
                self.has_authority() && !self.is_finishing && !self.is_handing_over() && !self.is_closing();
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
            // Drops the stamps of writes whose clients have gone.
            if let Some(lead) = &mut self.lead {
                lead.stamps.read_missing(&BTreeSet::new(), &mut self.out);
            }
            return reads;
        }
        let (stance, known, now_ms) = (self.stance(), self.known_epoch(), self.out.now_ms);
        // The keys of the conditional writes that stay undecided in this pass. Later writes of those keys wait.
        let mut undecided = BTreeSet::new();
        for mut held in std::mem::take(&mut self.held) {
            // The client has a newer map than this node, so the request waits for the next assignment.
            let is_ahead = held.epoch.is_some_and(|epoch| epoch > known);
            let is_behind = held.epoch.is_some_and(|epoch| epoch < known);
            let refusal = match &stance {
                Stance::Refuse(refusal) if !is_ahead => refusal.clone(),
                // The write's epoch ended while it waited, and another primary may have served in between.
                Stance::Serve if !held.is_read() && is_behind => Refusal::StaleEpoch(known),
                // The sender routes the request again while the copy makes its cut.
                Stance::Wait if self.is_closed() && is_behind => Refusal::StaleEpoch(Epoch(known.0 + 1)),
                // A request without an epoch may have been routed by a map that lacks a cut.
                Stance::Serve if self.has_moved(&held.operation) => {
                    Refusal::NotPrimary { epoch: known, primary: None }
                }
                // Waiting writes would fill the queue, which reads need too. The sender retries.
                Stance::Serve if !is_ahead && !held.is_read() && self.is_below_min_in_sync() => {
                    Refusal::Unavailable
                }
                Stance::Serve if !is_ahead && self.try_start(&mut held, &mut undecided) => {
                    reads.any_started |= held.needs_confirmation();
                    continue;
                }
                _ if now_ms >= held.until_ms => Refusal::Unavailable,
                _ => {
                    // The queue is in arrival order, so the confirmations for the last read cover all others.
                    if matches!(stance, Stance::Serve) && !is_ahead && held.needs_confirmation() {
                        reads.waiting = Some(held.after);
                    }
                    self.held.push_back(held);
                    continue;
                }
            };
            self.out.reply(held.ticket, Reply::Refused(refusal));
        }
        if let Some(lead) = &mut self.lead {
            lead.stamps.read_missing(&undecided, &mut self.out);
        }
        reads
    }

    /// Starts a request, or replies to it. Returns false if it has to wait.
    fn try_start(&mut self, held: &mut Held, undecided: &mut BTreeSet<Key>) -> bool {
        let write = match &held.operation {
            Operation::Write(write) if held.failed_after.is_none() => write,
            Operation::Write(_) | Operation::Read => return self.try_read(held),
        };
        let Some(lead) = &mut self.lead else { return false };
        if write.origin.is_some_and(|origin| !lead.origins.admit(origin)) {
            // A gateway that is still waiting sends the write again, with its current generation.
            self.out.reply(held.ticket, Reply::Refused(Refusal::Unavailable));
            return true;
        }
        // The id comes before the condition, which an earlier attempt's own write would make fail.
        let verdict = write.id.map_or(Verdict::New, |id| lead.writers.check(id, &write.key));
        held.is_repeat = matches!(verdict, Verdict::Repeat(_));
        match verdict {
            Verdict::New => {}
            Verdict::OnlyAttempt if write.is_selected => {}
            Verdict::Repeat(position) => return self.try_repeat(held, position),
            Verdict::Fenced | Verdict::OnlyAttempt => {
                let next_sequence = lead.writers.next_sequence();
                self.out.reply(held.ticket, Reply::Refused(Refusal::Fenced { next_sequence }));
                return true;
            }
        }
        match self.check_write(write, undecided) {
            Check::Undecided => return false,
            Check::Unreadable => self.out.reply(held.ticket, Reply::Refused(Refusal::Unavailable)),
            Check::Holds => {
                let Some(lead) = &mut self.lead else { return false };
                lead.assign(held.ticket, write, self.out.now_ms, &self.limits);
            }
            Check::Fails(after) => {
                held.failed_after = Some(after);
                return self.try_read(held);
            }
        }
        true
    }

    /// Acknowledges a repeated write, once its call's writes up to `position` are on all required copies. Until then it counts as a
    /// write, so it is refused while the shard has too few in-sync copies.
    fn try_repeat(&mut self, held: &Held, position: Position) -> bool {
        let Some(lead) = &self.lead else { return false };
        if !self.is_confirmed(held.after) || (lead.is_in_flight(position) && !is_on(Mutant::RepeatBeforeAck))
        {
            return false;
        }
        self.out.reply(held.ticket, Reply::Repeated { epoch: lead.epoch, position });
        true
    }

    /// Checks whether a write can get the next position. Adds its key to `undecided` if its condition is open.
    fn check_write(&mut self, write: &ClientWrite, undecided: &mut BTreeSet<Key>) -> Check {
        // While the store fails, the write stays in the queue, or goes to the next primary.
        let store_works = !self.store_is_failing();
        let Some(lead) = &mut self.lead else { return Check::Undecided };
        // With a full window no condition is checked either, since an earlier write of its key may be waiting.
        let is_next = store_works && lead.has_window_space(&self.limits) && !undecided.contains(&write.key);
        let check = match write.is_conditional() {
            _ if !is_next => Check::Undecided,
            true => lead.check_condition(&write.key, write.if_stamp),
            false => Check::Holds,
        };
        if check == Check::Undecided && write.is_conditional() {
            undecided.insert(write.key.clone());
            if store_works {
                lead.prefetch_stamp(&write.key);
            }
        }
        check
    }

    /// Replies to a read or a failed condition, once the other copies have confirmed the primary's epoch.
    fn try_read(&mut self, held: &Held) -> bool {
        let is_exempt = held.failed_after.is_some() && is_on(Mutant::FailedConditionUnconfirmed);
        let Some(lead) = self.lead.as_ref().filter(|_| self.is_confirmed(held.after) || is_exempt) else {
            return false;
        };
        let reply = match held.failed_after {
            None => Reply::ReadAt { epoch: lead.epoch },
            // A failover could still discard the write that made the condition fail.
            Some(after) if lead.is_in_flight(after) && !is_on(Mutant::FailedConditionBeforeAck) => {
                return false;
            }
            Some(_) => Reply::ConditionFailed { epoch: lead.epoch },
        };
        self.out.reply(held.ticket, reply);
        true
    }

    /// Acknowledges the writes that are durable on all required copies, and times out overdue ones. If this copy is no longer the
    /// primary, or has too few in-sync copies left, it replies that the outcome is unknown.
    pub(super) fn acknowledge_writes(&mut self) {
        let has_enough_copies = !self.is_below_min_in_sync() || is_on(Mutant::AckBelowMinInSync);
        let may_acknowledge = self.has_authority() && has_enough_copies;
        let durable = self.copy.as_ref().map_or(Position::default(), |copy| copy.durable);
        let Some(lead) = &mut self.lead else { return };
        for done in lead.take_stored(durable, &self.node) {
            let unknown = Reply::Refused(Refusal::OutcomeUnknown);
            let reply = if may_acknowledge { Reply::Written { position: done.position } } else { unknown };
            if let Some(ticket) = done.ticket {
                self.out.reply(ticket, reply);
            }
        }
        let now_ms = self.out.now_ms;
        // An overdue write stays in flight, because later positions depend on it.
        for late in lead.pending.iter_mut().filter(|pending| now_ms >= pending.until_ms) {
            if let Some(ticket) = late.ticket.take() {
                self.out.reply(ticket, Reply::Refused(Refusal::OutcomeUnknown));
            }
        }
    }

    /// Steps down as primary. The outcome of writes in flight is unknown.
    pub(super) fn step_down(&mut self) {
        // A condition may have failed because of a write in flight, which the next primary may discard.
        self.held.iter_mut().for_each(|held| held.failed_after = None);
        let pending = self.lead.take().map(|lead| lead.pending).unwrap_or_default();
        for ticket in pending.into_iter().filter_map(|pending| pending.ticket) {
            self.out.reply(ticket, Reply::Refused(Refusal::OutcomeUnknown));
        }
    }
}
