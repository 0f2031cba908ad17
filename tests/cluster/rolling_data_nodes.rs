//! Restarts all data nodes one after another, under writes, as a script would that waits for health after each.

use std::time::Duration;

use ruvector_cluster_protocol::wire::{Health, HealthReason, HealthStatus, MapShard, ShardMap};
use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::requests::RequestLog;
use ruvector_cluster_witness::workload::{Pace, Workload};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for, wait_for_writes};

/// The number of concurrent writers.
const WRITERS: usize = 4;

/// The number of writes that show that the cluster still serves.
const WRITES: usize = 20 * WRITERS;

/// Starts writers that send each vector to the next data node, without pausing, and retry once.
fn start_writers(count: usize, apis: Vec<Api>) -> (Workload, RequestLog) {
    let (nodes, mut writers) = (Balancer::new(apis, Retry::Once), Workload::default());
    for writer in 0..count {
        let nodes = nodes.clone();
        writers.spawn(Pace::Unpaced, async move |mut turns| {
            while let Some(n) = turns.next().await {
                let point = json!({"id": format!("w{writer}-{n}"), "vector": [writer, n, 0, 1]});
                nodes.request(writer + n, Operation::write_point(point)).await;
            }
            Ok(())
        });
    }
    (writers, nodes.log().clone())
}

/// Checks that every control node reports the node as stopped, and that no shard waits for it.
async fn has_left(cluster: &ControlCluster, name: &str) -> Result<(), String> {
    for node in cluster.running() {
        let health: Health = cluster.api(node).get_as("/v1/health").await?;
        let has_reason = |code: &str| {
            let is_named = |why: &HealthReason| why.code == code && why.detail.contains(name);
            health.reasons.iter().any(is_named)
        };
        let is_reported =
            has_reason("nodes_stopped") && has_reason("nodes_down") && !has_reason("heard_by_others");
        if health.status != HealthStatus::Degraded || !is_reported {
            return Err(format!("{health:?}"));
        }
    }
    let map: ShardMap = cluster.map().await;
    let is_free = |row: &&MapShard| {
        let is_led = row.primary.as_ref().is_some_and(|primary| primary.as_str() != name);
        is_led && !row.in_sync.iter().any(|node| node.as_str() == name)
    };
    match map.shards.iter().find(|row| !is_free(row)) {
        Some(row) => Err(format!("{row:?}")),
        None => Ok(()),
    }
}

/// Starts `count` control nodes and three data nodes. No lease expires during a test.
async fn start_with_long_lease(count: usize, shards: u32) -> (ControlCluster, [DataNode; 3]) {
    let flags = "--failure-timeout 10m --heartbeat-interval 300ms --election-timeout 3s";
    let flags = flags.split(' ').map(str::to_owned).collect();
    let cluster =
        ControlCluster::start_with(Options { count, flags, ..Options::default().shards(shards) }).await;
    let nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(3).await;
    (cluster, nodes)
}

/// Regression: the gateway abandoned a forwarded write 300 ms after the hand-over, and returned 504 although the old primary was
/// alive.
#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_stalls_while_it_hands_over_fails_no_write() {
    let (cluster, [slow, gateway, _third]) = start_with_long_lease(1, 24).await;
    let (writers, log) = start_writers(3 * WRITERS, vec![gateway.api()]);
    wait_for_writes(&log, WRITES).await;
    let maintenance = json!({"duration_ms": 600_000});
    cluster.any().post_as::<Value>("/v1/nodes/d1/maintenance", &maintenance).await.unwrap();
    wait_for("d1 to hand over", DEADLINE * 2, async || {
        slow.process().pause();
        tokio::time::sleep(Duration::from_millis(450)).await;
        slow.process().resume();
        tokio::time::sleep(Duration::from_millis(75)).await;
        let node: Value = cluster.any().get_as("/v1/nodes/d1").await?;
        if node["primaries"] == 0 { Ok(()) } else { Err(node.to_string()) }
    })
    .await;
    wait_for_writes(&log, WRITES).await;
    writers.stop().await.unwrap();
    assert!(log.failures().is_empty(), "{:#?}", log.failures());
}

/// Regression: writes stalled while health stayed `healthy` until the lease expired, so the script stopped the next node too early.
/// The lease outlasts this test, so a write that waits for its expiry fails. tests/upgrade bounds the latency of each write.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_data_nodes_by_health_fails_and_stalls_no_write() {
    let (cluster, mut nodes) = start_with_long_lease(3, 12).await;
    let (writers, log) = start_writers(WRITERS, nodes.iter().map(DataNode::api).collect());
    for node in &mut nodes {
        wait_for_writes(&log, WRITES).await;
        let begun = Instant::now();
        node.stop().await;
        let stopped = begun.elapsed();
        has_left(&cluster, node.name()).await.unwrap();
        node.spawn();
        let healthy: Health =
            cluster.any().get_as("/v1/health?wait_for=healthy&wait_ms=30000").await.unwrap();
        assert_eq!((healthy.status, healthy.healthy_nodes), (HealthStatus::Healthy, 3), "{healthy:?}");
        let map: ShardMap = cluster.map().await;
        assert!(map.shards.iter().all(|row| row.in_sync.len() == 3), "{map:?}");
        wait_for_writes(&log, WRITES).await;
        let slowest = log.max_latency(begun..);
        println!(
            "{} stopped in {stopped:?}, healthy after {:?}; slowest write {slowest:?}",
            node.name(),
            begun.elapsed()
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
