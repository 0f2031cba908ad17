//! Restarts all control nodes one after another, under writes. A client that retries once sees no error.

use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::workload::{Pace, Turns, Workload};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::support::{Api, ControlCluster, DEADLINE, Options, wait_for, wait_for_writes};

/// The number of concurrent writers.
const WRITERS: usize = 8;

/// Edits a node's labels through each control node in turn. A retry has the same idempotency key.
async fn edit_labels(nodes: Balancer<Api>, writer: usize, mut turns: Turns) -> anyhow::Result<()> {
    while let Some(n) = turns.next().await {
        let edit = Operation::write(
            "PATCH",
            format!("/v1/nodes/d{writer}"),
            json!({"labels": {"n": n.to_string()}}),
        );
        nodes.request(writer + n, edit.with_key(format!("{writer}-{n}"))).await;
    }
    Ok(())
}

async fn restart(cluster: &mut ControlCluster, node: usize) {
    cluster.process(node).stop(DEADLINE).await;
    cluster.forget(node);
    cluster.spawn(node);
    let api = cluster.api(node);
    wait_for("the node to be ready", DEADLINE, async || api.get("/readyz").await?.ok::<Value>()).await;
    cluster.wait_for_leader().await;
}

/// The pauses are printed and not asserted, since a machine that runs other tests may hold a process up for longer.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_one_retry_sees_no_error_while_all_control_nodes_restart() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let apis: Vec<Api> = (0..cluster.len()).map(|node| cluster.api(node)).collect();
    for writer in 0..WRITERS {
        let body = json!({"addr": "127.0.0.1:1", "store_id": format!("store-{writer}")});
        let path = format!("/v1/nodes/d{writer}");
        wait_for("a registration", DEADLINE, async || apis[0].put_as::<Value>(&path, &body).await).await;
    }
    let (nodes, mut writers) = (Balancer::new(apis, Retry::Once), Workload::default());
    for writer in 0..WRITERS {
        writers.spawn(Pace::Unpaced, |turns| edit_labels(nodes.clone(), writer, turns));
    }
    let log = nodes.log();
    // The documented order restarts the leader last.
    let last = cluster.wait_for_leader().await;
    for node in [(last + 1) % 3, (last + 2) % 3, last] {
        wait_for_writes(log, 10 * WRITERS).await;
        let leads = cluster.wait_for_leader().await == node;
        let begun = Instant::now();
        restart(&mut cluster, node).await;
        wait_for_writes(log, 10 * WRITERS).await;
        let (pause, at) = log.longest_gap(begun..).map(|(pause, at)| (pause, at - begun)).unwrap();
        println!(
            "n{} restarted (leader: {leads}): writes paused for {pause:?}, {at:?} after SIGTERM",
            node + 1
        );
    }
    writers.stop().await.unwrap();
    let failures = log.failures();
    let refused = failures.iter().filter(|failure| failure.description.contains("ConnectionRefused")).count();
    println!(
        "{} writes, {} retries, {refused} of them after a refused connection",
        log.total(),
        failures.len()
    );
    assert_eq!(log.errors(), Vec::<String>::new());
}
