//! Defines the traits for messaging and for spawning tasks. A data node's copies use these traits to reach other data nodes and
//! the async runtime. A simulation substitutes its own implementations.

use async_trait::async_trait;
use futures::future::BoxFuture;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;
use serde::{Deserialize, Serialize};

use crate::replica::fencing::Confirmation;
use crate::replica::wire::{Answer, Request};

/// What the sender of a call knows about the receiver. The receiver refuses a call that is meant for another disk, or that comes
/// from before a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Addressee {
    /// The receiver's incarnation in the sender's assignment.
    pub incarnation: Incarnation,
    /// The cluster's generation at the sender.
    pub generation: u64,
    /// The epoch of the last cut of the sender's copy, or 0.
    #[serde(default, skip_serializing_if = "is_uncut")]
    pub cut: Epoch,
}

fn is_uncut(cut: &Epoch) -> bool {
    *cut == Epoch(0)
}

/// A node's request that another node confirm the epochs of its primaries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConfirmCall {
    /// The sender.
    pub from: NodeId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The receiver.
    pub to: Addressee,
    /// Shards whose primary is the sender, each with its epoch.
    pub shards: Vec<(ShardId, Epoch)>,
}

/// Why a [`ConfirmCall`] returned no confirmations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfirmError {
    /// The call failed.
    #[error("the called data node did not respond")]
    NoResponse,
    /// The receiver or the transport does not know this call.
    #[error("the called data node or the transport does not support requests to confirm a primary's epoch")]
    Unsupported,
}

/// The transport to other data nodes. Only `message` is required. The other methods make reads and failovers faster, and let
/// the node serve without a lease.
#[async_trait]
pub trait Messenger: Send + Sync + 'static {
    /// Sends a message about `shard` from `from` to the node `to`, and returns the response. Returns `None` if there is no
    /// response; the message may still have arrived. The protocol tolerates lost, duplicated and delayed messages.
    ///
    /// To ensure correctness, a response must belong to this message, and come from a node with that name. To ensure progress,
    /// the call must return within a bounded time: a few times the 1 s after which a primary stops waiting for a response.
    async fn message(&self, to: &NodeAddr, shard: ShardId, from: &NodeId, request: Request)
    -> Option<Answer>;

    /// Like `message`, but delivers `addressee` too. The receiver passes it to [`Copies::message_for`](super::Copies::message_for).
    async fn message_to(
        &self,
        to: &NodeAddr,
        _addressee: Option<Addressee>,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer> {
        self.message(to, shard, from, request).await
    }

    /// Whether this transport implements `message_to`. If not, a copy on an older disk or in a restored cluster can't tell that it
    /// must refuse this node's messages. The node then stops serving when its lease expires, even if `without_quorum` is `serve`.
    fn delivers_addressee(&self) -> bool {
        false
    }

    /// Delivers `call` to [`Copies::confirm`](super::Copies::confirm) on the node `to`, and returns the result. Without this
    /// method, each read costs a message to every other copy.
    ///
    /// # Errors
    /// [`ConfirmError`].
    async fn confirm(&self, _to: &NodeAddr, _call: ConfirmCall) -> Result<Vec<Confirmation>, ConfirmError> {
        Err(ConfirmError::Unsupported)
    }

    /// Sends a cheap request to the node `to`, and returns whether that node responded. A refused connection must fail at once. The
    /// caller sets the timeout. Without this method, the node suspects no other node, and failovers wait for leases.
    async fn probe(&self, _to: &NodeAddr) -> bool {
        true
    }
}

/// A runtime for tasks.
///
/// To ensure correctness, all tasks of a node must stop with its process, so that none keeps serving. Until then, each task must
/// be scheduled immediately and run to completion.
pub trait Spawn: Send + Sync + 'static {
    /// Runs `future`. `what` describes it, for logs.
    fn spawn(&self, what: &str, future: BoxFuture<'static, ()>);
}

/// Runs tasks on the tokio runtime of the caller.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioSpawn;

impl Spawn for TokioSpawn {
    fn spawn(&self, _what: &str, future: BoxFuture<'static, ()>) {
        tokio::spawn(future);
    }
}
