//! The network I/O of a simulated data node: handles incoming messages, and sends messages for the client library's runtime. That
//! runtime produces all replies.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use ruvector_cluster_data_node::agent::LeaseWatch;
use ruvector_cluster_data_node::copies::{Addressee, ConfirmCall, Copies, Messenger, Outcome, Spawn};
use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_data_node::replica::fencing::Confirmation;
use ruvector_cluster_data_node::replica::wire::{Answer, Request, Write};
use ruvector_cluster_data_node::unstable::{ClientWrite, submit_writes};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;

use super::collections::Collections;
use super::failures::Failures;
use super::message::{Act, Message, Reply, Sender, decode, encode};
use super::store::{DataDisk, DiskCopy, OpenDisk};
use crate::host::Host;
use crate::net::{DataService, Net, Repeatable};
use crate::serving::{Served, keys_served};

/// The timeout of a message to another data node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The node's copies.
pub(crate) type Shards = Copies<OpenDisk>;

/// Handles messages from nodes and clients.
pub(crate) struct Service {
    pub(crate) node: NodeId,
    /// The label for panic reports, such as `d1: answering`.
    pub(crate) who: String,
    pub(crate) shards: Arc<Shards>,
    pub(crate) disk: DataDisk,
    pub(crate) collections: Arc<Collections>,
    pub(crate) lease: LeaseWatch,
    pub(crate) served: Served,
    pub(crate) failures: Failures,
}

impl Service {
    async fn answer(&self, message: Message) -> Reply {
        match message {
            // The production HTTP transport responds with 421 here.
            Message::Peer { to, .. }
            | Message::Confirm { to, .. }
            | Message::Probe { to }
            | Message::Named { to, .. }
            | Message::Client { to, .. }
                if to != self.node =>
            {
                Reply::Refused { epoch: None, primary: None }
            }
            Message::Peer { addressee, shard, from, request, .. } => {
                Reply::Peer(self.shards.message(addressee, shard, from, request).await)
            }
            Message::Confirm { call, .. } => Reply::Confirmations(self.shards.confirm(call).await),
            Message::Probe { .. } => Reply::Alive,
            Message::Client { shard, epoch, key, act, sender, timeout_ms, .. } => {
                let acting = self.act_and_record(shard, epoch, &key, act, sender);
                // Cancel the request when the client would have disconnected.
                let acted = tokio::time::timeout(Duration::from_millis(timeout_ms), acting).await;
                acted.unwrap_or(Reply::Unknown)
            }
            Message::Named { name, .. } if !self.collections.admits(&name) => {
                Reply::Refused { epoch: None, primary: None }
            }
            Message::Named { name, shard, key, act, .. } => {
                let acted = tokio::time::timeout(
                    CALL_TIMEOUT,
                    self.act_and_record(shard, None, &key, act, Sender::default()),
                )
                .await;
                // The request may have waited for a promotion, which came with a newer record.
                acted.ok().filter(|_| self.collections.admits(&name)).unwrap_or(Reply::Unknown)
            }
        }
    }

    async fn act_and_record(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        key: &str,
        act: Act,
        sender: Sender,
    ) -> Reply {
        let (is_stale, arrival) = (act == Act::GetStale, self.served.arrival());
        let (had_lease, until_ms) = (self.lease.runs(), self.lease.until_ms());
        let reply = self.act(shard, epoch, key, act, sender).await;
        let (Reply::Written(Position { epoch, .. })
        | Reply::Repeated { epoch, .. }
        | Reply::ConditionFailed(epoch)
        | Reply::Read { epoch, .. }) = &reply
        else {
            return reply;
        };
        if !is_stale {
            self.served.observe_response(arrival, keys_served(&self.disk, shard, *epoch), *epoch, &self.node);
        }
        if !had_lease && self.lease.until_ms() == until_ms {
            self.served.count_without_lease();
        }
        reply
    }

    async fn act(&self, shard: ShardId, epoch: Option<Epoch>, key: &str, act: Act, sender: Sender) -> Reply {
        let read = |copy: Arc<DiskCopy>| async move { copy.read(&key.into()).await };
        let put = |value: String| ClientWrite::new(key.into(), Some(Value::from(value)));
        let write = match act {
            Act::Get => return read_reply(self.shards.read_with(shard, epoch, read).await),
            Act::GetStale => return read_reply(self.shards.read_stale_with(shard, read).await),
            Act::Put(value) => put(value),
            Act::PutIf(value, stamp) => ClientWrite { if_stamp: Some(stamp), ..put(value) },
            Act::Delete => ClientWrite::new(key.into(), None),
            Act::Mark(cut_count) => ClientWrite::marker(cut_count),
        };
        let is_marker = write.marker_cuts.is_some();
        let write = ClientWrite { id: sender.id, origin: sender.origin, ..write };
        let outcome = submit_writes(&self.shards, shard, epoch, vec![write]).await.pop();
        Reply::of(outcome.expect("a write has an outcome"), |epoch, position| {
            if is_marker {
                Reply::Marked
            } else if position == Position::default() {
                Reply::ConditionFailed(epoch)
            } else if position.epoch < epoch {
                Reply::Repeated { epoch, position }
            } else {
                Reply::Written(position)
            }
        })
    }
}

fn read_reply(outcome: Outcome<Write>) -> Reply {
    Reply::of(outcome, |epoch, write| {
        let there = write.position > Position::default();
        let value = write.value.map(|value| String::from_utf8_lossy(&value).into_owned());
        Reply::Read { epoch, position: there.then_some(write.position), value }
    })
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

impl Wire {
    /// Returns the reply of the node `to`, or `None` if that node did not reply. A refused connection fails after one round trip.
    async fn request(&self, to: &NodeAddr, message: &Message) -> Option<Reply> {
        // The protocol makes duplicates of all these requests harmless.
        let pending = self.net.ask_data(&self.host, &to.addr, Repeatable::Yes, encode(message));
        let bytes = tokio::time::timeout(CALL_TIMEOUT, pending).await.ok()?.ok()?;
        match decode(&bytes) {
            Ok(Reply::Refused { .. }) => None,
            Ok(reply) => Some(reply),
            Err(error) => panic!("cannot decode the reply of {}: {error}", to.node),
        }
    }
}

#[async_trait]
impl Messenger for Wire {
    async fn message(
        &self,
        to: &NodeAddr,
        addressee: Option<Addressee>,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer> {
        let message = Message::Peer { to: to.node.clone(), addressee, shard, from: from.clone(), request };
        match self.request(to, &message).await? {
            Reply::Peer(answer) => Some(answer),
            other => panic!("{} replied to a replication message with {other:?}", to.node),
        }
    }

    async fn confirm(&self, to: &NodeAddr, call: ConfirmCall) -> Option<Vec<Confirmation>> {
        match self.request(to, &Message::Confirm { to: to.node.clone(), call }).await? {
            Reply::Confirmations(confirmations) => Some(confirmations),
            other => panic!("{} replied to a request for confirmations with {other:?}", to.node),
        }
    }

    async fn probe(&self, to: &NodeAddr) -> bool {
        self.request(to, &Message::Probe { to: to.node.clone() }).await.is_some()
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
