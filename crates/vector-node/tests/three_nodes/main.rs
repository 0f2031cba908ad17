//! Three complete data nodes, each in its own runtime, under a coordinator that the test controls.
#![allow(clippy::unwrap_used, reason = "a test's helpers panic as its tests do")]

mod availability;
mod bodies;
mod coordinator;
mod deletes;
mod estimates;
mod files;
mod indexes;
mod input;
mod limits;
mod lost;
mod metrics;
mod model;
mod raw;
mod search;
mod updates;
mod write_ids;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use bodies::{IdPoint, SearchRequest, SearchResponse, WriteRequest};
use clap::Parser;
use coordinator::Coordinator;
use ruvector_cluster_data_node::testing::CoordinatorOptions;
use ruvector_cluster_local::flags;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_protocol::hashing::shard_of_key;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Phase, Role, Shard};
use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::client::NodeClient;
use ruvector_cluster_witness::requests::RequestLog;
use ruvector_cluster_witness::workload::{Pace, Workload};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use vector_node::CommandLine;
use vector_node::node::NodeError;
use vector_node::unstable::{Stats, serve};

const DIMENSIONS: usize = 8;
const SHARDS: usize = 4;
const NODES: [&str; 3] = ["d1", "d2", "d3"];
/// The production lease. The mock's default is so short that a busy disk can let it expire during a write.
const LEASE_MS: u64 = 4_000;
/// The flags that give every shard an index, however small it is.
const HNSW: &str = "--index hnsw --index-threshold 1";

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// A node. Dropping it simulates a crash.
struct Process {
    runtime: Option<Runtime>,
    shutdown: CancellationToken,
    ended: std::sync::mpsc::Receiver<Result<(), NodeError>>,
    addr: String,
}

impl Process {
    fn start(name: &str, coordinator: &str, dir: &Path, port: u16, more_flags: &str) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let flags = flags::vector_node(name, &addr, &dir.join(name), coordinator, DIMENSIONS);
        let flags = flags.iter().map(String::as_str).chain(more_flags.split_whitespace());
        let line = CommandLine::try_parse_from(["vector-node"].into_iter().chain(flags)).unwrap();
        let shutdown = CancellationToken::new();
        let (report_end, ended) = std::sync::mpsc::channel();
        let stop = shutdown.clone();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let ended = serve(listener, line, stop).await;
            report_end.send(ended).unwrap_or_default();
        });
        Self { runtime: Some(runtime), shutdown, ended, addr }
    }

    fn stop(&mut self) {
        self.shutdown.cancel();
        self.ended.recv_timeout(Duration::from_secs(15)).expect("the node ends").expect("and ends well");
        self.kill();
    }

    /// Kills the node, and waits until its address and directory are free.
    fn kill(&mut self) {
        // Use a separate thread, since this one drives another runtime. The shutdown waits for connections, which hold the
        // directory.
        if let Some(runtime) = self.runtime.take() {
            std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(5))).join().unwrap();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

struct Cluster {
    coordinator: Coordinator,
    nodes: BTreeMap<&'static str, Process>,
    /// Reserved, so that a node can restart on its port.
    ports: BTreeMap<&'static str, PortPair>,
    /// The additional flags of each node's next start.
    flags: BTreeMap<&'static str, String>,
    http: reqwest::Client,
    dir: TempDir,
}

impl Cluster {
    async fn start() -> Self {
        Self::start_with(CoordinatorOptions { lease_ms: LEASE_MS, ..Default::default() }).await
    }

    async fn start_with(options: CoordinatorOptions) -> Self {
        let options = CoordinatorOptions { num_shards: SHARDS as u32, ..options };
        Self::start_under(Coordinator::start(options).await, Default::default()).await
    }

    /// Starts a cluster in which d1 scans, and the other nodes have indexes.
    async fn start_indexed(metric: &str) -> Self {
        Self::start_with_flags(["", HNSW, HNSW].map(|index| format!("--metric {metric} {index}"))).await
    }

    async fn start_with_flags(flags: [String; 3]) -> Self {
        let options =
            CoordinatorOptions { num_shards: SHARDS as u32, lease_ms: LEASE_MS, ..Default::default() };
        Self::start_under(Coordinator::start(options).await, flags).await
    }

    async fn start_under(coordinator: Coordinator, flags: [String; 3]) -> Self {
        // RUST_LOG controls the nodes' logs. Another test in this process may have installed the subscriber already.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).try_init().unwrap_or_default();
        let dir = tempfile::tempdir().unwrap();
        let ports = BTreeMap::from(NODES.map(|name| (name, PortPair::reserve())));
        let flags = NODES.into_iter().zip(flags).collect();
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let mut cluster = Self { coordinator, nodes: BTreeMap::new(), ports, flags, http, dir };
        NODES.into_iter().for_each(|node| cluster.restart(node));
        // The mock does not rebuild the copy of a node that is still starting when its shard is initialized.
        let all = |c: &Self| NODES.iter().all(|node| c.coordinator.installed(&id(node)).0 > 0);
        cluster.until("three nodes that watch their assignments", all).await;
        cluster.coordinator.found();
        cluster.coordinator.until_opened().await;
        cluster
    }

    async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..3_000 {
            if condition(self) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let shards: Vec<Shard> = (0..SHARDS).map(|shard| self.shard(shard)).collect();
        panic!("timed out waiting for {what}; shards: {shards:?}; reports: {:?}", self.coordinator.reports());
    }

    fn url(&self, node: &str, path: &str) -> String {
        format!("http://{}{path}", self.nodes[node].addr)
    }

    async fn write(&self, node: &str, points: Vec<IdPoint>) {
        let request = WriteRequest { points };
        let response = self.http.post(self.url(node, "/v1/vectors")).json(&request).send().await.unwrap();
        assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
    }

    async fn post(&self, node: &str, path: &str, body: &serde_json::Value) -> (u16, serde_json::Value) {
        let response = self.http.post(self.url(node, path)).json(body).send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    /// Like `post`, but requires success.
    async fn query(&self, node: &str, path: &str, body: &serde_json::Value) -> serde_json::Value {
        let (status, response) = self.post(node, path, body).await;
        assert_eq!(status, 200, "{node}: {path}: {response}");
        response
    }

    async fn search(&self, node: &str, vector: Vec<f32>, k: usize) -> Vec<(String, f32)> {
        let request = SearchRequest { vector, k };
        let response = self.http.post(self.url(node, "/v1/search")).json(&request).send().await.unwrap();
        assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
        let response: SearchResponse = response.json().await.unwrap();
        assert_eq!(response.shards_searched as usize, SHARDS);
        response.results.into_iter().map(|found| (found.id, found.score)).collect()
    }

    async fn read(&self, node: &str, id: &str) -> Option<IdPoint> {
        let response = self.http.get(self.url(node, &format!("/v1/vectors/{id}"))).send().await.unwrap();
        match response.status().as_u16() {
            200 => {
                assert!(response.headers().contains_key("x-shard-epoch"));
                Some(response.json().await.unwrap())
            }
            404 => None,
            status => panic!("{status}: {}", response.text().await.unwrap()),
        }
    }

    async fn stats(&self, node: &str) -> Stats {
        self.http.get(self.url(node, "/v1/stats")).send().await.unwrap().json().await.unwrap()
    }

    async fn vector_count(&self, node: &str) -> u64 {
        self.stats(node).await.shards.iter().map(|shard| shard.vectors).sum()
    }

    async fn info(&self, node: &str) -> serde_json::Value {
        self.http.get(self.url(node, "/v1/info")).send().await.unwrap().json().await.unwrap()
    }

    /// Waits until each node that has the flags [`HNSW`] has indexed all its vectors.
    async fn until_indexed(&self) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        for node in NODES.into_iter().filter(|node| self.flags[node].ends_with(HNSW)) {
            loop {
                let (info, vectors) = (self.info(node).await, self.vector_count(node).await);
                if info["indexed"] == vectors && info["index_backlog"] == 0 {
                    break;
                }
                assert!(tokio::time::Instant::now() < deadline, "{node} has {vectors} vectors: {info}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Declares a crashed node down once its lease has run out.
    async fn fail_over(&mut self, node: &'static str) {
        self.nodes.get_mut(node).unwrap().kill();
        self.coordinator.expire(&id(node)).await;
    }

    fn shard(&self, shard: usize) -> Shard {
        self.coordinator.shard(ShardId(shard as u32)).unwrap()
    }

    /// Moves a copy, or hands the primary role to an existing one, and waits until that is done.
    async fn migrate(&self, shard: usize, to: &NodeId, from: Option<&NodeId>) {
        let migration = self.coordinator.migrate(ShardId(shard as u32), to, from).unwrap();
        let ended = self.coordinator.until_ended(migration).await;
        assert_eq!(ended.phase, Phase::Done, "{ended:?}");
    }

    fn has_lost_nothing(&self) -> bool {
        self.coordinator.reports().iter().all(|taken| !taken.report.lost)
    }

    fn restart(&mut self, node: &'static str) {
        let port = self.ports[node].port;
        let process = Process::start(node, &self.coordinator.addr, self.dir.path(), port, &self.flags[node]);
        self.nodes.insert(node, process);
    }
}

fn point(n: usize) -> IdPoint {
    let mut seed = n as u64 + 1;
    let vector = (0..DIMENSIONS).map(|_| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 40) as f32 / 65_536.0
    });
    let metadata = BTreeMap::from([("n".to_owned(), serde_json::json!(n))]);
    IdPoint { id: format!("p/{n} ü"), vector: vector.collect(), metadata: Some(metadata) }
}

fn base64_of(vector: &[f32]) -> String {
    let bytes: Vec<u8> = vector.iter().flat_map(|component| component.to_le_bytes()).collect();
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

/// Returns the ids in an array of points or hits.
fn ids_in(points: &serde_json::Value) -> Vec<&str> {
    points.as_array().unwrap().iter().map(|point| point["id"].as_str().unwrap()).collect()
}

fn path_of(n: usize) -> String {
    format!("p%2F{n}%20%C3%BC")
}

fn nearest(points: impl Iterator<Item = usize>, query: &[f32], k: usize) -> Vec<String> {
    let distance = |p: &IdPoint| p.vector.iter().zip(query).map(|(a, b)| (a - b) * (a - b)).sum::<f32>();
    let mut all: Vec<(f32, String)> = points.map(point).map(|p| (distance(&p), p.id)).collect();
    all.sort_by(|a, b| a.0.total_cmp(&b.0));
    all.into_iter().take(k).map(|(_, id)| id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_takes_any_request_and_search_is_exact() {
    let cluster = Cluster::start().await;
    cluster.write("d1", (0..200).map(point).collect()).await;
    for node in ["d1", "d2", "d3"] {
        assert_eq!(cluster.read(node, &path_of(7)).await, Some(point(7)));
        assert_eq!(cluster.read(node, "none").await, None);
        let query = point(1_000).vector;
        let found: Vec<String> =
            cluster.search(node, query.clone(), 10).await.into_iter().map(|f| f.0).collect();
        assert_eq!(found, nearest(0..200, &query, 10), "{node}");
    }
    let deleted =
        cluster.http.delete(cluster.url("d2", &format!("/v1/vectors/{}", path_of(7)))).send().await.unwrap();
    assert!(deleted.status().is_success());
    assert_eq!(cluster.read("d3", &path_of(7)).await, None);
    assert_eq!(cluster.search("d3", point(7).vector, 200).await.len(), 199);
    let mut copies = 0;
    for node in ["d1", "d2", "d3"] {
        copies += cluster.vector_count(node).await;
    }
    assert_eq!(copies, 2 * 199, "each point is on two nodes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_requests_are_refused_with_a_problem() {
    let cluster = Cluster::start().await;
    let write = |body: &'static str| {
        let request = cluster.http.post(cluster.url("d1", "/v1/vectors"));
        request.header("content-type", "application/json").body(body).send()
    };
    for (body, status) in [
        ("{", 400),
        (r#"{"points":[{"id":"a","vector":[1]}]}"#, 422),
        (r#"{"points":[{"id":"","vector":[1,2,3,4,5,6,7,8]}]}"#, 422),
        (r#"{"points":[{"id":"a","vector":[1,2,3,4,5,6,7,1e39]}]}"#, 422),
    ] {
        let response = write(body).await.unwrap();
        assert_eq!(response.status(), status, "{body}");
        assert_eq!(response.headers()["content-type"], "application/problem+json");
    }
    for (path, status) in [("/v1/vectors/%ff", 400), ("/v1/nothing", 404), ("/v1/search", 405)] {
        let response = cluster.http.get(cluster.url("d1", path)).send().await.unwrap();
        assert_eq!(response.status(), status, "{path}");
        assert_eq!(response.headers()["content-type"], "application/problem+json", "{path}");
    }
    let stale = cluster
        .http
        .get(cluster.url("d1", "/v1/vectors/a"))
        .header("x-shard-epoch", "0")
        .send()
        .await
        .unwrap();
    assert_eq!(stale.status(), 409);
    assert_eq!(stale.json::<serde_json::Value>().await.unwrap()["code"], "stale_epoch");
}

/// One client for each node, which writes new points and reads them back. It never retries, and requires the status 200.
struct Clients {
    workload: Workload,
    logs: Vec<RequestLog>,
    /// The number of the next point.
    next: Arc<AtomicUsize>,
}

impl Clients {
    fn start(cluster: &Cluster, first: usize) -> Self {
        let mut clients =
            Self { workload: Workload::default(), logs: Vec::new(), next: Arc::new(first.into()) };
        for process in cluster.nodes.values() {
            let node = Balancer::new(vec![NodeClient::new(&process.addr)], Retry::Never);
            let next = clients.next.clone();
            clients.logs.push(node.log().clone());
            clients.workload.spawn(Pace::Unpaced, async move |mut turns| {
                while turns.next().await.is_some() {
                    let n = next.fetch_add(1, Ordering::SeqCst);
                    if node
                        .request(0, Operation::write_point(serde_json::to_value(point(n))?))
                        .await
                        .is_some()
                    {
                        node.request(0, Operation::read(format!("/v1/vectors/{}", path_of(n)))).await;
                    }
                }
                Ok(())
            });
        }
        clients
    }

    /// Stops the clients, and requires that no request failed. Returns the number of points.
    async fn stop(self) -> usize {
        self.workload.stop().await.unwrap();
        assert_eq!(Vec::from_iter(self.logs.iter().flat_map(RequestLog::errors)), Vec::<String>::new());
        self.next.load(Ordering::SeqCst)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_overs_under_load_fail_no_request() {
    let cluster = Cluster::start().await;
    let clients = Clients::start(&cluster, 0);
    for _ in 0..3 {
        for shard in 0..SHARDS {
            let row = cluster.shard(shard);
            let to = row.in_sync.iter().find(|node| Some(*node) != row.primary.as_ref()).unwrap();
            cluster.migrate(shard, to, None).await;
        }
    }
    let written = clients.next.load(Ordering::SeqCst);
    cluster.until("writes after it", |_| clients.next.load(Ordering::SeqCst) > written + 30).await;
    let count = clients.stop().await;
    assert_eq!(cluster.search("d1", point(0).vector, 10_000).await.len(), count, "nothing was lost");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_moves_under_load_and_the_old_one_is_deleted() {
    let cluster = Cluster::start().await;
    cluster.write("d1", (0..500).map(point).collect()).await;
    let clients = Clients::start(&cluster, 500);
    let row = cluster.shard(0);
    let from = row.replicas[0].clone();
    let to = NODES.map(id).into_iter().find(|node| !row.in_sync.contains(node)).unwrap();
    cluster.migrate(0, &to, Some(&from)).await;
    let deleted =
        |c: &Cluster| c.coordinator.assignments(&from).iter().all(|held| held.role != Role::Retiring);
    cluster.until("the old copy's deletion", deleted).await;
    cluster.migrate(0, &to, None).await;
    let count = clients.stop().await;
    assert_eq!(
        cluster.search("d2", point(0).vector, 10_000).await.len(),
        count,
        "the moved copy has everything"
    );
    let left = cluster.stats(from.as_str()).await;
    assert!(left.shards.iter().all(|shard| shard.id.0 != 0), "{left:?}");
    let led = cluster.stats(to.as_str()).await;
    assert!(led.shards.iter().any(|shard| shard.id.0 == 0 && shard.role == Some(Role::Primary)), "{led:?}");
}

/// Proxies connections to `to`, counts the response bytes, and stalls once they reach `most`.
async fn counting_proxy(to: String, most: watch::Receiver<u64>) -> (String, Arc<AtomicU64>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, count) = (listener.local_addr().unwrap().to_string(), Arc::new(AtomicU64::new(0)));
    let counted = count.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (to, count, mut most) = (to.clone(), counted.clone(), most.clone());
            tokio::spawn(async move {
                let (mut from_client, mut to_client) = client.into_split();
                let Ok(server) = tokio::net::TcpStream::connect(to).await else { return };
                let (mut from_server, mut to_server) = server.into_split();
                let requests =
                    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
                let mut bytes = vec![0; 64 << 10];
                while let Ok(read @ 1..) = from_server.read(&mut bytes).await {
                    let passed = count.fetch_add(read as u64, Ordering::SeqCst);
                    if most.wait_for(|most| passed < *most).await.is_err() {
                        break;
                    }
                    if to_client.write_all(&bytes[..read]).await.is_err() {
                        break;
                    }
                }
                requests.abort();
            });
        }
    });
    (addr, count)
}

/// An interrupted transfer must not send everything again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_resumes_after_target_restart() {
    const POINTS: usize = 1_280;
    const POINT_BYTES: usize = 8 << 10;
    let mut cluster = Cluster::start().await;
    let ids = (0..).map(|n| format!("big{n}")).filter(|id| shard_of_key(id, SHARDS as u32).0 == 0);
    let big = |id: String| {
        let metadata = BTreeMap::from([("text".to_owned(), serde_json::json!("x".repeat(POINT_BYTES)))]);
        IdPoint { id, metadata: Some(metadata), ..point(0) }
    };
    let points: Vec<IdPoint> = ids.take(POINTS).map(big).collect();
    for some in points.chunks(40) {
        cluster.write("d1", some.to_vec()).await;
    }
    let row = cluster.shard(0);
    let to = NODES.into_iter().find(|node| !row.in_sync.contains(&id(node))).unwrap();
    // Transfers read from an in-sync replica if there is one. Any other node would reject requests addressed to it.
    let source = cluster.nodes[row.replicas[0].as_str()].addr.clone();
    let whole = (POINTS * POINT_BYTES * 4 / 3) as u64;
    let (release, most) = watch::channel(whole * 3 / 4);
    let (proxy, sent) = counting_proxy(source, most).await;
    cluster.coordinator.place_sources_at(proxy);
    let migration = cluster.coordinator.migrate(ShardId(0), &id(to), Some(&row.replicas[0])).unwrap();
    let mut copied = 0;
    for _ in 0..15_000 {
        let shards = cluster.stats(to).await.shards;
        copied = shards.iter().find(|shard| shard.id.0 == 0).map_or(0, |shard| shard.vectors as usize);
        if copied >= POINTS * 6 / 10 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert!((POINTS * 6 / 10..POINTS).contains(&copied), "in the middle of it: {copied}");
    cluster.nodes.get_mut(to).unwrap().kill();
    release.send_replace(u64::MAX);
    cluster.restart(to);
    let ended = cluster.coordinator.until_ended(migration).await;
    assert_eq!(ended.phase, Phase::Done, "{ended:?}");
    let sent = sent.load(Ordering::SeqCst);
    // Up to three of ten chunks were in flight. Resending the first six would make the total 1.6 times the shard.
    assert!((whole..whole * 14 / 10).contains(&sent), "{sent} bytes for {whole}");
    println!("{sent} bytes were sent for {whole}, restarted after {copied} of {POINTS} points");
    cluster.migrate(0, &id(to), None).await;
    assert_eq!(cluster.search("d1", point(0).vector, 10_000).await.len(), POINTS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_crash_and_node_rejoins() {
    let mut cluster = Cluster::start().await;
    cluster.write("d2", (0..300).map(point).collect()).await;
    cluster.fail_over("d1").await;
    assert_eq!(cluster.search("d2", point(5).vector, 1_000).await.len(), 300);
    cluster.write("d3", (300..400).map(point).collect()).await;
    assert_eq!(cluster.search("d3", point(5).vector, 1_000).await.len(), 400);
    cluster.restart("d1");
    let all_in_sync = |c: &Cluster| (0..SHARDS).all(|shard| c.shard(shard).in_sync.len() == 2);
    cluster.until("all copies in sync again", all_in_sync).await;
    cluster.fail_over("d3").await;
    let found: Vec<String> =
        cluster.search("d1", point(777).vector, 20).await.into_iter().map(|found| found.0).collect();
    assert_eq!(found, nearest(0..400, &point(777).vector, 20), "what was written meanwhile was caught up");
    assert!(cluster.has_lost_nothing());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_restart_of_all_nodes() {
    let mut cluster = Cluster::start().await;
    cluster.write("d1", (0..150).map(point).collect()).await;
    for node in ["d1", "d2", "d3"] {
        cluster.nodes.get_mut(node).unwrap().stop();
    }
    for node in ["d1", "d2", "d3"] {
        cluster.restart(node);
    }
    let query = point(42).vector;
    let found: Vec<String> = cluster.search("d2", query.clone(), 15).await.into_iter().map(|f| f.0).collect();
    assert_eq!(found, nearest(0..150, &query, 15));
    assert!(cluster.has_lost_nothing());
}
