//! More clients than the concurrency limit allows. Excess requests are refused before anything is proposed, the leader keeps its
//! leadership, and no lease is lost.
//!
//! It lasts for [`SECONDS`], or for as long as RUVECTOR_CLUSTER_OVERLOAD_SECONDS says.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::wire::{Node, NodeStatus, WatchChange, WatchEvent};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::support::raw::{Connection, Response};
use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, Watcher, wait_for};

const SECONDS: u64 = 15;
/// The number of data nodes that store vectors, with the real client library.
const DATA_NODES: usize = 5;
/// The writing connections per control node. Those at the leader exceed its concurrency limit.
const WRITERS: [usize; 3] = [600, 30, 30];
/// Connections of each kind, on each control node.
const EACH: [(Kind, usize); 4] =
    [(Kind::Linearizable, 30), (Kind::Stale, 10), (Kind::Map, 2), (Kind::Cluster, 5)];
/// The number of watch streams on each control node.
const WATCHES: usize = 10;
/// A rejected client retries after this pause, although the response asks it to wait a second.
const RUDE_PAUSE: Duration = Duration::from_millis(100);
/// The limit on a control node's peak memory. About 100 MiB of it are the changes that the node retains for watches.
const MEMORY_LIMIT_KIB: u64 = 768 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Write,
    Linearizable,
    Stale,
    Map,
    Cluster,
}

impl Kind {
    fn request(self, client: usize, n: u64) -> (&'static str, String, String) {
        let shard = client % 16;
        match self {
            Self::Write => {
                let body = json!({"labels": {"w": format!("{client}-{n}")}}).to_string();
                ("PATCH", format!("/v1/nodes/d{}", client % DATA_NODES), body)
            }
            Self::Linearizable => ("GET", format!("/v1/shards/{shard}"), String::new()),
            Self::Stale => ("GET", format!("/v1/shards/{shard}?consistency=stale"), String::new()),
            Self::Map => ("GET", "/v1/map".to_owned(), String::new()),
            Self::Cluster => ("GET", "/v1/cluster".to_owned(), String::new()),
        }
    }
}

/// What the clients observed.
#[derive(Default)]
struct Seen {
    served: Mutex<BTreeMap<Kind, u64>>,
    refused: Mutex<BTreeMap<(u16, String), u64>>,
    /// The revisions of acknowledged writes, with what was written.
    written: Mutex<BTreeMap<u64, String>>,
    streamed_bytes: AtomicU64,
    wrong: Mutex<Vec<String>>,
}

impl Seen {
    fn wrong(&self, what: String) {
        let mut wrong = self.wrong.lock().unwrap();
        if wrong.len() < 20 {
            wrong.push(what);
        }
    }

    /// Records a response, and returns whether the request was served.
    fn note(&self, kind: Kind, sent: &str, reported: &Response) -> bool {
        match reported.status {
            200 => {
                *self.served.lock().unwrap().entry(kind).or_default() += 1;
                if kind == Kind::Write {
                    let revision = reported.header("x-cluster-revision").and_then(|text| text.parse().ok());
                    self.written.lock().unwrap().insert(revision.unwrap(), sent.to_owned());
                }
                return true;
            }
            429 | 503 => {
                let problem = reported.json();
                let code = problem["code"].as_str().unwrap_or_default().to_owned();
                let expected = if reported.status == 429 { "overloaded" } else { "no_leader" };
                if reported.header("retry-after").is_none()
                    || code != expected
                    || problem["retryable"] != true
                {
                    self.wrong(format!("{kind:?}: {} {} {problem}", reported.status, reported.head));
                }
                *self.refused.lock().unwrap().entry((reported.status, code)).or_default() += 1;
            }
            status => self.wrong(format!("{kind:?}: {status} {}", reported.json())),
        }
        false
    }
}

/// Sends requests on one connection, without pausing.
async fn send_requests(kind: Kind, client: usize, addr: String, seen: Arc<Seen>, stop: CancellationToken) {
    let mut connection = match Connection::open(&addr).await {
        Ok(connection) => connection,
        Err(error) => return seen.wrong(format!("{kind:?}: cannot connect: {error}")),
    };
    for n in 0.. {
        if stop.is_cancelled() {
            return;
        }
        let (method, path, body) = kind.request(client, n);
        match connection.request(method, &path, &body).await {
            Ok(reported) => {
                if !seen.note(kind, &body, &reported) {
                    tokio::time::sleep(RUDE_PAUSE).await;
                }
            }
            Err(error) => return seen.wrong(format!("{kind:?}: the connection broke: {error}")),
        }
    }
}

async fn watch_on(addr: String, seen: Arc<Seen>, stop: CancellationToken) {
    let following = async {
        let mut connection = Connection::open(&addr).await?;
        connection.follow("/v1/watch").await
    };
    match stop.run_until_cancelled(following).await {
        None => {}
        Some(Ok(bytes)) => seen.wrong(format!("a watch ended after {bytes} bytes")),
        Some(Err(error)) => seen.wrong(format!("a watch broke: {error}")),
    }
}

/// A primary that serves a request has its lease.
async fn read_vectors(nodes: Vec<(String, Api)>, seen: Arc<Seen>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        for (id, api) in &nodes {
            match api.get(&format!("/v1/vectors/{id}")).await {
                Ok(response) if response.status == 200 => {
                    seen.streamed_bytes.fetch_add(1, Ordering::Relaxed);
                }
                reported => seen.wrong(format!("vector {id}: {reported:?}")),
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn clients(
    cluster: &ControlCluster,
    leader: usize,
    seen: &Arc<Seen>,
    stop: &CancellationToken,
) -> JoinSet<()> {
    let mut all = JoinSet::new();
    let mut client = 0;
    for (at, writers) in WRITERS.into_iter().enumerate() {
        let addr = cluster.addr((leader + at) % WRITERS.len());
        let writers = (Kind::Write, writers);
        for (kind, count) in std::iter::once(writers).chain(EACH) {
            for _ in 0..count {
                all.spawn(send_requests(kind, client, addr.clone(), seen.clone(), stop.clone()));
                client += 1;
            }
        }
        for _ in 0..WATCHES {
            all.spawn(watch_on(addr.clone(), seen.clone(), stop.clone()));
        }
    }
    all
}

async fn nodes(api: &Api) -> BTreeMap<String, Node> {
    let list: Value = wait_for("the data nodes", DEADLINE, async || api.get_as("/v1/nodes").await).await;
    let nodes: Vec<Node> = serde_json::from_value(list["nodes"].clone()).unwrap();
    nodes.into_iter().map(|node| (node.id.to_string(), node)).collect()
}

/// Every acknowledged write is among the changes, as it was written, and no data node was ever down.
fn check_changes(events: &[WatchEvent], seen: &Seen) {
    let mut written = seen.written.lock().unwrap().clone();
    for event in events {
        for change in &event.changes {
            let WatchChange::Node(node) = change else { continue };
            assert_eq!(node.status, NodeStatus::Alive, "revision {}: {node:?}", event.revision);
            if let Some(sent) = written.remove(&event.revision.0) {
                let sent: Value = serde_json::from_str(&sent).unwrap();
                assert_eq!(json!(node.labels), sent["labels"], "revision {}", event.revision);
            }
        }
    }
    assert_eq!(written.len(), 0, "acknowledged, and not there: {:?}", written.first_key_value());
}

#[tokio::test(flavor = "multi_thread")]
async fn more_clients_than_permits_cost_neither_a_leader_nor_a_lease() {
    let _alone = crate::ALONE.lock().await;
    let seconds = std::env::var("RUVECTOR_CLUSTER_OVERLOAD_SECONDS");
    let time = Duration::from_secs(seconds.map_or(SECONDS, |seconds| seconds.parse().unwrap()));
    let options = Options { flags: Vec::new(), ..Options::default() };
    let mut cluster = ControlCluster::start_with(options).await;
    let data: Vec<DataNode> =
        (0..DATA_NODES).map(|n| DataNode::start(&cluster, &format!("d{n}"), None)).collect();
    cluster.wait_for_healthy(DATA_NODES as u64).await;
    let vectors: Vec<(String, Api)> =
        data.iter().map(|node| (format!("v{}", node.name()), node.api())).collect();
    for ((id, _), node) in vectors.iter().zip(&data) {
        wait_for("a vector's write", DEADLINE, async || node.write(id, [1.0; 4]).await).await;
    }
    let leader = cluster.wait_for_leader().await;
    let api = cluster.api(leader);
    let (before, term) = (nodes(&api).await, cluster.view(leader).await.unwrap().term);
    // A fast machine writes more changes than a control node retains, so they can't be read afterwards.
    let watcher = Watcher::start(&cluster).await;

    let (seen, stop) = (Arc::new(Seen::default()), CancellationToken::new());
    let mut clients = clients(&cluster, leader, &seen, &stop);
    clients.spawn(read_vectors(vectors, seen.clone(), stop.clone()));
    let begun = Instant::now();
    while begun.elapsed() < time {
        // A suspect node's heartbeat was late, but it still has its lease. This request may be rejected like any other.
        if let Ok(Ok(list)) = api.get("/v1/nodes").await.map(|response| response.ok::<Value>()) {
            for node in list["nodes"].as_array().unwrap() {
                if node["status"] == "down" {
                    seen.wrong(format!("{:?}: {node}", begun.elapsed()));
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    stop.cancel();
    let ended = tokio::time::timeout(DEADLINE, async { while clients.join_next().await.is_some() {} }).await;
    ended.expect("every request gets a response");

    let (served, refused) = (seen.served.lock().unwrap().clone(), seen.refused.lock().unwrap().clone());
    let memory: Vec<u64> =
        cluster.running().into_iter().map(|node| cluster.process(node).memory_peak_kib()).collect();
    println!("{:?}: served {served:?}, refused {refused:?}, memory at most {memory:?} KiB", begun.elapsed());
    assert!(seen.wrong.lock().unwrap().is_empty(), "{:#?}", seen.wrong.lock().unwrap());
    for node in cluster.running() {
        assert_eq!(cluster.view(node).await.unwrap().term, term, "there was an election");
    }
    assert_eq!(cluster.wait_for_leader().await, leader);
    let after = nodes(&api).await;
    for (id, node) in &before {
        assert_eq!(node.incarnation, after[id].incarnation, "{id} has registered again");
    }
    let watched = watcher.up_to(cluster.map().await.revision).await;
    assert!(watched.wrong.is_empty(), "{:?}", watched.wrong);
    check_changes(&watched.events, &seen);
    assert!(refused.contains_key(&(429, "overloaded".to_owned())), "nobody was refused: {refused:?}");
    assert!(memory.iter().all(|kib| *kib < MEMORY_LIMIT_KIB), "{memory:?}");
    let body = json!({"labels": {"w": "later"}});
    wait_for("a write", DEADLINE, async || {
        api.send("PATCH", "/v1/nodes/d0", &[], Some(&body)).await?.ok::<Value>()
    })
    .await;
}
