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

/// The transport to other data nodes.
#[async_trait]
pub trait Messenger: Send + Sync + 'static {
    /// Delivers a message about `shard` from `from` to [`Copies::message`](super::Copies::message) on the node `to`, and returns
    /// the response. Returns `None` if there is no response; the message may still have arrived. The protocol tolerates lost,
    /// duplicated and delayed messages.
    ///
    /// To ensure correctness, `addressee` must be delivered too. A response must belong to this message, and come from a node with
    /// that name. To ensure progress, the call must return within a bounded time: a few times the 1 s after which a primary stops
    /// waiting for a response.
    async fn message(
        &self,
        to: &NodeAddr,
        addressee: Option<Addressee>,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer>;

    /// Delivers `call` to [`Copies::confirm`](super::Copies::confirm) on the node `to`, and returns the result. Returns `None` if
    /// there is no response.
    async fn confirm(&self, to: &NodeAddr, call: ConfirmCall) -> Option<Vec<Confirmation>>;

    /// Sends a cheap request to the node `to`, and returns whether that node responded. A refused connection must fail at once. The
    /// caller sets the timeout.
    async fn probe(&self, to: &NodeAddr) -> bool;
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
