//! Compares what a node reports with its real use of memory, disk and time. The node is a process of its own, so that its resident
//! memory can be measured.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use ruvector_cluster_data_node::testing::CoordinatorOptions;
use ruvector_cluster_local::flags;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_local::process::Process;
use ruvector_cluster_protocol::wire::{HeartbeatRequest, SearchTime};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::coordinator::Coordinator;
use super::{HNSW, LEASE_MS, base64_of, id};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A node with the only copy of the only shard.
struct Alone {
    process: Process,
    coordinator: Coordinator,
    /// The flags of the process.
    line: Vec<String>,
    dimensions: usize,
    port: PortPair,
    http: reqwest::Client,
    dir: TempDir,
}

fn spawn(line: &[String], dir: &Path) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vector-node"));
    command.args(line);
    Process::start(command, &dir.join("log")).unwrap()
}

impl Alone {
    async fn start(dimensions: usize, more_flags: &str) -> Self {
        let options = CoordinatorOptions {
            num_shards: 1,
            replication_factor: 1,
            lease_ms: LEASE_MS,
            ..Default::default()
        };
        let coordinator = Coordinator::start(options).await;
        let (dir, port) = (tempfile::tempdir().unwrap(), PortPair::reserve());
        let mut line =
            flags::vector_node("d1", &port.addr(), &dir.path().join("d1"), &coordinator.addr, dimensions);
        line.extend(more_flags.split_whitespace().map(str::to_owned));
        let process = spawn(&line, dir.path());
        coordinator.until("a node that watches its assignments", |c| c.installed(&id("d1")).0 > 0).await;
        coordinator.found();
        coordinator.until_opened().await;
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build().unwrap();
        let node = Self { process, coordinator, line, dimensions, port, http, dir };
        node.search(1).await;
        node
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.port.addr())
    }

    /// Repeats a request until it succeeds, since the node may be starting.
    async fn post(&self, path: &str, body: &Value) {
        let succeeds = async || {
            let response = self.http.post(self.url(path)).json(body).send().await;
            response.is_ok_and(|response| response.status().is_success())
        };
        until(path, succeeds).await;
    }

    fn vector(&self, n: usize) -> String {
        base64_of(&[n as f32, (n % 7) as f32, (n % 11) as f32, 1.0].repeat(self.dimensions / 4))
    }

    async fn load(&self, count: usize) {
        // Each request has 1 MiB of vectors.
        for batch in Vec::from_iter(0..count).chunks((1 << 18) / self.dimensions) {
            let points = batch.iter().map(|n| json!({"id": format!("p{n}"), "vector": self.vector(*n)}));
            self.post("/v1/vectors", &json!({"points": Vec::from_iter(points)})).await;
        }
    }

    async fn search(&self, k: usize) {
        self.post("/v1/search", &json!({"vector": self.vector(0), "k": k})).await;
    }

    async fn until_indexed(&self, count: usize) {
        let is_indexed = async || {
            let response = self.http.get(self.url("/v1/info")).send().await.unwrap();
            response.json::<Value>().await.unwrap()["indexed"] == count
        };
        until("the index", is_indexed).await;
    }

    /// Returns the heartbeats since the previous call. The last one was built after this call began.
    async fn heartbeats(&self) -> Vec<HeartbeatRequest> {
        let mut all = self.coordinator.take_heartbeats();
        // The next one may be in flight already.
        let wanted = all.len() + 2;
        let have_arrived = async || {
            all.extend(self.coordinator.take_heartbeats());
            all.len() >= wanted
        };
        until("two heartbeats", have_arrived).await;
        all
    }

    async fn stop(&mut self) {
        self.process.signal(Signal::TERM).unwrap();
        assert!(self.process.wait(TIMEOUT).await.unwrap().unwrap().success());
    }

    /// Returns the resident memory, without the pages of the executable and of other files.
    fn resident_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
    }
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, waiting).await.is_ok(), "timed out waiting for {what}");
}

/// Returns the allocated blocks of all files below `path`, except for journals, whose size doesn't depend on that of the copy.
fn allocated_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| allocated_bytes(&entry.unwrap().path())).sum(),
        Err(_) if path.ends_with("journal") => 0,
        Err(_) => path.metadata().unwrap().blocks() * 512,
    }
}

/// The disk's estimate must be within 5% of the files. The memory's must be within 10% of what the copy adds to a restarted process,
/// which also gets 3 MiB for fixed costs. Before the restart, the allocator still holds the buffers of the writes.
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux has /proc"))]
async fn check_estimates(dimensions: usize, count: usize, more_flags: &str) {
    let mut node = Alone::start(dimensions, more_flags).await;
    let empty_bytes = node.resident_bytes();
    assert_eq!(node.heartbeats().await.pop().unwrap().disk_ratios, [], "an empty copy has no ratio");
    node.load(count).await;
    if more_flags == HNSW {
        node.until_indexed(count).await;
    }
    // The index is saved only after some quiet seconds, or when the node stops. The estimate must include it before that.
    node.heartbeats().await;
    let size_bytes = node.coordinator.held(&id("d1"))[0].size_bytes;
    let is_flushed = async || node.heartbeats().await.pop().unwrap().disk_ratios[0].ratio.0 > 1_000;
    until("the rows in the database", is_flushed).await;
    let report = node.heartbeats().await.pop().unwrap();
    let disk_bytes = size_bytes * report.disk_ratios[0].ratio.0 / 1_000;
    let memory_bytes = size_bytes * report.memory.unwrap().collections[0].ratio.0 / 1_000;

    node.stop().await;
    let file_bytes = allocated_bytes(&node.dir.path().join("d1"));
    assert!(disk_bytes.abs_diff(file_bytes) <= file_bytes / 20, "estimated {disk_bytes}, files {file_bytes}");

    node.process = spawn(&node.line, node.dir.path());
    node.search(1).await;
    let expected = memory_bytes * 9 / 10..=memory_bytes * 11 / 10 + (3 << 20);
    let has_settled = async || {
        node.heartbeats().await;
        let added_bytes = node.resident_bytes().saturating_sub(empty_bytes);
        println!("estimated {memory_bytes}, resident {added_bytes}");
        expected.contains(&added_bytes)
    };
    until("resident memory near the estimate", has_settled).await;
}

/// Few long vectors give a copy of 10 MiB whose index is quick to build.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn estimates_match_memory_and_files_of_an_indexed_copy() {
    check_estimates(16_384, 160, HNSW).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn estimates_match_memory_and_files_of_a_quantized_copy() {
    check_estimates(4_096, 2_000, "--quantization i8").await;
}

fn search_times(heartbeats: Vec<HeartbeatRequest>) -> Vec<SearchTime> {
    heartbeats.into_iter().flat_map(|heartbeat| heartbeat.search_times.unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn costly_search_reports_more_time_than_cheap_reads() {
    let node = Alone::start(256, "").await;
    node.load(4_000).await;
    node.heartbeats().await;
    assert_eq!(search_times(node.heartbeats().await), [], "an idle copy is not listed");

    for _ in 0..20 {
        assert_eq!(node.http.get(node.url("/v1/vectors/p1")).send().await.unwrap().status(), 200);
    }
    let reads = search_times(node.heartbeats().await);
    node.search(1_000).await;
    let searches = search_times(node.heartbeats().await);

    // Both rates of an entry cover the same interval, so their ratio is the time of one search.
    let each_us = |time: &SearchTime| time.us_per_s * 1_000 / time.searches_per_s.0;
    let (read_us, search_us) = (reads.iter().map(each_us).max(), searches.iter().map(each_us).max());
    // The leader counts a read as less than 100 microseconds.
    assert!(search_us > read_us.max(Some(100)), "{reads:?}, {searches:?}");
}
