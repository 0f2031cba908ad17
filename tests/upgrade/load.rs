//! Clients that keep a cluster busy while its nodes restart.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::support::{Api, DEADLINE, wait_for};

/// Clients of the data nodes. One more writes to the control nodes.
const DATA_CLIENTS: usize = 3;
/// Between two requests of a client, so that they queue for a restart and not for the CPU.
const PAUSE: Duration = Duration::from_millis(5);

/// What the clients saw.
#[derive(Default)]
struct Seen {
    /// The id and the first component of each acknowledged vector.
    vectors: Vec<(String, usize)>,
    control_writes: usize,
    slowest: Duration,
    failed: Vec<String>,
    /// The node that was stopped last.
    restarted: String,
}

/// The running clients.
pub(crate) struct Load {
    seen: Arc<Mutex<Seen>>,
    clients: JoinSet<()>,
}

#[derive(Clone)]
struct Client {
    nodes: Vec<Api>,
    seen: Arc<Mutex<Seen>>,
}

impl Client {
    /// Sends the `n`th request to the nodes in turn. Like a load balancer, it retries at the next node only if it met the one that
    /// restarts. Returns `None` if it failed.
    async fn request(&self, n: usize, method: &str, path: &str, body: Option<&Value>) -> Option<Value> {
        let (begun, key) = (Instant::now(), format!("{path}-{n}"));
        let send = async |node: &Api| {
            let response = node.send(method, path, &[("Idempotency-Key", &key)], body).await;
            response.and_then(|response| response.ok()).map_err(|why| format!("{}: {why}", node.base()))
        };
        let first = &self.nodes[n % self.nodes.len()];
        let mut result = send(first).await;
        if result.is_err() && self.seen.lock().unwrap().restarted == first.base() {
            result = send(&self.nodes[(n + 1) % self.nodes.len()]).await;
        }
        let took = begun.elapsed();
        tokio::time::sleep(PAUSE).await;
        let mut seen = self.seen.lock().unwrap();
        seen.slowest = seen.slowest.max(took);
        result.map_err(|why| seen.failed.push(format!("{method} {path} at {why}"))).ok()
    }

    /// Writes a vector, reads it through the next node, and now and then searches.
    async fn use_vectors(self, client: usize) {
        for n in client.. {
            let (id, vector) = (format!("c{client}-{n}"), json!([n as f32, 0.0, 0.0, 1.0]));
            let write = json!({"points": [{"id": id, "vector": vector}]});
            if self.request(n, "POST", "/v1/vectors", Some(&write)).await.is_none() {
                continue;
            }
            let read = self.request(n + 1, "GET", &format!("/v1/vectors/{id}"), None).await;
            if n % 10 == 0 {
                self.request(n, "POST", "/v1/search", Some(&json!({"vector": vector, "k": 1}))).await;
            }
            let mut seen = self.seen.lock().unwrap();
            seen.failed
                .extend(read.filter(|read| read["vector"] != vector).map(|read| format!("{id}: {read}")));
            seen.vectors.push((id, n));
        }
    }

    async fn edit_labels(self) {
        for n in 0.. {
            let labels = json!({"labels": {"n": n.to_string()}});
            if self.request(n, "PATCH", "/v1/nodes/d1", Some(&labels)).await.is_some() {
                self.seen.lock().unwrap().control_writes += 1;
            }
        }
    }
}

impl Load {
    pub(crate) fn start(control_nodes: Vec<Api>, data_nodes: Vec<Api>) -> Self {
        let (seen, mut clients) = (Arc::<Mutex<Seen>>::default(), JoinSet::new());
        let data = Client { nodes: data_nodes, seen: seen.clone() };
        for client in 0..DATA_CLIENTS {
            clients.spawn(data.clone().use_vectors(client));
        }
        clients.spawn(Client { nodes: control_nodes, seen: seen.clone() }.edit_labels());
        Self { seen, clients }
    }

    /// The longest request since the last call, its retry included, and the requests that failed.
    pub(crate) fn take_results(&self) -> (Duration, Vec<String>) {
        let mut seen = self.seen();
        (std::mem::take(&mut seen.slowest), std::mem::take(&mut seen.failed))
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap()
    }

    /// Call before `node` is stopped.
    pub(crate) fn expect_restart_of(&self, node: &Api) {
        node.base().clone_into(&mut self.seen().restarted);
    }

    /// Waits until both kinds of node have acknowledged more writes.
    pub(crate) async fn wait_for_writes(&self) {
        let counts = || {
            let seen = self.seen();
            (seen.vectors.len(), seen.control_writes)
        };
        let before = counts();
        wait_for("more writes", DEADLINE, async || match counts() {
            (vectors, edits) if vectors >= before.0 + 60 && edits >= before.1 + 10 => Ok(()),
            now => Err(format!("{now:?} after {before:?}; failed: {:#?}", self.seen().failed)),
        })
        .await;
    }

    /// Returns the id and the first component of each acknowledged vector.
    pub(crate) async fn stop(mut self) -> Vec<(String, usize)> {
        self.clients.shutdown().await;
        std::mem::take(&mut self.seen().vectors)
    }
}
