//! Tests a data node's limits: what it rejects, what the client sees, and that other requests are unaffected.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;

use ruvector_cluster_local::process;
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

const MIB: usize = 1 << 20;
const MAX_VALUE_BYTES: usize = ruvector_cluster_data_node::node::MAX_VALUE_BYTES;

/// A minimal client that sends its whole request before it reads the response.
fn send_then_read(addr: &str, path: &str, body: &[u8]) -> String {
    let mut stream = begin(addr, path, body.len());
    stream.write_all(body).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn begin(addr: &str, path: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

/// Returns `count` ids of one shard.
fn ids_of(shard: u32, count: usize) -> Vec<String> {
    let all = (0..).map(|n| format!("large{n}"));
    all.filter(|id| shard_of_key(id, SHARDS as u32).0 == shard).take(count).collect()
}

fn large(id: &str, bytes: usize) -> IdPoint {
    let metadata = BTreeMap::from([("file".to_owned(), json!("x".repeat(bytes)))]);
    IdPoint { id: id.to_owned(), metadata: Some(metadata), ..point(0) }
}

impl Cluster {
    /// Starts a cluster with the production lease and heartbeat interval. CPU-heavy requests must not let that lease expire.
    pub(crate) async fn start_for_load() -> Self {
        Self::start_with(CoordinatorOptions {
            lease_ms: LEASE_MS,
            heartbeat_interval_ms: 1_000,
            ..Default::default()
        })
        .await
    }

    fn epochs(&self) -> Vec<u64> {
        (0..SHARDS).map(|shard| self.shard(shard).epoch.0).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_body_gets_413_after_it_is_fully_sent() {
    let cluster = Cluster::start().await;
    let addr = cluster.nodes["d1"].addr.clone();
    for path in ["/v1/vectors", "/v1/search", "/peer/v1/shards/0/writes", "/peer/v1/shards/0/messages"] {
        let response = {
            let addr = addr.clone();
            tokio::task::spawn_blocking(move || send_then_read(&addr, path, &vec![b' '; 65 * MIB]))
                .await
                .unwrap()
        };
        assert!(response.starts_with("HTTP/1.1 413 "), "{path}: {response}");
        assert!(response.contains(&(64 * MIB).to_string()), "{path}: {response}");
    }
    cluster.write("d1", vec![point(1)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_bodies_over_memory_budget_get_429_and_small_ones_pass() {
    let cluster = Cluster::start().await;
    let addr = cluster.nodes["d1"].addr.clone();
    let held: Vec<TcpStream> = (0..2).map(|_| begin(&addr, "/v1/vectors", 64 * MIB)).collect();
    let write = || {
        let (addr, body) = (addr.clone(), json!({ "points": [large("a", 4 * MIB)] }).to_string());
        tokio::task::spawn_blocking(move || send_then_read(&addr, "/v1/vectors", body.as_bytes()))
    };
    // The two announced lengths count against the budget only once their headers have been read.
    let refused = loop {
        let response = write().await.unwrap();
        if !response.starts_with("HTTP/1.1 200 ") {
            break response.to_ascii_lowercase();
        }
    };
    assert!(refused.starts_with("http/1.1 429 ") && refused.contains("retry-after: 1"), "{refused}");
    assert!(refused.contains("overloaded"), "{refused}");
    cluster.write("d1", (0..50).map(point).collect()).await;
    assert_eq!(cluster.search("d1", point(3).vector, 1).await[0].0, point(3).id);
    drop(held);
    while !write().await.unwrap().starts_with("HTTP/1.1 200 ") {}
}

/// One large value must not take its shard out of service.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_point_is_rejected_and_shard_keeps_serving() {
    let cluster = Cluster::start().await;
    let ids = ids_of(0, 2);
    cluster.write("d1", vec![large(&ids[0], 1)]).await;
    for node in NODES {
        for bytes in [MAX_VALUE_BYTES, 50 * MIB] {
            let points = json!({ "points": [large(&ids[1], bytes)] });
            let (status, problem) = cluster.post(node, "/v1/vectors", &points).await;
            assert_eq!((status, &problem["code"]), (413, &json!("too_large")));
            let detail = problem["detail"].as_str().unwrap();
            assert!(detail.contains(&MAX_VALUE_BYTES.to_string()) && detail.contains(&ids[1]), "{detail}");
        }
        cluster.write(node, vec![large(&ids[0], 2)]).await;
        assert!(cluster.read(node, &ids[0]).await.is_some());
    }
    assert!(cluster.has_lost_nothing());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_of_large_points_of_one_shard_passes_through_any_node() {
    let cluster = Cluster::start_for_load().await;
    let ids = ids_of(0, 24);
    for (node, ids) in NODES.into_iter().zip(ids.chunks(8)) {
        cluster.write(node, ids.iter().map(|id| large(id, MIB)).collect()).await;
        for id in ids {
            assert_eq!(cluster.read("d1", id).await.unwrap(), large(id, MIB));
        }
    }
    assert_eq!(cluster.shard(0).in_sync.len(), 2, "no copy was given up");
}

/// A node reads at most 4 MiB from each of the four shards at a time, so each of these requests needs several rounds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_points_are_read_in_rounds_and_shorten_a_page() {
    let cluster = Cluster::start_for_load().await;
    // The ids of the small points lie between those of the large ones.
    let mut points: Vec<IdPoint> = ids_of(0, 17).iter().map(|id| large(id, MIB)).collect();
    points.extend(ids_of(1, 17).iter().map(|id| large(id, 1)));
    points.sort_by(|a, b| a.id.cmp(&b.id));
    for some in points.chunks(8) {
        cluster.write("d1", some.to_vec()).await;
    }
    let is_large = |at: &usize| shard_of_key(&points[*at].id, SHARDS as u32).0 == 0;
    let after_large: Vec<usize> = (0..points.len()).filter(is_large).map(|at| at + 1).collect();
    let assert_points = |found: &Value, expected: &[IdPoint]| {
        assert_eq!(ids_in(found), expected.iter().map(|point| point.id.as_str()).collect::<Vec<_>>());
        assert!(Vec::<IdPoint>::deserialize(found).unwrap() == expected, "the contents differ");
    };

    // The sixteenth large point would take the response over 16 MiB.
    let (first_page, last_page) = points.split_at(after_large[15] - 1);
    let page = cluster.query("d1", "/v1/scroll", &json!({})).await;
    assert_points(&page["points"], first_page);
    let page = cluster.query("d2", "/v1/scroll", &json!({"cursor": page["next_cursor"]})).await;
    assert_points(&page["points"], last_page);
    assert_eq!(page["next_cursor"], Value::Null);

    let some = &points[..after_large[8]];
    let ids: Vec<&String> = some.iter().map(|point| &point.id).collect();
    assert_points(&cluster.query("d3", "/v1/get", &json!({ "ids": ids })).await["points"], some);
    // All vectors are equal, so the hits are in the order of their ids.
    let search = |k: usize| json!({"vector": point(0).vector, "k": k, "with": ["metadata", "vector"]});
    assert_points(&cluster.query("d1", "/v1/search", &search(some.len())).await["results"], some);

    // A point counts toward the limit of the response once for each search that finds it.
    let batch = json!({"searches": vec![search(after_large[0]); 65]});
    let (status, problem) = cluster.post("d1", "/v1/search/batch", &batch).await;
    assert_eq!((status, &problem["code"]), (413, &json!("too_large")));
}

/// Covers searches that meet an extreme vector on another node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extreme_vectors_do_not_break_search_on_any_node() {
    let cluster = Cluster::start().await;
    let at = |id: &str, x: f32| IdPoint { id: id.to_owned(), vector: vec![x; DIMENSIONS], metadata: None };
    let far = (0..8).map(|n| at(&format!("far{n}"), if n % 2 == 0 { f32::MAX } else { -1e25 }));
    cluster.write("d1", (0..20).map(|n| at(&format!("near{n}"), n as f32)).chain(far).collect()).await;
    for node in NODES {
        let found = cluster.search(node, vec![0.0; DIMENSIONS], 28).await;
        assert_eq!(found.len(), 28);
        assert!(found.iter().all(|(_, score)| score.is_finite()), "{found:?}");
        assert!(found[..20].iter().all(|(id, _)| id.starts_with("near")), "{found:?}");
        let found = cluster.search(node, vec![f32::MIN; DIMENSIONS], 28).await;
        assert_eq!(found.len(), 28, "a query may be as far away");
        assert!(cluster.read(node, "far0").await.is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_searches_are_shed_without_affecting_other_requests() {
    const SEARCHERS: usize = 300;
    let cluster = Cluster::start_for_load().await;
    cluster.write("d1", (0..4_000).map(point).collect()).await;
    let epochs = cluster.epochs();
    let searching = Arc::new(AtomicBool::new(true));
    let served = Arc::new(AtomicU64::new(0));
    let searchers = (0..SEARCHERS).map(|n| {
        let (http, url) = (cluster.http.clone(), cluster.url(NODES[n % 3], "/v1/search"));
        let (searching, served) = (searching.clone(), served.clone());
        tokio::spawn(async move {
            let request = SearchRequest { vector: point(n).vector, k: 10 };
            while searching.load(Ordering::SeqCst) {
                let response = http.post(&url).json(&request).send().await.unwrap();
                match response.status().as_u16() {
                    200 => _ = served.fetch_add(1, Ordering::SeqCst),
                    429 => assert_eq!(response.headers()["retry-after"], "1"),
                    status => panic!("{status}: {}", response.text().await.unwrap()),
                }
            }
        })
    });
    let searchers: Vec<_> = searchers.collect();
    let mut written = 0;
    while written < 50 || served.load(Ordering::SeqCst) < 50 {
        cluster.write(NODES[written % 3], vec![point(written)]).await;
        assert!(cluster.read(NODES[written % 3], &path_of(written)).await.is_some());
        written += 1;
    }
    searching.store(false, Ordering::SeqCst);
    for searcher in searchers {
        searcher.await.unwrap();
    }
    assert_eq!(cluster.epochs(), epochs);
    assert!(cluster.has_lost_nothing());
}

/// The binary, run with a limit on open files. Killed when dropped.
struct Limited {
    process: process::Process,
    addr: String,
    _ports: crate::PortPair,
}

impl Limited {
    /// `limits` are arguments for `ulimit`.
    fn start(limits: &str, coordinator: &Coordinator, dir: &Path) -> Self {
        let ports = crate::PortPair::reserve();
        let addr = ports.addr();
        let mut command = std::process::Command::new("sh");
        let script = format!("ulimit {limits} && exec \"$0\" \"$@\"");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_vector-node")]);
        command.args(flags::vector_node("d1", &addr, &dir.join("data"), &coordinator.addr, DIMENSIONS));
        let process = process::Process::start(command, &dir.join("log")).unwrap();
        Self { process, addr, _ports: ports }
    }

    fn log(&self) -> String {
        self.process.log()
    }
}

/// The fields of an update were parsed before their size was checked, which took 13 times the body.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_update_is_refused_before_its_fields_are_parsed() {
    let (coordinator, dir) =
        (Coordinator::start(CoordinatorOptions::default()).await, tempfile::tempdir().unwrap());
    let node = Limited::start("-S -n 256", &coordinator, dir.path());
    coordinator.until("a registration", |coordinator| coordinator.node(&id("d1")).is_some()).await;
    let peak_bytes = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.process.id())).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
        kib.unwrap().parse::<usize>().unwrap() << 10
    };
    let fields: Vec<String> = (0..1_000_000).map(|n| format!(r#""{n:x}":0"#)).collect();
    let (body, before) = (format!(r#"{{"ids":["a"],"set":{{{}}}}}"#, fields.join(",")), peak_bytes());
    let response = tokio::task::block_in_place(|| send_then_read(&node.addr, "/v1/update", body.as_bytes()));
    assert!(response.starts_with("HTTP/1.1 422") && response.contains("limit of 131072"), "{response}");
    assert!(peak_bytes() - before < 7 * body.len(), "{} bytes for {}", peak_bytes() - before, body.len());
}

/// Under systemd and Docker the soft limit starts at 1,024, which a few hundred shards exhaust.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_open_as_many_files_as_the_system_allows() {
    let (coordinator, dir) =
        (Coordinator::start(CoordinatorOptions::default()).await, tempfile::tempdir().unwrap());
    let node = Limited::start("-S -n 256", &coordinator, dir.path());
    coordinator.until("a registration", |coordinator| coordinator.node(&id("d1")).is_some()).await;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.process.id())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let [soft, hard] = files.split_whitespace().take(2).collect::<Vec<_>>()[..] else { panic!("{files}") };
    assert_eq!(soft, hard);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_at_open_file_limit_takes_no_more_shards_and_logs_remedy() {
    const MANY: u32 = 100;
    let options = CoordinatorOptions {
        num_shards: MANY,
        replication_factor: 1,
        lease_ms: LEASE_MS,
        ..Default::default()
    };
    let (coordinator, dir) = (Coordinator::start(options).await, tempfile::tempdir().unwrap());
    let node = Limited::start("-n 128", &coordinator, dir.path());
    coordinator.until("a registration", |coordinator| coordinator.node(&id("d1")).is_some()).await;
    coordinator.found();
    let is_named = |_: &_| node.log().contains("the limit of open files is reached");
    coordinator.until("the shortage's name in the log", is_named).await;
    assert!(node.log().contains("ulimit -n"), "{}", node.log());
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let serves_what_it_holds = async || -> Result<(), Box<dyn std::error::Error>> {
        let stats: Stats = http.get(format!("http://{}/v1/stats", node.addr)).send().await?.json().await?;
        assert!(stats.shards.len() < MANY as usize);
        let shard = stats.shards.first().ok_or("it holds nothing")?.id;
        let held = (0..).map(|n| format!("p{n}")).find(|id| shard_of_key(id, MANY) == shard).unwrap();
        let request = WriteRequest { points: vec![IdPoint { id: held, ..point(0) }] };
        http.post(format!("http://{}/v1/vectors", node.addr))
            .json(&request)
            .send()
            .await?
            .error_for_status()?;
        Ok(())
    };
    // When the shortage is logged, the first copies are still being created, and new connections may be closed.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while let Err(error) = serves_what_it_holds().await {
        assert!(tokio::time::Instant::now() < deadline, "{error}: {}", node.log());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Idle connections must not use up the descriptors needed to create a copy or accept another client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_leave_files_for_copies_and_lock_nobody_out() {
    let options =
        CoordinatorOptions { num_shards: 2, replication_factor: 1, lease_ms: LEASE_MS, ..Default::default() };
    let (coordinator, dir) = (Coordinator::start(options).await, tempfile::tempdir().unwrap());
    let node = Limited::start("-n 200", &coordinator, dir.path());
    coordinator.until("a registration", |coordinator| coordinator.node(&id("d1")).is_some()).await;
    let _idle: Vec<TcpStream> = (0..250).map(|_| TcpStream::connect(&node.addr).unwrap()).collect();
    coordinator.found();
    let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(30)).build().unwrap();
    let request = WriteRequest { points: vec![point(0)] };
    let response = http.post(format!("http://{}/v1/vectors", node.addr)).json(&request).send().await.unwrap();
    assert_eq!(response.status(), 200, "{}", node.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_bodies_fill_only_the_class_of_clients() {
    let (coordinator, dir) =
        (Coordinator::start(CoordinatorOptions::default()).await, tempfile::tempdir().unwrap());
    let node = Limited::start("-n 200", &coordinator, dir.path());
    coordinator.until("a registration", |coordinator| coordinator.node(&id("d1")).is_some()).await;
    let _stalled: Vec<TcpStream> = (0..250).map(|_| begin(&node.addr, "/v1/vectors", 1_000)).collect();
    let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(30)).build().unwrap();
    let hello = http.post(format!("http://{}/peer/v1/hello", node.addr)).send().await.unwrap();
    assert_eq!(hello.status(), 200);
    let metrics =
        http.get(format!("http://{}/metrics", node.addr)).send().await.unwrap().text().await.unwrap();
    for series in [
        r#"class_full{class="client"} 1"#,
        r#"class_full{class="cluster"} 0"#,
        r#"class_held{class="client",address="127.0.0.1"}"#,
    ] {
        assert!(metrics.contains(series), "{series}: {metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_foreign_or_misdirected_request_gets_a_readable_rejection() {
    let (coordinator, dir) =
        (Coordinator::start(CoordinatorOptions::default()).await, tempfile::tempdir().unwrap());
    let node = Limited::start("-S -n 256", &coordinator, dir.path());
    coordinator.until("a registration", |coordinator| coordinator.node(&id("d1")).is_some()).await;
    for (header, status, code) in [
        ("host: localhost\r\norigin: http://evil.example.com", 403, "foreign_page"),
        ("host: evil.example.com\r\nuser-agent: Mozilla/5.0", 403, "foreign_page"),
        ("host: d1\r\nx-node-id: d2", 421, "misdirected"),
        ("host: d1\r\nx-cluster-id: another", 421, "misdirected"),
        // A same-origin request gets as far as the body, which is not JSON.
        (&format!("host: {0}\r\norigin: http://{0}", node.addr), 400, "malformed"),
    ] {
        let (mut stream, body) = (TcpStream::connect(&node.addr).unwrap(), "x".repeat(16 * MIB));
        let head = format!("POST /v1/vectors HTTP/1.1\r\nconnection: close\r\n{header}");
        write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(code), "{response}");
    }
}
