//! Defines the outputs of [`Replica::handle`](super::Replica::handle), which its caller executes.
//!
//! These types are outside the compatibility promise, so a new feature adds a variant here.

use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::wire::{NodeAddr, Report};

use super::cutting::Inheritance;
use super::event::Refusal;
use super::fencing::{Confirmation, ConfirmationRequest};
use super::store::StoreAction;
use super::wire::{Answer, Request};
use super::{CallId, Key, OpId, ReportId, Ticket};

/// An action for the shell. The shell starts outputs in order. Only store actions wait for one another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Execute a store action, in order, and deliver `Input::Stored` once it is durable.
    Store {
        /// The id to pass back.
        op: OpId,
        /// The action.
        action: StoreAction,
    },
    /// Read the stamps of keys, and deliver `Input::StampsRead`. The read must see every store action that
    /// has completed, and need not wait for the others.
    ReadStamps {
        /// The id to pass back.
        op: OpId,
        /// The keys.
        keys: Vec<Key>,
    },
    /// Send a request to the node of another copy of the shard.
    Send {
        /// The id to pass back in `Input::Answer` or `Input::CallFailed`. The replica ignores calls that it
        /// has abandoned.
        call: CallId,
        /// The node, and its address as assigned.
        to: NodeAddr,
        /// The request.
        request: Request,
    },
    /// Ask another copy to confirm this primary's epoch, and deliver `Input::Confirmed`. The request must not
    /// wait behind a write. Those of many shards may share one message.
    RequestConfirmation(ConfirmationRequest),
    /// Respond to an `Input::Request`.
    Answer {
        /// The request's ticket.
        ticket: Ticket,
        /// The response.
        answer: Answer,
    },
    /// Reply to an `Input::Client`. Each request gets exactly one reply, unless its client is gone.
    Reply {
        /// The request's ticket.
        ticket: Ticket,
        /// The reply.
        reply: Reply,
    },
    /// Send a report to the coordinator, and deliver `Input::Reported`.
    Report {
        /// The id to pass back.
        report: ReportId,
        /// The report.
        body: Report,
    },
    /// The response to this step's `Input::Confirm`.
    Confirmation(Confirmation),
    /// The result of this step's `Input::CutMade`. Pass it to the replica of the split-off shard.
    Inheritance(Box<Inheritance>),
}

/// The reply to a client's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// The write is on disk on every in-sync copy.
    Written {
        /// Its epoch and number.
        position: Position,
    },
    /// An earlier attempt has made this write, which is on disk on every in-sync copy.
    Repeated {
        /// The epoch of the primary that replies.
        epoch: Epoch,
        /// The position of the last write that the call has made in this shard.
        position: Position,
    },
    /// The key did not have the stamp that a conditional write expected. Nothing was done.
    ConditionFailed {
        /// The epoch under which the stamp was read.
        epoch: Epoch,
    },
    /// Read from the store now, then call `Replica::confirms_read` with this epoch. If that returns true,
    /// return the value to the client. Otherwise submit the request to the replica again.
    ReadAt {
        /// The epoch for `confirms_read`.
        epoch: Epoch,
    },
    /// The operation was refused. Nothing was done, unless the refusal says otherwise.
    Refused(Refusal),
}
