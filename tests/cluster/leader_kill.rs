//! Killing the leader with SIGKILL under writes loses no acknowledged write.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_witness::balancer::{Balancer, Retry};
use ruvector_cluster_witness::requests::Kind;
use ruvector_cluster_witness::workload::{Pace, Turns, Workload};
use serde_json::{Value, json};

use crate::support::{Api, ControlCluster, DEADLINE, Options, wait_for, wait_for_writes};

/// The number of concurrent writers.
const WRITERS: usize = 4;
/// Acknowledged writes before each kill.
const WRITES: usize = 40;
const RETRY: Retry = Retry::Until { timeout: DEADLINE, pause: Duration::from_millis(10) };

/// Registers one data node after another. Retries each registration with the same idempotency key until it is acknowledged.
async fn register_nodes(
    nodes: Balancer<Api>,
    writer: usize,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    mut turns: Turns,
) -> anyhow::Result<()> {
    while let Some(n) = turns.next().await {
        let name = &format!("w{writer}-{n}");
        let body = &json!({"addr": "127.0.0.1:1", "store_id": format!("store-{name}")});
        let attempt = |api: Api| async move {
            let key = [("Idempotency-Key", name.as_str())];
            let response = api.send("PUT", &format!("/v1/nodes/{name}"), &key, Some(body)).await?;
            assert!(
                [200, 503, 504].contains(&response.status),
                "unexpected response to a write: {response:?}"
            );
            response.ok::<Value>()
        };
        nodes.send(Kind::Write, writer, attempt).await.map_err(anyhow::Error::msg)?;
        acknowledged.lock().unwrap().insert(name.clone());
    }
    Ok(())
}

async fn listed(api: &Api) -> Result<BTreeSet<String>, String> {
    let mut names = BTreeSet::new();
    let mut cursor = String::new();
    loop {
        let page: Value = api.get_as(&format!("/v1/nodes?limit=100&cursor={cursor}")).await?;
        for node in page["nodes"].as_array().ok_or_else(|| page.to_string())? {
            names.insert(node["id"].as_str().ok_or_else(|| node.to_string())?.to_owned());
        }
        match page["next_cursor"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => return Ok(names),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_killed_under_writes_loses_no_acknowledged_write() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let apis: Vec<Api> = (0..cluster.len()).map(|node| cluster.api(node)).collect();
    let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
    let (nodes, mut writers) = (Balancer::new(apis, RETRY), Workload::default());
    for writer in 0..WRITERS {
        writers.spawn(Pace::Unpaced, |turns| {
            register_nodes(nodes.clone(), writer, Arc::clone(&acknowledged), turns)
        });
    }
    for kill in 1..=3 {
        wait_for_writes(nodes.log(), WRITES).await;
        let leader = cluster.wait_for_leader().await;
        let killed = tokio::time::Instant::now();
        cluster.kill(leader);
        let successor = cluster.wait_for_leader().await;
        println!("kill {kill}: n{} after n{}, {:?}", successor + 1, leader + 1, killed.elapsed());
        assert_ne!(successor, leader);
        let before: BTreeSet<String> = acknowledged.lock().unwrap().clone();
        let found = wait_for("the nodes", DEADLINE, async || listed(&cluster.api(successor)).await).await;
        let lost: Vec<&String> = before.difference(&found).collect();
        assert!(lost.is_empty(), "lost with the leader: {lost:?}");
        cluster.spawn(leader);
        cluster.wait_for_leader().await;
    }
    writers.stop().await.unwrap();
    let before = acknowledged.lock().unwrap().clone();
    for node in 0..cluster.len() {
        let found = wait_for("the nodes", DEADLINE, async || listed(&cluster.api(node)).await).await;
        let lost: Vec<&String> = before.difference(&found).collect();
        assert!(lost.is_empty(), "n{} lacks {lost:?}", node + 1);
    }
}
