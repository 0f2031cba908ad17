//! Defines the inputs (*events*) and outputs (*effects*) of `Replica`, the replication state machine of one copy. The caller of
//! the state machine delivers the events and executes the effects.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};
use ruvector_cluster_protocol::wire::{Assignment, NodeAddr, Report};

use super::store::{StoreAction, StoreResult};
use super::wire::{Answer, Request};
use super::{CallId, Key, OpId, ReportId, Ticket, Value};

/// An input to a replica. The time is passed separately.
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

/// The coordinator's response to a report.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReportOutcome {
    /// Committed.
    Accepted,
    /// Refused with this code. Nothing has changed.
    Refused(String),
    /// No response, 503 or 504. The report may still be committed.
    Unknown,
}

/// An action for the shell. The shell starts effects in order. Only store actions have to wait for one another.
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

/// Why a client's request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The request was routed by an older epoch than this one: the client should refresh its map. Nothing was done.
    StaleEpoch(Epoch),
    /// This copy is not the primary. Nothing was done.
    NotPrimary {
        /// The epoch for which this is known.
        epoch: Epoch,
        /// The primary, if it is known.
        primary: Option<NodeAddr>,
    },
    /// The primary could not serve in time. Nothing was done.
    Unavailable,
    /// The write had started, and may or may not take effect.
    OutcomeUnknown,
}
