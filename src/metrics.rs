//! Defines the metrics that a running control node accumulates. `api/handlers/scrape.rs` adds the metrics for health, and for each
//! data node and collection. All metrics are exposed as OpenMetrics text. The encoder appends the unit to a metric's name, and `_total` to a
//! counter's name.
//!
//! Metric names have the form `ruvector_cluster_<what>_<unit>`. The label values in this module come from closed sets (routes,
//! methods, statuses) and never from node or shard ids, so the number of series is bounded. Gauges are read from the replicated
//! state at scrape time.

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{Method, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use ruvector_cluster_process::log;
use ruvector_cluster_protocol::metrics::latencies;
use ruvector_cluster_protocol::wire::ShardCounts;
use ruvector_cluster_raft::{Loaded, StateSource};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Request {
    method: &'static str,
    route: Cow<'static, str>,
    status: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Route {
    method: &'static str,
    route: Cow<'static, str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Status {
    status: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Kind {
    kind: &'static str,
}

type Count = Gauge<u64, AtomicU64>;
type CertificateExpiries = Family<[(&'static str, String); 1], Gauge>;

/// The values that are read from the node at scrape time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Levels {
    /// The Raft term.
    pub term: u64,
    /// Whether this control node leads.
    pub leads: bool,
    /// The highest log index known to be committed.
    pub committed: u64,
    /// The highest log index applied locally.
    pub applied: u64,
    /// The number of log syncs since this process started.
    pub log_syncs: u64,
    /// The number of entries that those syncs made durable.
    pub log_entries: u64,
    /// The locally published revision.
    pub revision: u64,
    /// The number of control nodes.
    pub members: u64,
    /// The number of data nodes that are not committed as down.
    pub nodes_alive: u64,
    /// The number of data nodes that are committed as down.
    pub nodes_down: u64,
    /// The number of down data nodes that gossip sees as alive.
    pub heard_by_others: u64,
    /// The number of control nodes that gossip sees, including this one.
    pub gossip_control: u64,
    /// The number of data nodes that gossip sees.
    pub gossip_data: u64,
    /// The number of shards by status.
    pub shards: ShardCounts,
    /// The number of active migrations.
    pub active_migrations: u64,
}

/// All metrics of a control node.
pub(crate) struct Metrics {
    registry: Registry,
    requests: Family<Request, Counter>,
    request_seconds: Family<Route, Histogram, fn() -> Histogram>,
    term: Count,
    leads: Count,
    committed: Count,
    applied: Count,
    log_syncs: Counter,
    log_entries: Counter,
    dropped_lines: Counter,
    revision: Count,
    members: Count,
    nodes: Family<Status, Count>,
    heard_by_others: Count,
    troubles: Troubles,
    gossip_members: Family<Kind, Count>,
    shards: Family<Status, Count>,
    migrations: Count,
    certificate_expiries: CertificateExpiries,
    pub(crate) work: Work,
}

/// Metrics of the work that the control node has done since it started.
pub(crate) struct Work {
    pub(crate) sync_seconds: Histogram,
    pub(crate) commit_seconds: Histogram,
    failovers: Counter,
    migrations_done: Counter,
    migrations_aborted: Counter,
    splits_done: Counter,
    splits_cancelled: Counter,
    last_backup_s: Count,
    state_source: Family<[(&'static str, &'static str); 1], Count>,
    loaded_index: Count,
}

impl Work {
    fn registered(registry: &mut Registry) -> Self {
        let ended = Family::<[(&str, &str); 1], Counter>::default();
        let ending = |end| ended.get_or_create_owned(&[("end", end)]);
        let splits = Family::<[(&str, &str); 1], Counter>::default();
        let work = Self {
            sync_seconds: latencies(),
            commit_seconds: latencies(),
            failovers: Counter::default(),
            migrations_done: ending("done"),
            migrations_aborted: ending("aborted"),
            splits_done: splits.get_or_create_owned(&[("end", "done")]),
            splits_cancelled: splits.get_or_create_owned(&[("end", "cancelled")]),
            last_backup_s: Count::default(),
            state_source: Family::default(),
            loaded_index: Count::default(),
        };
        let help = "1 for the source from which this process loaded its state: sled, snapshot or log";
        registry.register("state_source", help, work.state_source.clone());
        let help = "Log index of the state that this process loaded; it replayed only later entries";
        registry.register("state_loaded_index", help, work.loaded_index.clone());
        let help = "Time to write and sync one frame of the Raft log";
        registry.register_with_unit("raft_log_sync_duration", help, Unit::Seconds, work.sync_seconds.clone());
        let help = "Time from proposing a request's change until it is committed and applied";
        registry.register_with_unit("commit_duration", help, Unit::Seconds, work.commit_seconds.clone());
        let help = "When this process last sent a complete backup of the metadata; 0 if it has sent none";
        registry.register_with_unit("last_backup_timestamp", help, Unit::Seconds, work.last_backup_s.clone());
        registry.register(
            "failovers",
            "Shards that failed over while this control node was the leader",
            work.failovers.clone(),
        );
        registry.register(
            "migrations_ended",
            "Migrations that ended while this control node was the leader, by outcome",
            ended,
        );
        registry.register(
            "splits_ended",
            "Splits that ended while this control node was the leader, by outcome",
            splits,
        );
        work
    }
}

/// Gauges for the faults of live data nodes.
struct Troubles {
    unreachable: Count,
    copies_failing: Count,
}

impl Troubles {
    fn registered(registry: &mut Registry) -> Self {
        let mut gauge = |name: &str, help: &str| {
            let gauge = Count::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        Self {
            unreachable: gauge(
                "data_nodes_unreachable",
                "Data nodes that send heartbeats but that other nodes can't reach; 0 except on the leader",
            ),
            copies_failing: gauge(
                "copies_failing",
                "Copies whose store can't be read or written; 0 except on the leader",
            ),
        }
    }
}

/// Returns each value of the label `status`, with its number of shards.
pub(crate) fn by_status(shards: ShardCounts) -> [(&'static str, u64); 5] {
    [
        ("active", shards.active),
        ("degraded", shards.degraded),
        ("migrating", shards.migrating),
        ("unavailable", shards.unavailable),
        ("unassigned", shards.unassigned),
    ]
}

/// Returns buckets that double from 0.5 ms to 16 s, from a stale read to a slow forwarded write. Long polls fall into the last.
fn latency_buckets() -> Histogram {
    Histogram::new(std::iter::successors(Some(0.000_5), |bound| Some(bound * 2.0)).take(16))
}

fn request_seconds(registry: &mut Registry) -> Family<Route, Histogram, fn() -> Histogram> {
    let seconds: Family<Route, Histogram, fn() -> Histogram> = Family::new_with_constructor(latency_buckets);
    registry.register_with_unit(
        "http_request_duration",
        "Time until the response headers, by method and route; includes long polls and forwarding",
        Unit::Seconds,
        seconds.clone(),
    );
    seconds
}

fn certificate_expiries(registry: &mut Registry) -> CertificateExpiries {
    let ends = CertificateExpiries::default();
    let help = "Certificate expiry time, by kind: node, ca, own (--tls-cert), and on the leader data_nodes (the earliest)";
    registry.register_with_unit("certificate_end_timestamp", help, Unit::Seconds, ends.clone());
    ends
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("ruvector_cluster");
        let requests = Family::default();
        registry.register(
            "http_requests",
            "HTTP requests completed, by method, route and status",
            requests.clone(),
        );
        let request_seconds = request_seconds(&mut registry);
        let mut counter = |name: &str, help: &str| {
            let counter: Counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        let log_syncs = counter("raft_log_syncs", "Syncs of the Raft log to disk");
        let log_entries =
            counter("raft_log_entries", "Raft log entries made durable; one sync can cover several");
        let dropped_lines =
            counter("log_lines_dropped", "Log lines dropped because stderr was not read fast enough");
        let mut gauge = |name: &str, help: &str| {
            let gauge = Count::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let term = gauge("raft_term", "Current Raft term");
        let leads = gauge("raft_is_leader", "1 if this control node is the leader");
        let committed = gauge("raft_committed_index", "Highest log index known to be committed");
        let applied = gauge("raft_applied_index", "Highest log index applied on this node");
        let revision = gauge("state_revision", "Revision of the state that this node serves");
        let members = gauge("control_nodes", "Control nodes, learners included");
        let migrations = gauge("migrations_active", "Migrations that have not ended");
        let heard_by_others =
            gauge("data_nodes_heard_by_others", "Data nodes declared down that gossip still sees as alive");
        let gossip_members = Family::default();
        registry.register(
            "gossip_members",
            "Live nodes according to gossip, including this one, by kind; 0 if gossip is not running",
            gossip_members.clone(),
        );
        let troubles = Troubles::registered(&mut registry);
        let nodes = Family::default();
        registry.register("data_nodes", "Data nodes by committed status", nodes.clone());
        let shards = Family::default();
        registry.register("shards", "Shards by status", shards.clone());
        Self {
            work: Work::registered(&mut registry),
            certificate_expiries: certificate_expiries(&mut registry),
            registry,
            requests,
            request_seconds,
            term,
            leads,
            committed,
            applied,
            log_syncs,
            log_entries,
            dropped_lines,
            revision,
            members,
            nodes,
            heard_by_others,
            troubles,
            gossip_members,
            shards,
            migrations,
        }
    }
}

impl Metrics {
    /// Counts a completed request. `route` is the route's pattern, not the actual path.
    pub(crate) fn observe_request(
        &self,
        route: Cow<'static, str>,
        method: &Method,
        status: StatusCode,
        elapsed: Duration,
    ) {
        // Collapse unknown methods, or any client could create new label values.
        let known = ["GET", "PUT", "POST", "PATCH", "DELETE", "HEAD"];
        let method = known.into_iter().find(|known| *known == method.as_str()).unwrap_or("other");
        let seconds = elapsed.as_secs_f64();
        self.request_seconds.get_or_create(&Route { method, route: route.clone() }).observe(seconds);
        let request = Request { method, route, status: u64::from(status.as_u16()) };
        self.requests.get_or_create(&request).inc();
    }

    /// Records where this process got its state.
    pub(crate) fn observe_start(&self, loaded: Loaded) {
        for source in StateSource::ALL {
            let is_used = source == loaded.source;
            self.work.state_source.get_or_create(&[("source", source.name())]).set(is_used.into());
        }
        self.work.loaded_index.set(loaded.index);
    }

    /// Counts an event of the replicated state.
    pub(crate) fn observe_event(&self, kind: &str) {
        let counter = match kind {
            "failover" => &self.work.failovers,
            "migration_done" => &self.work.migrations_done,
            "migration_aborted" => &self.work.migrations_aborted,
            "split" => &self.work.splits_done,
            "split_cancelled" => &self.work.splits_cancelled,
            _ => return,
        };
        counter.inc();
    }

    /// Records that a backup was sent completely. `at_ms` is its creation time, in milliseconds since the Unix epoch.
    pub(crate) fn observe_backup(&self, at_ms: u64) {
        self.work.last_backup_s.set(at_ms / 1_000);
    }

    pub(crate) fn last_backup_ms(&self) -> Option<u64> {
        Some(self.work.last_backup_s.get() * 1_000).filter(|at_ms| *at_ms > 0)
    }

    /// Sets the expiry of each kind of certificate, in seconds since the Unix epoch.
    pub(crate) fn observe_certificates(&self, ends: Vec<(String, i64)>) {
        self.certificate_expiries.clear();
        for (kind, at_s) in ends {
            self.certificate_expiries.get_or_create(&[("kind", kind)]).set(at_s);
        }
    }

    /// Sets the numbers of unreachable data nodes and failing copies, as reported to the leader.
    pub(crate) fn observe_troubles(&self, unreachable: u64, copies_failing: u64) {
        self.troubles.unreachable.set(unreachable);
        self.troubles.copies_failing.set(copies_failing);
    }

    /// Sets the gauges to `levels`, and encodes all metrics as OpenMetrics text.
    ///
    /// # Errors
    /// If a metric can't be encoded, which is a bug.
    pub(crate) fn encode(&self, levels: &Levels) -> Result<String, fmt::Error> {
        self.term.set(levels.term);
        self.leads.set(u64::from(levels.leads));
        self.committed.set(levels.committed);
        self.applied.set(levels.applied);
        self.log_syncs.inner().store(levels.log_syncs, Ordering::Relaxed);
        self.log_entries.inner().store(levels.log_entries, Ordering::Relaxed);
        self.dropped_lines.inner().store(log::dropped_lines(), Ordering::Relaxed);
        self.revision.set(levels.revision);
        self.members.set(levels.members);
        self.migrations.set(levels.active_migrations);
        for (status, count) in [("alive", levels.nodes_alive), ("down", levels.nodes_down)] {
            self.nodes.get_or_create(&Status { status }).set(count);
        }
        self.heard_by_others.set(levels.heard_by_others);
        for (kind, count) in [("control", levels.gossip_control), ("data", levels.gossip_data)] {
            self.gossip_members.get_or_create(&Kind { kind }).set(count);
        }
        for (status, count) in by_status(levels.shards) {
            self.shards.get_or_create(&Status { status }).set(count);
        }
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_named_with_their_units_and_help() {
        let metrics = Metrics::default();
        metrics.observe_request("/v1/map".into(), &Method::GET, StatusCode::OK, Duration::from_millis(3));
        metrics.observe_troubles(1, 8);
        let text = metrics.encode(&Levels { term: 7, leads: true, ..Levels::default() }).unwrap();
        for line in [
            "# UNIT ruvector_cluster_http_request_duration_seconds seconds",
            "ruvector_cluster_http_requests_total{method=\"GET\",route=\"/v1/map\",status=\"200\"} 1",
            "ruvector_cluster_raft_term 7",
            "ruvector_cluster_raft_log_syncs_total 0",
            "ruvector_cluster_log_lines_dropped_total 0",
            "ruvector_cluster_raft_is_leader 1",
            "ruvector_cluster_shards{status=\"active\"} 0",
            "ruvector_cluster_gossip_members{kind=\"data\"} 0",
            "ruvector_cluster_data_nodes_heard_by_others 0",
            "ruvector_cluster_data_nodes_unreachable 1",
            "ruvector_cluster_copies_failing 8",
            "# EOF",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }
}
