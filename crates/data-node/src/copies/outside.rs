//! Defines the traits for messaging and for spawning tasks. A data node's copies use these traits to reach other data nodes and
//! the async runtime. A simulation substitutes its own implementations.

use async_trait::async_trait;
use futures::future::BoxFuture;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;

use crate::replica::wire::{Answer, Request};

/// The transport to other data nodes.
#[async_trait]
pub trait Messenger: Send + Sync + 'static {
    /// Sends a message about `shard` from `from` to the node `to`, and returns the response. Returns `None` if there is no
    /// response; the message may still have arrived. The protocol tolerates lost, duplicated and delayed messages.
    ///
    /// To ensure correctness, a response must belong to this message, and come from a node with that name. To ensure progress,
    /// the call must return within a bounded time: a few times the 1 s after which a primary stops waiting for a response.
    async fn message(&self, to: &NodeAddr, shard: ShardId, from: &NodeId, request: Request)
    -> Option<Answer>;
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
