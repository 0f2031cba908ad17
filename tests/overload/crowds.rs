//! Idle connections, unfinished request bodies and too many watches block neither heartbeats nor traffic between control nodes.

use std::collections::BTreeSet;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::process::{Process, program};
use crate::support::raw::Connection;
use crate::support::{Api, ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

/// The file descriptor limit of this test's control nodes. It gives them 1,024 connection permits.
const DESCRIPTORS: u32 = 2_048;
/// The numbers of connections to one control node's client and peer listeners. Both exceed their limits.
const TO_CLIENTS: usize = 3_000;
const TO_PEERS: usize = 600;
/// The number of heartbeats. At ten per second, they span more than a lease.
const HEARTBEATS: usize = 30;
/// The limit on clients' watches and long polls that follows from that many connection permits.
const WATCHES: usize = 512;
/// The number of watches requested beyond that limit.
const TOO_MANY: usize = 20;

/// Raises this process's limit, since it holds the client ends of all connections.
fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

/// Starts `count` control nodes with few file descriptors.
fn start_with_few_descriptors(count: usize) -> (ControlCluster, Vec<Process>) {
    let cluster = ControlCluster::prepare(Options { count, ..Options::default() });
    let start = |node| {
        let flags = cluster.server_flags(node);
        let limited = format!("ulimit -n {DESCRIPTORS}; exec \"$0\" \"$@\"");
        let binary = program("ruvector-cluster").to_str().unwrap().to_owned();
        let args = [vec!["-c".to_owned(), limited, binary, "server".to_owned()], flags].concat();
        let log = cluster.folder().join(format!("n{}.log", node + 1));
        Process::spawn(&format!("n{}", node + 1), std::path::Path::new("/bin/sh"), &args, &log)
    };
    let processes = (0..cluster.len()).map(start).collect();
    (cluster, processes)
}

/// Returns the term and the leader's name, according to `api`.
async fn leadership(api: &Api) -> Result<(u64, String), String> {
    let view: Value = api.get_as("/v1/cluster").await?;
    let leader = view["leader"]["id"].as_str().ok_or_else(|| view.to_string())?;
    Ok((view["term"].as_u64().unwrap(), leader.to_owned()))
}

/// Opens connections that send nothing or a partial request, and keeps them open.
async fn crowd(addr: &str, count: usize) -> Vec<Connection> {
    let mut all = Vec::new();
    for n in 0..count {
        let begun: &[u8] = match n % 4 {
            0 => b"",
            1 => b"GET /v1/shards HTTP/1.1\r\nhost: x\r\nx-slow:",
            2 => b"POST /v1/nodes/a/heartbeat HTTP/1.1\r\nhost: x\r\ncontent-length: 16000000\r\n\r\n{",
            _ => b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        };
        let mut connection = Connection::open(addr).await.unwrap();
        connection.send(begun).await.unwrap();
        all.push(connection);
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_idle_connections_lock_out_neither_a_heartbeat_nor_a_peer() {
    let _alone = crate::ALONE.lock().await;
    allow_many_files();
    let (cluster, _processes) = start_with_few_descriptors(3);
    let apis: Vec<Api> = (0..cluster.len()).map(|node| cluster.api(node)).collect();
    let (term, leader) = wait_for("a leader", DEADLINE, async || leadership(&apis[0]).await).await;
    let leading = leader.trim_start_matches('n').parse::<usize>().unwrap() - 1;
    let node = ScriptedNode::start_at(vec![cluster.api(leading)], "d1", None).await;
    let incarnation = node.incarnation();

    let _idle = crowd(&cluster.addr(leading), TO_CLIENTS).await;
    let _idle_peers = crowd(&cluster.peer_addr(leading), TO_PEERS).await;
    // For longer than a lease, new connections get a permit and the node's heartbeats succeed.
    let (path, mut heard) = ("/v1/nodes/d1", BTreeSet::new());
    wait_for("heartbeats to go on", DEADLINE, async || {
        let body = json!({"labels": {"n": heard.len().to_string()}});
        let now: Value = cluster.api(leading).send("PATCH", path, &[], Some(&body)).await?.ok()?;
        assert_eq!(now["status"], "alive", "{now}");
        heard.insert(now["last_heartbeat"].to_string());
        if heard.len() > HEARTBEATS { Ok(()) } else { Err(format!("{} of them", heard.len())) }
    })
    .await;
    for api in &apis {
        assert_eq!(leadership(api).await.unwrap(), (term, leader.clone()), "there was an election");
    }
    assert_eq!(node.incarnation(), incarnation);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_beyond_the_limit_is_refused_and_data_nodes_and_health_are_not() {
    let _alone = crate::ALONE.lock().await;
    allow_many_files();
    let (cluster, _process) = start_with_few_descriptors(1);
    let api = cluster.api(0);
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let poll = |from: u64| {
        let request = http.get(format!("{}/v1/watch?from={from}&wait_ms=60000", api.base()));
        request.header("accept", "application/json").send()
    };
    let map: Value = wait_for("the map", DEADLINE, async || api.get_as("/v1/map").await).await;
    let from = map["revision"].as_u64().unwrap();
    let mut waiting = JoinSet::new();
    for _ in 0..WATCHES + TOO_MANY {
        waiting.spawn(poll(from));
    }
    for _ in 0..TOO_MANY {
        let refused = tokio::time::timeout(DEADLINE, waiting.join_next()).await.expect("a refusal");
        let refused = refused.unwrap().unwrap().unwrap();
        let retry_after = refused.headers()["retry-after"].to_str().unwrap();
        assert_eq!((refused.status().as_u16(), retry_after), (429, "1"));
        let problem: Value = refused.json().await.unwrap();
        assert_eq!(problem["code"], "overloaded", "{problem}");
    }
    assert!(waiting.try_join_next().is_none(), "a watch ended early");
    let health: Value = api.get_as("/v1/health?wait_for=healthy&wait_ms=1").await.unwrap();
    let full = health["reasons"].as_array().unwrap().iter().find(|reason| reason["code"] == "class_full");
    let expected = "the client class has used up its watches and long polls; held by 127.0.0.1 (";
    assert!(full.unwrap()["detail"].as_str().unwrap().contains(expected), "{health}");
    let metrics = http.get(format!("{}/metrics", api.base())).send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains(r#"ruvector_cluster_class_full{class="client"} 1"#), "{metrics}");
    // A data node's long polls are admitted, although this one is not registered yet.
    let assignments = api.send("GET", "/v1/nodes/d1/assignments?wait_ms=1", &[], None).await.unwrap();
    assert_eq!(assignments.status, 404);
    let changes = format!("/v1/map/changes?from={from}&wait_ms=1");
    assert_eq!(api.send("GET", &changes, &[("x-node-id", "d1")], None).await.unwrap().status, 200);
    assert_eq!(api.send("GET", &changes, &[("x-operator", "1")], None).await.unwrap().status, 200);
    assert_eq!(api.send("GET", &changes, &[], None).await.unwrap().status, 429);
    let body = json!({"addr": "127.0.0.1:1", "store_id": "s"});
    let registered: Value = api.put_as("/v1/nodes/d1", &body).await.unwrap();
    let beat = json!({
        "incarnation": registered["incarnation"],
        "installed_revision": registered["revision"],
        "full_classes": [{"class": "client", "resource": "connections"}],
    });
    let granted: Value = api.post_as("/v1/nodes/d1/heartbeat", &beat).await.unwrap();
    assert!(granted["lease_ms"].as_u64().unwrap() > 0, "{granted}");
    let health: Value = api.get_as("/v1/health").await.unwrap();
    assert!(health.to_string().contains("d1 refuses requests: the client class"), "{health}");
    // All watches deliver the registration, and then release their permits.
    while let Some(response) = waiting.join_next().await {
        assert_eq!(response.unwrap().unwrap().status().as_u16(), 200);
    }
    let later = poll(from).await.unwrap();
    assert_eq!(later.status().as_u16(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_nodes_beyond_their_reserve_take_the_connections_of_leaked_watches() {
    let _alone = crate::ALONE.lock().await;
    allow_many_files();
    let (cluster, _process) = start_with_few_descriptors(1);
    let api = cluster.api(0);
    let map: Value = wait_for("the map", DEADLINE, async || api.get_as("/v1/map").await).await;
    let poll = format!("GET /v1/map/changes?from={}&wait_ms=60000 HTTP/1.1\r\nhost: x\r\n", map["revision"]);
    let mut open = Vec::new();
    // The cluster has 128 reserved connections, and the watches leave 128 common ones.
    for (class, count, header) in [("client", WATCHES, ""), ("cluster", 300, "x-node-id: d1\r\n")] {
        for _ in 0..count {
            let mut connection = Connection::open(&cluster.addr(0)).await.unwrap();
            connection.send(format!("{poll}{header}\r\n").as_bytes()).await.unwrap();
            open.push(connection);
        }
        let series = format!(r#"ruvector_cluster_class_connections{{class="{class}"}} "#);
        wait_for(&series, DEADLINE, async || {
            let metrics: String = api.get_as("/metrics").await?;
            let held = metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok());
            if held >= Some(count as f64) { Ok(()) } else { Err(format!("{held:?}")) }
        })
        .await;
    }
}
