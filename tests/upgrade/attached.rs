//! Two attached servers with `--storage local`, and the checks that their cluster has kept its state.
//!
//! The server of d1 has the shards 0 and 1, and that of d2 has 2 and 3. A server is only the loop of docs/start/attach.md. It
//! stores nothing, and reports each task as finished.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::ports::PortPair;
use crate::support::process::Process;
use crate::support::{Api, DEADLINE, wait_for};

/// A data node's name, and what its server has.
#[derive(Clone, Copy)]
struct Server {
    node: &'static str,
    /// The address in the map. Only clients and other servers would connect to it.
    advertised: &'static str,
    shards: [u64; 2],
}

/// The same as in the archive `stored-attached`.
const SERVERS: [Server; 2] = [
    Server { node: "d1", advertised: "127.0.0.1:8101", shards: [0, 1] },
    Server { node: "d2", advertised: "127.0.0.1:8102", shards: [2, 3] },
];

/// The pause after a failed poll, as docs/start/attach.md advises.
const RETRY: Duration = Duration::from_millis(200);

/// The token of each shard.
pub(super) type Tokens = BTreeMap<u64, u64>;

/// A sidecar and its server. Dropping it kills both.
pub(super) struct AttachedNode {
    server: Server,
    /// The responses to all polls so far.
    responses: Arc<Mutex<Vec<Value>>>,
    _polling: JoinSet<()>,
    sidecar: Process,
    _ports: PortPair,
}

impl AttachedNode {
    /// Starts both nodes with the sidecar `binary`. Their directories are in `folder`.
    pub(super) fn start_both(binary: &Path, folder: &Path, coordinators: &str) -> [Self; 2] {
        SERVERS.map(|server| Self::start(server, binary, folder, coordinators))
    }

    fn start(server: Server, binary: &Path, folder: &Path, coordinators: &str) -> Self {
        let ports = PortPair::reserve();
        let dir = folder.join(server.node);
        let flags = format!(
            "attach --storage local --node-id {} --listen {} --advertise {} --coordinators {coordinators}",
            server.node,
            ports.addr(),
            server.advertised
        );
        let mut arguments: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        arguments.extend(["--data-dir".to_owned(), dir.to_str().unwrap().to_owned()]);
        let sidecar = Process::spawn(server.node, binary, &arguments, &dir.with_extension("log"));

        let responses = Arc::new(Mutex::new(Vec::new()));
        let mut polling = JoinSet::new();
        polling.spawn(poll_forever(Api::new(&ports.addr()), server.shards, Arc::clone(&responses)));
        Self { server, responses, _polling: polling, sidecar, _ports: ports }
    }

    /// Stops the sidecar with SIGTERM while its server still polls, and requires a clean exit.
    pub(super) async fn stop(mut self) {
        self.sidecar.stop(DEADLINE).await;
    }

    /// Waits until the server may write to exactly its own shards, and returns their tokens.
    async fn wait_for_grants(&self) -> Tokens {
        wait_for(&format!("the grants of {}", self.server.node), DEADLINE, async || {
            let last = self.responses.lock().unwrap().last().cloned().unwrap_or_default();
            let writable = items(&last, "grants").filter(|grant| grant["write"] == true);
            let tokens: Tokens = writable.map(shard_and_token).collect();
            if tokens.keys().eq(&self.server.shards) { Ok(tokens) } else { Err(last.to_string()) }
        })
        .await
    }

    /// Requires each grant so far to have a higher token than `before`, and no task to have replaced or deleted a copy.
    fn assert_resumed(&self, before: &Tokens) {
        let responses = self.responses.lock().unwrap().clone();
        for response in &responses {
            for (shard, token) in items(response, "grants").map(shard_and_token) {
                assert!(self.server.shards.contains(&shard), "{}: {response}", self.server.node);
                assert!(token > before[&shard], "{}: {response} after {before:?}", self.server.node);
            }
            let keeps_copies =
                items(response, "tasks").all(|task| task["op"] == "open" || task["op"] == "flush");
            assert!(keeps_copies, "{}: {response}", self.server.node);
        }
    }
}

async fn poll_forever(sidecar: Api, stored: [u64; 2], responses: Arc<Mutex<Vec<Value>>>) {
    let mut finished: BTreeMap<String, Value> = BTreeMap::new();
    loop {
        let poll = json!({"run": "test", "stored": stored, "finished": finished});
        let Ok(response) = sidecar.post_as::<Value>("/v1/sync", &poll).await else {
            sleep(RETRY).await;
            continue;
        };
        finished.clear();
        for task in items(&response, "tasks") {
            finished.insert(task["id"].as_str().unwrap().to_owned(), Value::Null);
        }
        responses.lock().unwrap().push(response);
    }
}

/// Iterates over the array `field`. An absent one is empty.
fn items<'a>(object: &'a Value, field: &str) -> std::slice::Iter<'a, Value> {
    object[field].as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

fn shard_and_token(grant: &Value) -> (u64, u64) {
    (grant["shard"].as_u64().unwrap(), grant["token"].as_u64().unwrap())
}

/// Waits until each server may write to its shards, and returns all tokens.
pub(super) async fn wait_for_tokens(nodes: &[AttachedNode]) -> Tokens {
    let mut tokens = Tokens::new();
    for node in nodes {
        tokens.extend(node.wait_for_grants().await);
    }
    tokens
}

/// Requires the restarted nodes to serve their own copies again, with higher tokens than `before`. Returns the new tokens.
pub(super) async fn assert_serve_again(control: &Api, nodes: &[AttachedNode], before: &Tokens) -> Tokens {
    let tokens = wait_for_tokens(nodes).await;
    wait_for("a healthy cluster", DEADLINE, async || {
        let health: Value = control.get_as("/v1/health").await?;
        let is_healthy = health["status"] == "healthy" && health["healthy_nodes"] == nodes.len();
        if is_healthy { Ok(()) } else { Err(health.to_string()) }
    })
    .await;
    for node in nodes {
        node.assert_resumed(before);
    }
    tokens
}

/// Requires the `owners` and the `failure_timeout_ms` of `expected`, paused rebalancing, and the maintenance of d2.
pub(super) async fn assert_control_state(control: &Api, expected: &Value) {
    let get =
        async |path: &str| -> Value { wait_for(path, DEADLINE, async || control.get_as(path).await).await };
    let map = get("/v1/map").await;
    let owners: Value = items(&map, "shards").map(|shard| shard["primary"].clone()).collect();
    assert_eq!(owners, expected["owners"]);
    assert_eq!(get("/v1/settings").await["failure_timeout_ms"], expected["failure_timeout_ms"]);

    // Maintenance expires in log time, which stands still while no control node runs. So an old archive still has it.
    for (name, intent) in [("d1", "schedulable"), ("d2", "maintenance")] {
        let node = get(&format!("/v1/nodes/{name}")).await;
        assert_eq!(node["attached"], "local", "{node}");
        assert_eq!(node["intent"], intent, "{node}");
        assert_eq!(node["maintenance_until"].is_string(), intent == "maintenance", "{node}");
    }
    wait_for("the notice of the pause", DEADLINE, async || {
        let health: Value = control.get_as("/v1/health").await?;
        let is_paused = items(&health, "reasons").any(|reason| reason["code"] == "rebalancing_paused");
        if is_paused { Ok(()) } else { Err(health.to_string()) }
    })
    .await;
}
