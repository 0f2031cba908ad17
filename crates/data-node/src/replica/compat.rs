//! Keeps the released interface of `Replica` working: `step`, its types, and the other mutators. Each method
//! converts its arguments to an `Input` of `Replica::handle`, and the outputs back. The exception is
//! `Event::Assigned`, which has no equivalent input.
//!
//! Some released methods return no effects, and no `Effect` can express a request for confirmation. Such outputs
//! go back into the replica's buffer, until a later call can return them.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::collections::BTreeSet;

use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position};
use ruvector_cluster_protocol::wire::{Assignment, NodeAddr, Report, WithoutQuorum};

use super::cutting::Inheritance;
use super::event::{Refusal, ReportOutcome};
use super::fencing::{Confirmation, ConfirmationRequest, ConfirmationResult};
use super::input::{self, ClientWrite, Input};
use super::output::{self, Output};
use super::store::{StoreAction, StoreResult, StoreState};
use super::wire::{Answer, Request};
use super::{CallId, Key, OpId, Replica, ReportId, Ticket, Value};

/// An input to a replica. The time is passed separately.
#[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The node installed this assignment of the shard. Assignments arrive in revision order.
    Assigned(Box<Assignment>),
    /// The shard left the node's assignments. The copy is kept.
    Unassigned,
    /// The node's lease lasts until this time, on the clock of `now_ms`. The agent has already checked that assignments at least
    /// as new as the grant are installed. This event never shortens the lease.
    LeaseUntil(u64),
    /// The node lost its lease because its session ended.
    LeaseLost,
    /// A client's read or write request, possibly forwarded by another node.
    Client {
        /// Identifies the request in the reply.
        ticket: Ticket,
        /// The epoch by which the request was routed, if any. An epoch below the copy's is refused.
        epoch: Option<Epoch>,
        /// The operation.
        operation: Operation,
    },
    /// A client disconnected. Its request is dropped if it has not started.
    ClientGone(Ticket),
    /// A request from the node of another copy.
    Request {
        /// Identifies the request in the response.
        ticket: Ticket,
        /// The node that sent it.
        from: NodeId,
        /// The request.
        request: Request,
    },
    /// The response to an [`Effect::Send`].
    Answer {
        /// The call that this responds to.
        call: CallId,
        /// The response.
        answer: Answer,
    },
    /// An [`Effect::Send`] got no response. The request may still have arrived.
    CallFailed(CallId),
    /// An [`Effect::Store`] completed, and its changes are durable.
    Stored {
        /// The action's id. Actions complete in the order in which they were emitted.
        op: OpId,
        /// The result.
        result: StoreResult,
    },
    /// The outcome of an [`Effect::Report`].
    Reported {
        /// The report's id.
        report: ReportId,
        /// The outcome.
        outcome: ReportOutcome,
    },
    /// Time has passed. Required at least every 100 ms while the shard is assigned.
    Tick,
}

/// An operation of a client.
#[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Put a value (`Some`) or delete the key (`None`).
    Write {
        /// The key.
        key: Key,
        /// Its new value; `None` deletes it.
        value: Option<Value>,
    },
    /// Read from the primary's store; see [`Reply::ReadAt`].
    Read,
}

/// An action for the shell. The shell starts effects in order. Only store actions have to wait for one another.
#[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Execute a store action, in order, and deliver [`Event::Stored`] once it is durable.
    Store {
        /// The id to pass back in the event.
        op: OpId,
        /// The action.
        action: StoreAction,
    },
    /// Send a request to the node of another copy of the shard.
    Send {
        /// The id to pass back in [`Event::Answer`] or [`Event::CallFailed`]. The replica ignores calls that it has abandoned.
        call: CallId,
        /// The node, and its address as assigned.
        to: NodeAddr,
        /// The request.
        request: Request,
    },
    /// Respond to an [`Event::Request`].
    Answer {
        /// The request's ticket.
        ticket: Ticket,
        /// The response.
        answer: Answer,
    },
    /// Reply to an [`Event::Client`]. Each request gets exactly one reply, unless [`Event::ClientGone`] came first.
    Reply {
        /// The request's ticket.
        ticket: Ticket,
        /// The reply.
        reply: Reply,
    },
    /// Send a report to the coordinator, and deliver [`Event::Reported`].
    Report {
        /// The id to pass back in the event.
        report: ReportId,
        /// The report.
        body: Report,
    },
}

/// Reply to a client's request.
#[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// The write is on disk on every in-sync copy.
    Written {
        /// Its epoch and number.
        position: Position,
    },
    /// Read from the store now, then call `Replica::confirms_read` with this epoch. If that returns true, return the value to the
    /// client. Otherwise submit the request to the replica again.
    ReadAt {
        /// The epoch for `confirms_read`.
        epoch: Epoch,
    },
    /// The operation was refused. Nothing was done, unless the refusal says otherwise.
    Refused(Refusal),
}

impl Replica {
    /// Processes an event and returns its effects, in order. `now_ms` must be monotonic.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn step(&mut self, now_ms: u64, event: Event) -> Vec<Effect> {
        let input = match event {
            // Unlike `Input::Assigned`, this event leaves a cut in progress alone.
            Event::Assigned(assignment) => {
                self.out.now_ms = self.out.now_ms.max(now_ms);
                self.on_assigned(*assignment);
                Input::Tick
            }
            Event::Unassigned => Input::Unassigned,
            Event::LeaseUntil(until_ms) => Input::LeaseUntil(until_ms),
            Event::LeaseLost => Input::LeaseLost,
            Event::Client { ticket, epoch, operation } => {
                let operation = match operation {
                    Operation::Write { key, value } => input::Operation::Write(ClientWrite::new(key, value)),
                    Operation::Read => input::Operation::Read,
                };
                Input::Client { ticket, epoch, operation }
            }
            Event::ClientGone(ticket) => Input::ClientGone(ticket),
            Event::Request { ticket, from, request } => Input::Request { ticket, from, request },
            Event::Answer { call, answer } => Input::Answer { call, answer },
            Event::CallFailed(call) => Input::CallFailed(call),
            Event::Stored { op, result } => Input::Stored { op, result },
            Event::Reported { report, outcome } => Input::Reported { report, outcome },
            Event::Tick => Input::Tick,
        };
        self.effects_of(now_ms, input)
    }

    /// Prepares for the node to end its lease. Until then, new requests wait and only those in flight complete.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn finish(&mut self) {
        self.defer(0, Input::Finish);
    }

    /// Records that every in-sync copy must have the writes up to `checkpoint`. Call this after a registration
    /// that lists this copy as in sync, and before the first assignment of that session.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn require(&mut self, checkpoint: Position) {
        self.defer(0, Input::Checkpoint(checkpoint));
    }

    /// Records that the store is temporarily unable to execute its actions. The shell retries them.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn store_fails(&mut self, now_ms: u64) -> Vec<Effect> {
        self.effects_of(now_ms, Input::StoreFails)
    }

    /// Records that the store has recovered and executes its actions again.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn store_works(&mut self, now_ms: u64) -> Vec<Effect> {
        self.effects_of(now_ms, Input::StoreWorks)
    }

    /// Supplies the state of a store that could not be opened earlier. The shell must then repeat the last
    /// assignment, which has had no effect yet.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn store_found(&mut self, now_ms: u64, found: Option<StoreState>) -> Vec<Effect> {
        self.effects_of(now_ms, Input::StoreFound(found))
    }

    /// Sets whether a copy that is fenced by copies keeps serving after its lease has expired.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn set_without_quorum(&mut self, now_ms: u64, without_quorum: WithoutQuorum) -> Vec<Effect> {
        self.effects_of(now_ms, Input::WithoutQuorum(without_quorum))
    }

    /// Sets the nodes that have probably failed. A primary drops such a node's copy once it has to wait for it.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn set_suspected(&mut self, now_ms: u64, nodes: &BTreeSet<NodeId>) -> Vec<Effect> {
        self.effects_of(now_ms, Input::Suspected(nodes.clone()))
    }

    /// Responds to a primary's request to confirm `epoch`. `from` is the primary's node and incarnation.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn confirm(&mut self, now_ms: u64, from: (&NodeId, Incarnation), epoch: Epoch) -> Confirmation {
        self.defer(now_ms, Input::Confirm { from: (from.0.clone(), from.1), epoch });
        let Some(Output::Confirmation(confirmation)) = self.out.outputs.pop() else {
            unreachable!("a request to confirm gets a response")
        };
        confirmation
    }

    /// Returns the requests for confirmation that the last steps have issued. Call this after each step.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn take_confirmation_requests(&mut self) -> Vec<ConfirmationRequest> {
        let mut requests = Vec::new();
        for output in std::mem::take(&mut self.out.outputs) {
            match output {
                Output::RequestConfirmation(request) => requests.push(request),
                other => self.out.push(other),
            }
        }
        requests
    }

    /// Processes the result of a [`ConfirmationRequest`]. Ignores a request that the replica has abandoned.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn confirmed(&mut self, now_ms: u64, call: CallId, result: ConfirmationResult) -> Vec<Effect> {
        self.effects_of(now_ms, Input::Confirmed { call, result })
    }

    /// Sets the cuts of the copy that the store has found.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn set_found_cuts(&mut self, cuts: Cuts) {
        self.defer(0, Input::CutsFound(cuts));
    }

    /// Like [`Event::Assigned`], for a shard that has `cuts`. Call this only if there is no
    /// [`obstacle`](super::cutting::obstacle).
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn assign(&mut self, now_ms: u64, assignment: Box<Assignment>, cuts: Cuts) -> Vec<Effect> {
        self.effects_of(now_ms, Input::Assigned { assignment, cuts })
    }

    /// Starts to close the copy for its next cut. `assigned` is the epoch of the assignment that waits for it.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn close_for(&mut self, now_ms: u64, cut: Cut, assigned: Epoch) -> Vec<Effect> {
        self.effects_of(now_ms, Input::CloseFor { cut, assigned })
    }

    /// Records that the store has made `cut`. Pass the result to the replica of the split-off shard.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn cut_made(&mut self, cut: Cut) -> Inheritance {
        self.defer(0, Input::CutMade(cut));
        let Some(Output::Inheritance(inheritance)) = self.out.outputs.pop() else {
            unreachable!("a cut yields an inheritance")
        };
        *inheritance
    }

    /// Installs the copy that a cut has created, whose store has `state`. Keeps any copy that the node had.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn inherit(&mut self, from: Inheritance, state: StoreState) {
        self.defer(0, Input::Inherit(Box::new((from, state))));
    }

    /// Whether the copy may handle `request` now. `cut_epoch` is the sender's. If not, the shell delivers a tick,
    /// and asks again later or responds `not_yet`.
    #[deprecated(note = "the state machine's interface is internal: run it through `Copies`")]
    pub fn admits(&mut self, cut_epoch: Epoch, request: &Request) -> bool {
        self.defer(0, Input::CutSeen(cut_epoch));
        self.can_admit(cut_epoch, request)
    }

    /// Handles an input, and leaves its outputs for a later call. A `now_ms` of 0 keeps the replica's time.
    fn defer(&mut self, now_ms: u64, input: Input) {
        self.out.outputs = self.handle(now_ms, input);
    }

    fn effects_of(&mut self, now_ms: u64, input: Input) -> Vec<Effect> {
        let outputs = self.handle(now_ms, input).into_iter();
        outputs.filter_map(|output| self.effect_of(output)).collect()
    }

    fn effect_of(&mut self, output: Output) -> Option<Effect> {
        Some(match output {
            Output::Store { op, action } => Effect::Store { op, action },
            Output::Send { call, to, request } => Effect::Send { call, to, request },
            Output::Answer { ticket, answer } => Effect::Answer { ticket, answer },
            Output::Reply { ticket, reply } => Effect::Reply { ticket, reply: released_reply(reply) },
            Output::Report { report, body } => Effect::Report { report, body },
            Output::RequestConfirmation(_) => {
                self.out.push(output);
                return None;
            }
            // Variants that were added later need an input that no released method can express.
            other => unreachable!("no released step causes {other:?}"),
        })
    }
}

fn released_reply(reply: output::Reply) -> Reply {
    match reply {
        output::Reply::Written { position } => Reply::Written { position },
        output::Reply::ReadAt { epoch } => Reply::ReadAt { epoch },
        output::Reply::Refused(refusal) => Reply::Refused(refusal),
        output::Reply::ConditionFailed { .. } | output::Reply::Repeated { .. } => {
            unreachable!("a released operation has no condition and no id")
        }
    }
}

#[cfg(test)]
mod tests;
