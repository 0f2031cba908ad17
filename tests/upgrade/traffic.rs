//! Clients that keep a cluster busy while its nodes restart, and the checks of their requests.
//!
//! Like a load balancer, a client retries at the next node only if its request went to the node that restarts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::requests::{Kind, RequestLog};
use ruvector_cluster_witness::workload::{Pace, Turns, Workload};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::support::{Api, wait_for_writes};

/// The number of clients of the data nodes. One more client writes to the control nodes.
const DATA_CLIENTS: usize = 3;
/// The pause between two requests of a client, so that requests wait for a restart and not for the CPU.
const PAUSE: Duration = Duration::from_millis(5);
/// The highest allowed latency of a request, including its retry.
const MAX_LATENCY: Duration = Duration::from_secs(2);

/// The id and the first component of each acknowledged vector.
type Written = Vec<(String, usize)>;

/// The running clients.
pub(crate) struct Traffic {
    control: Balancer<Api>,
    data: Balancer<Api>,
    written: Arc<Mutex<Written>>,
    workload: Workload,
    checked_at: Instant,
}

impl Traffic {
    pub(crate) fn start(control_nodes: Vec<Api>, data_nodes: Vec<Api>) -> Self {
        let [control, data] =
            [control_nodes, data_nodes].map(|nodes| Balancer::new(nodes, Retry::OnceIfRestarting));
        let (written, mut workload, checked_at) = (Arc::default(), Workload::default(), Instant::now());
        for client in 0..DATA_CLIENTS {
            workload.spawn(Pace::Pause(PAUSE), |turns| {
                use_vectors(data.clone(), client, Arc::clone(&written), turns)
            });
        }
        workload.spawn(Pace::Pause(PAUSE), |turns| edit_labels(control.clone(), turns));
        Self { control, data, written, workload, checked_at }
    }

    /// Allows retries of the requests to `node`, and to no other node of either kind. Call this before `node` is stopped.
    pub(crate) fn expect_restart_of(&self, node: &Api) {
        self.control.expect_restart_of(node);
        self.data.expect_restart_of(node);
    }

    /// Allows retries of all requests within the limit on latency, until the next restart is expected.
    pub(crate) fn expect_kill(&self) {
        let retry = Retry::Until { timeout: MAX_LATENCY, pause: PAUSE };
        self.control.expect_kill(retry);
        self.data.expect_kill(retry);
    }

    /// Waits until both kinds of node have acknowledged more writes, and requires that no request so far failed or was slow.
    pub(crate) async fn check(&mut self, step: &str) {
        let logs = [self.control.log(), self.data.log()];
        tokio::join!(wait_for_writes(logs[0], 10), wait_for_writes(logs[1], 60));
        let [control, data] = logs.map(|log| log.max_latency(self.checked_at..));
        println!("{step}: the slowest request took {:.0?}", control.max(data));
        logs.into_iter().for_each(|log| assert_served_in_time(log, step));
        self.checked_at = Instant::now();
    }

    /// Stops the clients, and checks their last requests too.
    pub(crate) async fn stop(self) -> Written {
        self.workload.stop().await.unwrap();
        assert_served_in_time(self.control.log(), "at the end");
        assert_served_in_time(self.data.log(), "at the end");
        std::mem::take(&mut self.written.lock().unwrap())
    }
}

/// Checks the whole log, so that a request that spans two steps can't escape.
fn assert_served_in_time(log: &RequestLog, step: &str) {
    let (errors, slowest) = (log.errors(), log.max_latency(..));
    assert!(errors.is_empty(), "{step}: {errors:#?}");
    assert!(slowest <= MAX_LATENCY, "{step}: a request took {slowest:?}");
}

/// Writes a vector, and reads it through the next node. Every tenth turn also searches.
async fn use_vectors(
    nodes: Balancer<Api>,
    client: usize,
    written: Arc<Mutex<Written>>,
    mut turns: Turns,
) -> anyhow::Result<()> {
    while let Some(turn) = turns.next().await {
        let n = client + turn;
        let (id, vector) = (format!("c{client}-{n}"), json!([n as f32, 0.0, 0.0, 1.0]));
        let write = Operation::write_point(json!({"id": id, "vector": vector})).with_key(id.clone());
        if nodes.request(n, write).await.is_none() {
            continue;
        }
        written.lock().unwrap().push((id.clone(), n));
        sleep(PAUSE).await;
        let read = nodes.request(n + 1, Operation::read(format!("/v1/vectors/{id}"))).await;
        if let Some(read) = read.filter(|read| read["vector"] != vector) {
            nodes.log().record_wrong(Kind::Read, &format!("{id}: {read}"));
        }
        if n.is_multiple_of(10) {
            sleep(PAUSE).await;
            nodes.request(n, Operation::search(json!({"vector": vector, "k": 1}))).await;
        }
    }
    Ok(())
}

async fn edit_labels(nodes: Balancer<Api>, mut turns: Turns) -> anyhow::Result<()> {
    while let Some(n) = turns.next().await {
        let edit = Operation::write("PATCH", "/v1/nodes/d1", json!({"labels": {"n": n.to_string()}}));
        nodes.request(n, edit.with_key(format!("labels-{n}"))).await;
    }
    Ok(())
}
