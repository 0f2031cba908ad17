//! Defines what the rest of the node sends to the task of a copy.

use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position};
use ruvector_cluster_protocol::wire::Assignment;
use tokio::sync::oneshot;

use super::outside::Addressee;
use crate::replica::ReportId;
use crate::replica::cutting::Inheritance;
use crate::replica::event::ReportOutcome;
use crate::replica::fencing::Confirmation;
use crate::replica::input::{Input, Operation};
use crate::replica::output::Reply;
use crate::replica::store::StoreState;
use crate::replica::wire::{Answer, Request};

/// An input of a shard's task.
pub(super) enum TaskInput {
    /// An input that the task only passes on to the replica.
    Replica(Input),
    /// The store has begun to fail, or works again.
    StoreFailing(bool),
    Assigned(Box<Assignment>, Cuts, oneshot::Sender<()>),
    /// The shard's checkpoint from a registration; `None` if the whole disk was rolled back.
    Checkpoint(Option<Position>, oneshot::Sender<()>),
    Unassigned(oneshot::Sender<()>),
    LeaseLost(oneshot::Sender<()>),
    /// Start no more requests, and acknowledge once no write is in flight.
    Finish(oneshot::Sender<()>),
    Client {
        epoch: Option<Epoch>,
        operation: Operation,
        reply: oneshot::Sender<Reply>,
    },
    ConfirmRead {
        epoch: Epoch,
        answer: oneshot::Sender<bool>,
    },
    StaleReadVersion(oneshot::Sender<Option<(Epoch, u64)>>),
    /// The primary `from` asks this copy to confirm its epoch.
    Confirm {
        from: (NodeId, Incarnation),
        /// This node's incarnation, as the sender knows it.
        named: Incarnation,
        epoch: Epoch,
        answer: oneshot::Sender<Confirmation>,
    },
    Message(Message),
    Cut(CutStep),
    /// The state of a copy whose store could not be opened at first.
    Found(Option<StoreState>),
    Reported(ReportId, ReportOutcome),
}

/// A request from another copy.
pub(super) struct Message {
    pub(super) from: NodeId,
    pub(super) to: Option<Addressee>,
    pub(super) request: Request,
    pub(super) answer: oneshot::Sender<Answer>,
}

/// The steps of [`crate::replica::cutting`].
pub(super) enum CutStep {
    /// Acknowledged once the cut is due. The epoch is that of the assignment that waits.
    Close(Cut, Epoch, Option<oneshot::Sender<()>>),
    Made(Cut, oneshot::Sender<Inheritance>),
    Inherit(Box<(Inheritance, StoreState)>, oneshot::Sender<()>),
}
