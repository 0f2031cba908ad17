//! Defines the inputs of [`Replica::handle`](super::Replica::handle), the only method that changes a replica.
//!
//! These types are outside the compatibility promise, so a new feature adds a variant here.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position, WriteId};
use ruvector_cluster_protocol::wire::{Assignment, WithoutQuorum};
use serde::{Deserialize, Serialize};

use super::cutting::Inheritance;
use super::event::ReportOutcome;
use super::fencing::ConfirmationResult;
use super::origins::Origin;
use super::store::{StoreResult, StoreState};
use super::wire::{Answer, Request, Write};
use super::writers::MARKER_KEY;
use super::{CallId, Key, OpId, ReportId, Ticket, Value};

/// An input to a replica. The time is passed separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed. Required at least every 100 ms while the shard is assigned.
    Tick,

    // From the control plane.
    /// The node installed an assignment of the shard. Assignments arrive in revision order, and only once
    /// they have no [`obstacle`](super::cutting::obstacle).
    Assigned {
        /// The assignment.
        assignment: Box<Assignment>,
        /// The shard's cuts.
        cuts: Cuts,
    },
    /// The shard left the node's assignments. The copy is kept.
    Unassigned,
    /// The node's lease lasts until this time, on the clock of `now_ms`. The agent has already checked that
    /// assignments at least as new as the grant are installed. This input never shortens the lease.
    LeaseUntil(u64),
    /// The node lost its lease because its session ended.
    LeaseLost,
    /// The node is about to end its lease. Until then, new requests wait and only those in flight complete.
    Finish,
    /// Whether a copy that is fenced by copies keeps serving after its lease has expired.
    WithoutQuorum(WithoutQuorum),
    /// How many in-sync copies a write needs, including the primary. The default is 1. Must precede the
    /// assignment that came with the value.
    MinInSync(u32),
    /// Every in-sync copy must have the writes up to this position. Follows a registration that lists this
    /// copy as in sync, and precedes the first assignment of that session.
    Checkpoint(Position),
    /// The whole disk was rolled back, so the copy counts as rolled back regardless of its position.
    RolledBack,
    /// The outcome of an `Output::Report`.
    Reported {
        /// The report's id.
        report: ReportId,
        /// The outcome.
        outcome: ReportOutcome,
    },

    // From clients.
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

    // From and about other data nodes.
    /// A request from the node of another copy. The shell holds it back until the replica can admit it.
    Request {
        /// Identifies the request in the response.
        ticket: Ticket,
        /// The node that sent it.
        from: NodeId,
        /// The request.
        request: Request,
    },
    /// The response to an `Output::Send`.
    Answer {
        /// The call that this responds to.
        call: CallId,
        /// The response.
        answer: Answer,
    },
    /// An `Output::Send` got no response. The request may still have arrived.
    CallFailed(CallId),
    /// A primary asks this copy to confirm its epoch. The only output is `Output::Confirmation`.
    Confirm {
        /// The primary's node and incarnation.
        from: (NodeId, Incarnation),
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// The result of an `Output::RequestConfirmation`.
    Confirmed {
        /// The request's id. The replica ignores a request that it has abandoned.
        call: CallId,
        /// The result.
        result: ConfirmationResult,
    },
    /// The nodes that have probably failed. A primary drops such a node's copy as soon as it has to wait for
    /// that copy.
    Suspected(BTreeSet<NodeId>),
    /// The nodes whose links lose packets.
    Lossy(BTreeSet<NodeId>),
    /// The slow node that the leader has set aside. A primary leaves it out of the in-sync set, if enough copies remain.
    SetAside(Option<NodeId>),

    // From the store.
    /// An `Output::Store` completed, and its changes are durable.
    Stored {
        /// The action's id. Actions complete in the order in which they were emitted.
        op: OpId,
        /// The result.
        result: StoreResult,
    },
    /// The result of an `Output::ReadStamps`.
    StampsRead {
        /// The read's id.
        op: OpId,
        /// The stamp of each key in order, with `None` for an absent key. `None` if the copy can't be read.
        stamps: Option<Vec<Option<Position>>>,
    },
    /// The store is temporarily unable to execute its actions. The shell retries them.
    StoreFails,
    /// The store has recovered, and executes its actions again.
    StoreWorks,
    /// The cuts of the copy that the store has found. Precedes all other inputs, and `StoreFound`.
    CutsFound(Cuts),
    /// The state of a store that could not be opened earlier. The shell must then repeat the last assignment,
    /// which has had no effect yet.
    StoreFound(Option<StoreState>),
    /// The store may have lost the copy. An idle copy would not notice that otherwise.
    CheckCopy,

    // The steps of a cut (`cutting.rs`).
    /// Another copy has closed for the cut with this epoch, which this copy has not.
    CutSeen(Epoch),
    /// Starts to close the copy for its next cut.
    CloseFor {
        /// The cut.
        cut: Cut,
        /// The epoch of the assignment that waits for the cut.
        assigned: Epoch,
    },
    /// The store has made this cut. The only output is `Output::Inheritance`.
    CutMade(Cut),
    /// A cut has created a copy of this shard, whose store has this state.
    Inherit(Box<(Inheritance, StoreState)>),
}

impl Input {
    /// Whether the input only records a fact, on which the replica acts with the next other input. These
    /// inputs precede another one, or are followed by a tick soon enough.
    pub(super) fn is_passive(&self) -> bool {
        matches!(
            self,
            Self::Finish
                | Self::MinInSync(_)
                | Self::Checkpoint(_)
                | Self::RolledBack
                | Self::Confirm { .. }
                | Self::Lossy(_)
                | Self::SetAside(_)
                | Self::CutsFound(_)
                | Self::CutSeen(_)
                | Self::CutMade(_)
                | Self::Inherit(_)
        )
    }
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Read from the primary's store; see `Reply::ReadAt`.
    Read,
    /// Put a value or delete a key.
    Write(ClientWrite),
}

/// A client's write, which has no position yet.
///
/// Between nodes it has the form of a [`Write`] whose position is `if_stamp`, or (0, 0) for none. The call that
/// carries it has the other fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Write", into = "Write")]
pub struct ClientWrite {
    /// The key.
    pub key: Key,
    /// Its new value; `None` deletes it.
    pub value: Option<Value>,
    /// If set, the write applies only if the key exists and has this stamp. No key has (0, 0), which can't be sent to another node.
    pub if_stamp: Option<Position>,
    /// Without `if_stamp`, the write applies only if the key is absent. With it, the row must also be lost. The primary's gateway
    /// checks that, since a replica doesn't know which rows are damaged.
    pub if_missing: bool,
    /// The client's attempt, if it sent an id.
    pub id: Option<WriteId>,
    /// The gateway that it came through.
    pub origin: Option<Origin>,
    /// Whether its request has chosen the key by reading rows. No two attempts of such a request have the same id.
    pub is_selected: bool,
    /// Set for a marker: the number of cuts that its shard must have.
    pub marker_cuts: Option<usize>,
}

impl ClientWrite {
    /// Creates a write without a condition.
    pub fn new(key: Key, value: Option<Value>) -> Self {
        Self {
            key,
            value,
            if_stamp: None,
            if_missing: false,
            id: None,
            origin: None,
            is_selected: false,
            marker_cuts: None,
        }
    }

    /// Creates a marker for a shard with `cut_count` cuts. It changes no row. With an id, it fences the earlier attempts of its call
    /// for all keys of that shard.
    pub fn marker(cut_count: usize) -> Self {
        Self { marker_cuts: Some(cut_count), ..Self::new(MARKER_KEY.clone(), None) }
    }

    pub(crate) fn is_conditional(&self) -> bool {
        self.if_stamp.is_some() || self.if_missing
    }

    /// Returns the size of key and value in bytes, for limits.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Value::len)
    }
}

impl From<Write> for ClientWrite {
    fn from(Write { position, key, value }: Write) -> Self {
        Self { if_stamp: (position != Position::default()).then_some(position), ..Self::new(key, value) }
    }
}

impl From<ClientWrite> for Write {
    fn from(ClientWrite { key, value, if_stamp, .. }: ClientWrite) -> Self {
        Self { position: if_stamp.unwrap_or_default(), key, value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_write_keeps_the_wire_format_of_released_nodes() {
        for position in [Position::default(), Position { epoch: Epoch(2), n: 7 }] {
            let released = Write { position, key: "k".into(), value: Some("v".into()) };
            let json = serde_json::to_string(&released).unwrap();
            let write: ClientWrite = serde_json::from_str(&json).unwrap();
            assert_eq!(write.if_stamp, (position.n == 7).then_some(position));
            assert_eq!(serde_json::to_string(&write).unwrap(), json);
        }
    }
}
