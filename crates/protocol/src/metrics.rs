//! Builds the response to a scrape of `/metrics`, including the build, process and disk metrics that all nodes expose.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header};
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};
use ruvector_cluster_security::ClassUsage;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Builds the response for this OpenMetrics text. A request that accepts only `text/plain` gets the older Prometheus format.
pub fn response(request: &HeaderMap, text: String) -> Response<Bytes> {
    let accepted = request.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_older =
        accepted.contains("text/plain") && !accepted.contains("openmetrics") && !accepted.contains("*/*");
    let (content_type, text) =
        if is_older { (PROMETHEUS_TEXT, in_older_format(&text)) } else { (OPEN_METRICS, text) };
    let mut response = Response::new(Bytes::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Converts OpenMetrics to the Prometheus text format, where a counter's `HELP` and `TYPE` lines use the `_total` name. The other
/// OpenMetrics lines parse as comments.
fn in_older_format(text: &str) -> String {
    let counters = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
    let heads = counters.flat_map(|name| ["HELP", "TYPE"].map(|word| format!("# {word} {name}")));
    heads.fold(text.to_owned(), |text, head| text.replacen(&format!("{head} "), &format!("{head}_total "), 1))
}

/// Creates a histogram in seconds, with buckets from 0.125 ms (an SSD's fsync) to 16 s (a write that waits for a failover).
pub fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.000_125, 2.0, 18))
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Used plus free bytes. Reserved blocks are excluded, so that the used fraction matches `df`.
    pub total_bytes: u64,
    /// Bytes available to an unprivileged user.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Measures the file system of `path`. Returns `None` if it reports no size.
    pub fn of(path: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(path).ok().filter(|stat| stat.f_blocks > 0)?;
        let blocks = stat.f_blocks.saturating_sub(stat.f_bfree).checked_add(stat.f_bavail)?;
        Some(Self {
            total_bytes: blocks.checked_mul(stat.f_frsize)?,
            free_bytes: stat.f_bavail.checked_mul(stat.f_frsize)?,
        })
    }
}

/// A snapshot of metrics for one scrape. Names get the prefix `ruvector_cluster_`.
#[derive(Debug)]
pub struct Scrape(Registry);

impl Scrape {
    /// Creates a scrape with the common metrics. `kind` is `control` or `data`.
    pub fn new(kind: &str, disk: Option<DiskSpace>) -> Self {
        let mut scrape = Self(Registry::default());
        add_process(&mut scrape.0);
        let build = [([env!("CARGO_PKG_VERSION"), kind], 1.0)];
        scrape.gauges("build_info", "1, with the version of this process", ["version", "kind"], build);
        if let Some(disk) = disk {
            scrape.gauge("disk_size_bytes", "Size of the data directory's file system", disk.total_bytes);
            scrape.gauge(
                "disk_free_bytes",
                "Free space of the data directory's file system",
                disk.free_bytes,
            );
        }
        scrape
    }

    /// Adds a counter or histogram that outlives the scrape.
    pub fn add(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register(format!("ruvector_cluster_{name}"), help, metric);
    }

    /// Adds a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, ConstGauge::new(value as f64));
    }

    /// Adds a gauge with a value for each set of labels.
    pub fn gauges<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
        values: impl IntoIterator<Item = ([&'a str; N], f64)>,
    ) {
        let family = Family::<Vec<(&'static str, String)>, Gauge<f64, AtomicU64>>::default();
        for (texts, value) in values {
            family.get_or_create(&labels.into_iter().zip(texts.map(str::to_owned)).collect()).set(value);
        }
        self.add(name, help, family);
    }

    /// Adds what each class of work holds on this node.
    pub fn add_classes(&mut self, all: &[ClassUsage]) {
        let mut each = |name: &str, help: &str, value: fn(&ClassUsage) -> u64| {
            self.gauges(
                name,
                help,
                ["class"],
                all.iter().map(|one| ([one.class.as_str()], value(one) as f64)),
            );
        };
        each("class_connections", "Connections of each class of work", |one| one.connections);
        each("class_memory_bytes", "Memory for the requests and unread responses of each class", |one| {
            one.memory_bytes
        });
        each("class_full", "1 while a class has used up its share, and for 30 s afterwards", |one| {
            one.full.is_some().into()
        });
        let refused = Family::<Vec<(&'static str, &'static str)>, Counter>::default();
        for one in all {
            refused.get_or_create(&vec![("class", one.class.as_str())]).inc_by(one.refused);
        }
        self.add("class_refused_requests", "Requests that got 429 because their class was full", refused);
        // The metrics may be open to anyone, so they name no token.
        let mut held = BTreeMap::<[&str; 2], f64>::new();
        for full in all.iter().filter_map(|one| one.full.as_ref()) {
            for caller in &full.callers {
                *held.entry([&full.class, &caller.address]).or_default() += caller.held as f64;
            }
        }
        let help = "Open requests and idle connections of the largest callers of a full class";
        self.gauges("class_held", help, ["class", "address"], held);
    }

    /// Encodes the metrics as OpenMetrics text, without the final `# EOF` line.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string does not fail.
        encode_registry(&mut text, &self.0).ok();
        text
    }
}

/// Adds the standard Prometheus process metrics, if the system has `/proc` (proc_pid_stat(5)).
fn add_process(registry: &mut Registry) -> Option<()> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name is the second field, and may have any characters.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    let ticks = clock_ticks_per_second() as f64;
    let cpu = ConstCounter::new((field(14)? + field(15)?) / ticks);
    registry.register("process_cpu_seconds", "User and system CPU time", cpu);
    let mut gauge =
        |name: &str, help: &str, value: f64| registry.register(name, help, ConstGauge::new(value));
    gauge("process_resident_memory_bytes", "Resident memory", field(24)? * page_size() as f64);
    gauge(
        "process_open_fds",
        "Open file descriptors",
        std::fs::read_dir("/proc/self/fd").ok()?.count() as f64,
    );
    gauge("process_max_fds", "Limit of open file descriptors", getrlimit(Resource::Nofile).current? as f64);
    let system = std::fs::read_to_string("/proc/stat").ok()?;
    let booted: f64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    gauge("process_start_time_seconds", "Start of the process, since 1970", booted + field(22)? / ticks);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped() {
        let mut scrape = Scrape::new("data", None);
        scrape.gauges("x", "X", ["rack"], [(["a\"} 1\n\\"], 2.0)]);
        assert!(scrape.text().contains(r#"ruvector_cluster_x{rack="a\"} 1\n\\"} 2"#), "{}", scrape.text());
    }
}
