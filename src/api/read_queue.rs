//! The queue of single-row reads that wait for the next message to the leader.

use std::sync::{Mutex, MutexGuard, PoisonError};

use http::{Method, Uri};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::Intent;
use ruvector_cluster_protocol::wire::operator::Usage;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::error::ApiError;
use super::parameters::{node_id, shard_id};
use crate::metadata::Metadata;
use crate::metadata::view::{NodeSoft, ShardSoft};

/// The maximum number of reads per message, which keeps it far below the body size limit.
const MAX_ROWS: usize = 1_024;
/// The queue length at which abandoned reads are pruned. It is twice the number of read permits, so the excess has disconnected.
const MAX_WAITING: usize = 2_048;
/// The row that a read requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Row {
    Shard(ShardId),
    Node(NodeId),
}

impl Row {
    /// Returns the requested row if this is a linearizable `GET` of one row without other parameters.
    pub(super) fn of(method: &Method, uri: &Uri) -> Option<Self> {
        let is_plain = uri.query().is_none_or(|query| matches!(query, "" | "consistency=linearizable"));
        if method != Method::GET || !is_plain {
            return None;
        }
        let path = uri.path();
        if let Some(id) = path.strip_prefix("/v1/shards/") {
            return shard_id(id).ok().map(Self::Shard);
        }
        path.strip_prefix("/v1/nodes/").and_then(|id| node_id(id).ok()).map(Self::Node)
    }

    /// Returns whether a [`RowView`] is enough for the response. It lacks the progress of a drain.
    pub(super) fn is_brief(&self, state: &Metadata) -> bool {
        !matches!(self, Self::Node(id) if state.node(id).is_some_and(|row| row.intent == Intent::Draining))
    }
}

/// The soft fields of a data node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownNode {
    #[serde(flatten)]
    pub(super) soft: NodeSoft,
    #[serde(default)]
    pub(super) usage: Usage,
}

/// The soft fields of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RowView {
    Shard(ShardSoft),
    Node(KnownNode),
}

/// A request extension with the leader's soft fields. The handler may then respond from the published state.
#[derive(Clone, Copy, Debug)]
pub(super) struct FromLeader(pub(super) RowView);

/// The result of a queued read. `None` means that the whole request must be forwarded.
pub(super) type Outcome = Result<Option<RowView>, ApiError>;

/// A queued read and the channel for its result.
pub(super) type Reader = (Row, oneshot::Sender<Outcome>);

/// The reads that wait for the next message.
#[derive(Default)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(super) struct Inner {
    pub(super) waiting: Vec<Reader>,
    /// The number of messages in flight.
    pub(super) messages: usize,
    /// A leader that doesn't support the message, and when to try it again.
    pub(super) unknown_to: Option<(u64, Instant)>,
}

impl Queue {
    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the reads for the next message. Returns `None` if there are none, and then the calling task must exit.
    pub(super) fn take(&self) -> Option<Vec<Reader>> {
        let mut queue = self.lock();
        queue.forget_gone();
        if queue.waiting.is_empty() {
            queue.messages -= 1;
            return None;
        }
        let rest = queue.waiting.len().min(MAX_ROWS);
        let rest = queue.waiting.split_off(rest);
        Some(std::mem::replace(&mut queue.waiting, rest))
    }
}

impl Inner {
    pub(super) fn join(&mut self, reader: Reader) {
        self.waiting.push(reader);
        if self.waiting.len() > MAX_WAITING {
            self.forget_gone();
        }
    }

    fn forget_gone(&mut self) {
        self.waiting.retain(|(_, reader)| !reader.is_closed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise they would stay queued until the leader responds.
    #[test]
    fn disconnected_readers_are_pruned() {
        let queue = Queue::default();
        let join = || {
            let (send, reader) = oneshot::channel();
            queue.lock().join((Row::Shard(ShardId(7)), send));
            reader
        };
        let staying = [join(), join()];
        for _ in 0..10 * MAX_WAITING {
            drop(join());
            assert!(queue.lock().waiting.len() <= MAX_WAITING);
        }
        assert_eq!(queue.take().unwrap().len(), staying.len());
    }

    fn row(uri: &str) -> Option<Row> {
        Row::of(&Method::GET, &uri.parse().unwrap())
    }

    #[test]
    fn only_plain_single_row_reads_are_batched() {
        let shard = Some(Row::Shard(ShardId(7)));
        for uri in ["/v1/shards/7", "/v1/shards/7?", "/v1/shards/7?consistency=linearizable"] {
            assert_eq!(row(uri), shard, "{uri}");
        }
        assert_eq!(row("/v1/nodes/n-1.a"), Some(Row::Node(NodeId::new("n-1.a").unwrap())));
        for uri in [
            "/v1/shards",
            "/v1/shards/",
            "/v1/shards/x",
            "/v1/shards/7/explain",
            "/v1/shards/7?consistency=fresh",
            "/v1/shards/7?consistency=linearizable&limit=1",
            "/v1/nodes/",
            "/v1/nodes/a%20b",
            "/v1/nodes/a/drain",
            "/v1/migrations/7",
        ] {
            assert_eq!(row(uri), None, "{uri}");
        }
        assert_eq!(Row::of(&Method::HEAD, &"/v1/shards/7".parse().unwrap()), None);
    }
}
