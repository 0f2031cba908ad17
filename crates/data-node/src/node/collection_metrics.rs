//! Provides the metrics of each collection. The HTTP server reports the requests, since only it knows their routes and statuses.

use std::collections::BTreeMap;

use http::StatusCode;
use percent_encoding::percent_decode_str;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::metrics::Scrape;
use tokio::time::Instant;

use super::{DataNode, HeldCopy};
use crate::copies::CopySize;
use crate::gateway::traffic::{RequestKind, Traffic};
use crate::store::ShardStore;

/// Measures a client's request, and records it when dropped.
pub struct RequestMeter<'a, S: ShardStore> {
    node: &'a DataNode<S>,
    kind: RequestKind,
    began: Instant,
    /// The request's collection. Without one, nothing is recorded.
    pub collection: Option<CollectionId>,
    /// The status of the response. Without one, the request counts as cancelled.
    pub status: Option<StatusCode>,
    /// The size of the request's body.
    pub received_bytes: u64,
    /// The size of the response's body.
    pub sent_bytes: u64,
}

impl<'a, S: ShardStore> RequestMeter<'a, S> {
    /// Starts to measure a request for the collection that the cached map has under `name`, which is percent-encoded.
    pub fn start(node: &'a DataNode<S>, name: &str, kind: RequestKind) -> Self {
        let name = percent_decode_str(name).decode_utf8_lossy();
        let collection =
            node.router().cache().load().and_then(|map| map.collection(&name).map(|view| view.id));
        Self { node, kind, began: Instant::now(), collection, status: None, received_bytes: 0, sent_bytes: 0 }
    }
}

impl<S: ShardStore> Drop for RequestMeter<'_, S> {
    fn drop(&mut self) {
        let Some(collection) = self.collection else { return };
        let account = self.node.inner.gateway.account(collection);
        account.traffic.record(self.kind, self.began.elapsed(), self.status);
        account.traffic.received_bytes.inc_by(self.received_bytes);
        account.traffic.sent_bytes.inc_by(self.sent_bytes);
    }
}

/// The totals of a node's copies of one collection.
#[derive(Default)]
struct Usage {
    size: CopySize,
    memory_bytes: u64,
}

impl<S: ShardStore> DataNode<S> {
    pub(super) fn add_collection_metrics(&self, scrape: &mut Scrape, held: &[HeldCopy]) {
        let gateway = &self.inner.gateway;
        let accounts = gateway.accounts.all();
        let traffic =
            accounts.iter().filter_map(|(id, account)| Some((gateway.label_of(*id)?, &account.traffic)));
        Traffic::add_all(scrape, &traffic.collect::<Vec<_>>());

        let usage = self.usage(held);
        let vectors = usage.iter().map(|(name, used)| ([name.as_str()], used.size.vectors as f64));
        scrape.gauges(
            "node_collection_vectors",
            "Vectors in this data node's copies",
            ["collection"],
            vectors,
        );
        let bytes = usage.iter().map(|(name, used)| ([name.as_str()], used.size.bytes as f64));
        scrape.gauges(
            "node_collection_stored_bytes",
            "Size of this data node's copies",
            ["collection"],
            bytes,
        );
        let has_estimates = S::memory_bytes(&self.inner.store_options, CopySize { vectors: 1, bytes: 1 }) > 0;
        if has_estimates {
            add_memory(scrape, &usage, |used| used.memory_bytes as f64);
        }
    }

    /// Returns the usage of each collection in `held`, with its label.
    fn usage(&self, held: &[HeldCopy]) -> Vec<(String, Usage)> {
        let (gateway, mut by_id) = (&self.inner.gateway, BTreeMap::<CollectionId, Usage>::new());
        let Some(map) = self.router().cache().load() else { return Vec::new() };
        for HeldCopy { shard, size, .. } in held {
            let Some(id) = map.collection_of(*shard) else { continue };
            let memory =
                gateway.collections().with_options(*shard, |options| S::memory_bytes(options, *size));
            let used = by_id.entry(id).or_default();
            used.size.vectors += size.vectors;
            used.size.bytes += size.bytes;
            used.memory_bytes = used.memory_bytes.saturating_add(memory.unwrap_or(0));
        }
        by_id.into_iter().filter_map(|(id, used)| Some((gateway.label_of(id)?, used))).collect()
    }
}

/// Divides `memory_bytes` between a node's collections by their stored bytes. This is for a database that does not implement
/// [`ShardStore::memory_bytes`].
pub fn add_memory_shares<S: ShardStore>(node: &DataNode<S>, scrape: &mut Scrape, memory_bytes: u64) {
    let usage = node.usage(&node.held());
    let stored_bytes: u64 = usage.iter().map(|(_, used)| used.size.bytes).sum();
    let ratio = memory_bytes as f64 / stored_bytes.max(1) as f64;
    add_memory(scrape, &usage, |used| (used.size.bytes as f64 * ratio).round());
}

fn add_memory(scrape: &mut Scrape, usage: &[(String, Usage)], bytes_of: impl Fn(&Usage) -> f64) {
    let bytes = usage.iter().map(|(name, used)| ([name.as_str()], bytes_of(used)));
    scrape.gauges(
        "node_collection_memory_bytes",
        "Estimated memory of this data node's copies",
        ["collection"],
        bytes,
    );
}
