//! Whom nodes serve without authentication. Each test runs in a network namespace of its own, which has loopback, a private
//! address, two public ones, and no route out.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use ruvector_cluster::{Cluster, ClusterConfig};
use ruvector_cluster_local::skip;
use ruvector_cluster_protocol::gossip::{Gossip, GossipConfig, Me, Reach};
use ruvector_cluster_security::{Audience, Gate};
use serde_json::json;
use tempfile::TempDir;

use crate::support::process::{Process, program};
use crate::support::{DEADLINE, wait_for};

const LOOPBACK: &str = "127.0.0.1";
const PRIVATE: &str = "10.77.0.1";
const PUBLIC_SEED: &str = "203.0.113.1";
const PUBLIC: &str = "203.0.113.2";
/// Names the network namespace of the process that has started this one.
const OUTER_NETWORK: &str = "RUVECTOR_TEST_OUTER_NETWORK";

/// Returns true within a new network namespace. Outside, runs the current test again within one, and returns false.
fn enter_own_network() -> bool {
    let network = std::fs::read_link("/proc/self/ns/net").unwrap();
    if std::env::var_os(OUTER_NETWORK).is_some_and(|outer| outer != network) {
        let addresses =
            [PRIVATE, PUBLIC_SEED, PUBLIC].map(|address| format!("address add {address}/32 dev lo"));
        for line in addresses.iter().map(String::as_str).chain(["link set lo up"]) {
            assert!(Command::new("ip").args(line.split(' ')).status().unwrap().success(), "ip {line}");
        }
        return true;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--map-root-user"]);
        command
    };
    if !unshare().args(["ip", "link"]).output().is_ok_and(|output| output.status.success()) {
        skip::for_lack_of("iproute2, and the permission to create namespaces");
        return false;
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let mut again = unshare();
    again.arg(std::env::current_exe().unwrap()).args(["--exact", &test]).env(OUTER_NETWORK, network);
    let output = again.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("1 passed"), "{said}{}", String::from_utf8_lossy(&output.stderr));
    false
}

/// Sends a request from the address `from` to a port of this namespace. A request with a `body` is a POST.
async fn send(from: &str, port: u16, path: &str, body: Option<&str>) -> reqwest::Result<u16> {
    let client =
        reqwest::Client::builder().no_proxy().local_address(from.parse::<IpAddr>().unwrap()).build()?;
    let url = format!("http://{from}:{port}{path}");
    let request = match body {
        Some(body) => client.post(url).body(body.to_owned()),
        None => client.get(url),
    };
    Ok(request.timeout(DEADLINE).send().await?.status().as_u16())
}

async fn wait_for_status(from: &str, port: u16, path: &str, body: Option<&str>, expected: u16) {
    let poll = async || match send(from, port, path, body).await {
        Ok(status) if status == expected => Ok(()),
        other => Err(format!("{other:?}")),
    };
    wait_for(&format!("{expected} for {path} at {port} from {from}"), DEADLINE, poll).await;
}

/// Returns the status of the first response after a start.
async fn first_status(from: &str, port: u16, path: &str) -> u16 {
    wait_for("a response", DEADLINE, async || send(from, port, path, None).await).await
}

async fn write_point(from: &str, port: u16) {
    let points = json!({"points": [{"id": "a", "vector": [1, 2]}]}).to_string();
    wait_for_status(from, port, "/v1/vectors", Some(&points), 200).await;
}

struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn spawn(&self, name: &str, binary: &Path, line: &str) -> Process {
        let line = format!("{line} --node-id {name} --data-dir {}", self.path(name));
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Process::spawn(name, binary, &args, &self.0.path().join(format!("{name}.log")))
    }

    /// Starts a control node on port 7000.
    fn control(&self, binary: &Path, flags: &str) -> Process {
        self.spawn("n1", binary, &format!("server --num-shards 1 --replication-factor 1 {flags}"))
    }

    /// Starts a data node on port 7100 of all addresses.
    fn data(&self, binary: &Path, host: &str, flags: &str) -> Process {
        let line = format!(
            "--listen 0.0.0.0:7100 --advertise {host}:7100 --coordinators {host}:7000 --dimensions 2"
        );
        self.spawn("d1", binary, &format!("{line} {flags}"))
    }
}

/// Returns the last release's binary, or this build's if no folder of those is named.
fn released(name: &str) -> PathBuf {
    std::env::var_os("RUVECTOR_CLUSTER_TEST_RELEASED_DIR")
        .map_or_else(|| program(name), |dir| Path::new(&dir).join(name))
}

#[tokio::test]
async fn data_node_beside_a_loopback_control_node_refuses_the_network() {
    if !enter_own_network() {
        return;
    }
    let machine = Machine::new();
    let _control = machine.control(&program("ruvector-cluster"), "");
    let mut data = machine.data(&program("vector-node"), LOOPBACK, "");
    write_point(LOOPBACK, 7100).await;
    for path in ["/v1/vectors/a", "/v1/debug", "/v1/stats", "/metrics"] {
        assert_eq!(send(PRIVATE, 7100, path, None).await.unwrap(), 403, "{path}");
    }
    for path in ["/v1/delete", "/peer/v1/hello"] {
        assert_eq!(send(PRIVATE, 7100, path, Some(r#"{"all": true}"#)).await.unwrap(), 403, "{path}");
    }
    assert_eq!(send(PRIVATE, 7100, "/livez", None).await.unwrap(), 200);
    data.wait_for_log("--insecure-listen").await;
    // The stranger starts first, so it has had as many rounds as the local member needs.
    let stranger = gossip_with_data_node("stranger", PRIVATE);
    let local = gossip_with_data_node("local", LOOPBACK);
    wait_for_sighting(&local).await;
    assert!(!sees_data_node(&stranger));

    data.stop(DEADLINE).await;
    let _data = machine.data(&program("vector-node"), LOOPBACK, "--insecure-listen");
    wait_for_status(PUBLIC, 7100, "/v1/vectors/a", None, 200).await;
    wait_for_sighting(&stranger).await;
}

/// Starts a member of the gossip at `host`, whose seed is the data node.
fn gossip_with_data_node(name: &str, host: &str) -> Gossip {
    let addr = format!("{host}:9000");
    Gossip::start(GossipConfig {
        me: Me::Data { node: name.parse().unwrap(), addr: addr.clone(), store_id: name.to_owned() },
        listen: addr.parse().unwrap(),
        advertise: addr,
        seeds: vec![format!("{host}:7100")],
        reach: Reach::new(|to| to.port() == 7100),
        gate: Gate::new(Audience::Anyone),
    })
}

fn sees_data_node(gossip: &Gossip) -> bool {
    gossip.sightings().borrow().data.iter().any(|seen| seen.node.as_str() == "d1")
}

async fn wait_for_sighting(gossip: &Gossip) {
    let poll = async || if sees_data_node(gossip) { Ok(()) } else { Err("no sighting") };
    wait_for("the data node's gossip", DEADLINE, poll).await;
}

#[tokio::test]
async fn consent_survives_an_upgrade_and_an_outage_until_it_is_withdrawn() {
    if !enter_own_network() {
        return;
    }
    let machine = Machine::new();
    let open = format!("--listen 0.0.0.0:7000 --advertise {PRIVATE}:7000 --insecure-listen --upgrade manual");
    let mut control = machine.control(&released("ruvector-cluster"), &open);
    let mut data = machine.data(&released("vector-node"), PRIVATE, "");
    write_point(PUBLIC, 7100).await;

    data.stop(DEADLINE).await;
    data = machine.data(&program("vector-node"), PRIVATE, "");
    assert_eq!(first_status(PUBLIC, 7100, "/v1/stats").await, 200);
    let stored = machine.path("d1/audience.json");
    wait_for("the stored consent", DEADLINE, async || std::fs::metadata(&stored)).await;

    data.stop(DEADLINE).await;
    data = machine.data(&released("vector-node"), PRIVATE, "");
    wait_for_status(PUBLIC, 7100, "/v1/vectors/a", None, 200).await;

    data.stop(DEADLINE).await;
    control.stop(DEADLINE).await;
    data = machine.data(&program("vector-node"), PRIVATE, "");
    assert_eq!(first_status(PUBLIC, 7100, "/v1/stats").await, 200);

    data.kill();
    let sec = machine.path("sec");
    init_security(&sec);
    let _control = machine.control(
        &program("ruvector-cluster"),
        &open.replace("--insecure-listen", &format!("--security-dir {sec}/control")),
    );
    wait_for_status(LOOPBACK, 7000, "/v1/map", None, 200).await;
    let _data = machine.data(&program("vector-node"), PRIVATE, &format!("--access {sec}/join.json"));
    wait_for_status(PUBLIC, 7100, "/v1/stats", None, 403).await;
}

fn init_security(out: &str) {
    let args = ["security", "init", "--out", out, "--url", &format!("{PRIVATE}:7000")];
    assert!(Command::new(program("ruvector-cluster")).args(args).output().unwrap().status.success());
}

#[tokio::test]
async fn security_dir_opens_nothing_before_it_is_enforced() {
    if !enter_own_network() {
        return;
    }
    let machine = Machine::new();
    let binary = program("ruvector-cluster");
    let listen = format!("--listen 0.0.0.0:7000 --advertise {PRIVATE}:7000");
    let mut control = machine.control(&binary, &format!("{listen} --insecure-listen"));
    wait_for_status(PRIVATE, 7000, "/v1/map", None, 200).await;
    control.stop(DEADLINE).await;
    let sec = machine.path("sec");
    init_security(&sec);

    let secure = format!("{listen} --security-dir {sec}/control");
    control = machine.control(&binary, &secure);
    wait_for_status(LOOPBACK, 7000, "/v1/map", None, 200).await;
    assert_eq!(send(PRIVATE, 7000, "/v1/map", None).await.unwrap(), 401);
    assert_eq!(send(PRIVATE, 7000, "/v1/rebalance/pause", Some("")).await.unwrap(), 401);
    assert_eq!(send(PRIVATE, 8000, "/peer/v1/hello", Some("")).await.unwrap(), 403);
    assert_eq!(send(PRIVATE, 7000, "/livez", None).await.unwrap(), 200);
    let with_token = async || {
        let args = ["nodes", "list", "--access", &format!("{sec}/admin.json")];
        let output = Command::new(&binary).args(args).output().unwrap();
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    };
    wait_for("a caller with a token", DEADLINE, with_token).await;

    control.stop(DEADLINE).await;
    let _control = machine.control(&binary, &format!("{secure} --insecure-listen"));
    wait_for_status(PRIVATE, 7000, "/v1/map", None, 200).await;
}

#[tokio::test]
async fn embedded_cluster_serves_no_public_stranger() {
    if !enter_own_network() {
        return;
    }
    let machine = Machine::new();
    let config = |name: &str, listen: &str, seed: &str| ClusterConfig {
        node_id: name.to_owned(),
        listen_addr: listen.parse().unwrap(),
        seeds: vec![seed.parse().unwrap()],
        num_shards: 1,
        data_dir: Some(machine.path(name).into()),
        ..ClusterConfig::default()
    };
    let first = ClusterConfig {
        advertise_addr: Some(format!("{PRIVATE}:7000")),
        ..config("e1", "0.0.0.0:7000", &format!("{PUBLIC_SEED}:7001"))
    };
    let second = config("e2", &format!("{PUBLIC_SEED}:7001"), &format!("{PRIVATE}:7000"));
    let clusters = [Cluster::new(first.clone()).await.unwrap(), Cluster::new(second).await.unwrap()];
    for cluster in &clusters {
        cluster.start().await.unwrap();
    }
    clusters[0].wait_for_stable().await.unwrap();
    for (from, expected) in [(LOOPBACK, 200), (PRIVATE, 200), (PUBLIC_SEED, 200), (PUBLIC, 403)] {
        assert_eq!(send(from, 7000, "/v1/map", None).await.unwrap(), expected, "{from}");
    }
    assert_eq!(send(PUBLIC, 8000, "/peer/v1/hello", Some("")).await.unwrap(), 403);

    let _data = machine.data(&program("vector-node"), PRIVATE, "");
    wait_for_status(PRIVATE, 7100, "/v1/stats", None, 200).await;
    wait_for_status(PUBLIC_SEED, 7100, "/v1/stats", None, 200).await;
    assert_eq!(send(PUBLIC, 7100, "/v1/stats", None).await.unwrap(), 403);

    clusters[0].stop().await.unwrap();
    let open = Cluster::new(ClusterConfig { insecure_listen: true, ..first }).await.unwrap();
    open.start().await.unwrap();
    wait_for_status(PUBLIC, 7000, "/v1/map", None, 200).await;
}
