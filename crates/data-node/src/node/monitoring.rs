//! Provides a data node's metrics, and its report for the command `ruvector-cluster debug bundle`.

use bytes::Bytes;
use http::{HeaderMap, Response};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use ruvector_cluster_protocol::metrics::{Scrape, response};
use ruvector_cluster_protocol::wire::operator::DebugReport;

use super::{DataNode, HeldCopy};
use crate::agent::ShardHost;
use crate::storage::journaled::JOURNAL_SYNCS;
use crate::store::ShardStore;

impl<S: ShardStore> DataNode<S> {
    /// Returns the response to `GET /metrics` (docs/reference/metrics.md).
    pub fn metrics(&self, request: &HeaderMap) -> Response<Bytes> {
        self.metrics_with(request, |_| {})
    }

    /// Like [`DataNode::metrics`], with the metrics that `add` adds, such as those of your database.
    pub fn metrics_with(&self, request: &HeaderMap, add: impl FnOnce(&mut Scrape)) -> Response<Bytes> {
        let (inner, held) = (&self.inner, self.held());
        let trouble = inner.for_agent.trouble();
        let mut scrape = Scrape::new("data", inner.for_agent.dir.known_space());
        scrape.gauge(
            "node_has_lease",
            "1 while this data node holds a valid lease",
            inner.lease.runs().into(),
        );
        scrape.gauge(
            "node_without_lease_seconds",
            "How long this data node has been serving without the control cluster",
            inner.lease.expired_for_ms().map_or(0, |ms| ms.div_ceil(1_000)),
        );
        let fails =
            |copy: &&HeldCopy| trouble.failing.binary_search_by_key(&copy.shard, |one| one.shard).is_ok();
        let working = held.iter().filter(|copy| copy.status.held && !fails(copy));
        let filling = working.clone().filter(|copy| copy.status.filling).count();
        let counts =
            [("ready", working.count() - filling), ("filling", filling), ("failing", trouble.failing.len())];
        let counts = counts.map(|(state, count)| ([state], count as f64));
        scrape.gauges("node_copies", "Copies on this data node, by state", ["state"], counts);
        scrape.gauge(
            "node_vectors",
            "Vectors in this data node's copies",
            held.iter().map(|copy| copy.size.vectors).sum(),
        );
        scrape.gauge(
            "node_stored_bytes",
            "Size of this data node's copies",
            held.iter().map(|copy| copy.size.bytes).sum(),
        );
        let unreachable = trouble.unreachable.len() as u64;
        scrape.gauge("node_unreachable_peers", "Data nodes that this one can't reach", unreachable);
        let disk = inner.lease.disk().report().unwrap_or_default();
        let help = "1 while this data node's disk hangs, or is far slower than those of the others";
        scrape.gauge("node_disk_stalled", help, disk.stalled.into());
        let help = "The longest wait for a read, write or sync in the last 10 s";
        scrape.add("node_disk_wait_seconds", help, ConstGauge::new(disk.slowest_ms as f64 / 1_000.0));
        let help = "Time from a client's write to its acknowledgement";
        scrape.add("node_write_duration_seconds", help, inner.write_seconds.clone());
        let help = "Duration of one fsync of a copy's journal";
        scrape.add("node_sync_duration_seconds", help, Histogram::clone(&JOURNAL_SYNCS));
        if let Some(usage) = inner.for_agent.class_usage.get() {
            scrape.add_classes(&usage());
        }
        inner.for_agent.integrity.add_metrics(&mut scrape);
        inner.for_agent.indexes.add_metrics(&mut scrape);
        self.add_collection_metrics(&mut scrape, &held);
        add(&mut scrape);
        response(request, scrape.text() + "# EOF\n")
    }

    /// Returns the response to `GET /v1/debug`, with the last lines of the process's log. Serve it only to admins.
    pub fn debug_report(&self, log: Vec<String>) -> DebugReport {
        DebugReport::new(&self.inner.settings, log)
    }
}
