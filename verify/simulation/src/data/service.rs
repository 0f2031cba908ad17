//! The network I/O of a simulated data node: handles incoming messages, and sends messages for the client library's runtime. That
//! runtime produces all replies.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use ruvector_cluster_data_node::copies::{Copies, Messenger, Outcome, Spawn};
use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_data_node::replica::wire::{Answer, Request, Write};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;

use super::failures::Failures;
use super::message::{Act, Message, Reply, decode, encode};
use super::store::{DiskCopy, OpenDisk};
use crate::host::Host;
use crate::net::{DataService, Net, Repeatable};

/// The timeout of a message to another data node.
const CALL_BOUND: Duration = Duration::from_secs(2);

/// The node's copies.
pub(crate) type Shards = Copies<OpenDisk>;

/// Handles messages from nodes and clients.
pub(crate) struct Service {
    pub(crate) node: NodeId,
    /// The label for panic reports, such as `d1: answering`.
    pub(crate) who: String,
    pub(crate) shards: Arc<Shards>,
    pub(crate) failures: Failures,
}

impl Service {
    async fn answer(&self, message: Message) -> Reply {
        match message {
            // The production HTTP transport responds with 421 here.
            Message::Peer { to, .. } | Message::Client { to, .. } if to != self.node => {
                Reply::Refused { epoch: None, primary: None }
            }
            Message::Peer { shard, from, request, .. } => {
                Reply::Peer(self.shards.message(shard, from, request).await)
            }
            Message::Client { shard, epoch, key, act, patience_ms, .. } => {
                let acting = self.act(shard, epoch, &key, act);
                // Cancel the request when the client would have disconnected.
                let acted = tokio::time::timeout(Duration::from_millis(patience_ms), acting).await;
                acted.unwrap_or(Reply::Unknown)
            }
        }
    }

    async fn act(&self, shard: ShardId, epoch: Option<Epoch>, key: &str, act: Act) -> Reply {
        let value = match act {
            Act::Get => return self.read(shard, epoch, key).await,
            Act::Put(value) => Some(Value::from(value)),
            Act::Delete => None,
        };
        let write = Write { position: Position::default(), key: key.into(), value };
        let outcome = self.shards.write(shard, epoch, vec![write]).await.pop();
        Reply::of(outcome.expect("a write has an outcome"), |_, position| Reply::Written(position))
    }

    async fn read(&self, shard: ShardId, epoch: Option<Epoch>, key: &str) -> Reply {
        let read = |copy: Arc<DiskCopy>| async move { copy.read(&key.into()).await };
        let outcome: Outcome<Write> = self.shards.read_with(shard, epoch, read).await;
        Reply::of(outcome, |epoch, write| {
            let there = write.position > Position::default();
            let value = write.value.map(|value| String::from_utf8_lossy(&value).into_owned());
            Reply::Read { epoch, position: there.then_some(write.position), value }
        })
    }
}

#[async_trait]
impl DataService for Service {
    async fn serve(&self, message: Bytes) -> Bytes {
        let reply = self.failures.watch(&self.who, async {
            let message: Message = decode(&message).expect("what nodes and clients send can be read");
            self.answer(message).await
        });
        // After a panic, the request's effect is unknown.
        encode(&reply.await.unwrap_or(Reply::Unknown))
    }
}

/// A process's transport to other data nodes.
pub(crate) struct Wire {
    pub(crate) net: Net,
    pub(crate) host: Host,
}

#[async_trait]
impl Messenger for Wire {
    async fn message(
        &self,
        to: &NodeAddr,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer> {
        let message = encode(&Message::Peer { to: to.node.clone(), shard, from: from.clone(), request });
        // The protocol makes duplicates of all these requests harmless.
        let asked = self.net.ask_data(&self.host, &to.addr, Repeatable::Yes, message);
        let bytes = tokio::time::timeout(CALL_BOUND, asked).await.ok()?.ok()?;
        match decode(&bytes) {
            Ok(Reply::Peer(answer)) => Some(answer),
            Ok(Reply::Refused { .. }) => None,
            Ok(other) => panic!("{} answered a node with {other:?}", to.node),
            Err(error) => panic!("{} answered what can't be read: {error}", to.node),
        }
    }
}

/// Spawns a node's tasks in its process, and records their panics.
pub(crate) struct HostSpawn {
    pub(crate) host: Host,
    pub(crate) failures: Failures,
}

impl Spawn for HostSpawn {
    fn spawn(&self, what: &str, future: BoxFuture<'static, ()>) {
        self.failures.spawn(&self.host, what, future);
    }
}
