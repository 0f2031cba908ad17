//! All data nodes are restarted, one after the other, under writes, by a script that waits for health between them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::wire::{Health, HealthReason, HealthStatus, MapShard, ShardMap};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Writers at once.
const WRITERS: usize = 4;

/// What the writers saw.
#[derive(Default)]
struct Seen {
    acknowledged: usize,
    /// The longest that a write took, its repetition included, since this was last asked.
    slowest: Duration,
    /// Writes that were repeated, and why.
    repeated: Vec<String>,
    /// Writes that met an error twice.
    failed: Vec<String>,
}

/// Writes without pause, each vector through the next data node, and where that fails once more through the one behind it.
async fn write_on(writer: usize, apis: Vec<Api>, seen: Arc<Mutex<Seen>>) {
    for n in 0.. {
        let vector = json!({"id": format!("w{writer}-{n}"), "vector": [writer, n, 0, 1]});
        let body = json!({"points": [vector]});
        let write = async |attempt: usize| {
            let api = &apis[(writer + n + attempt) % apis.len()];
            api.post_as::<Value>("/v1/vectors", &body).await.map_err(|why| format!("{}: {why}", api.base()))
        };
        let begun = Instant::now();
        let first = write(0).await;
        let answered = if first.is_ok() { Ok(()) } else { write(1).await.map(|_| ()) };
        let mut seen = seen.lock().unwrap();
        seen.slowest = seen.slowest.max(begun.elapsed());
        seen.repeated.extend(first.err());
        match answered {
            Ok(()) => seen.acknowledged += 1,
            Err(why) => seen.failed.push(why),
        }
    }
}

async fn wait_for_writes(seen: &Mutex<Seen>) {
    let enough = seen.lock().unwrap().acknowledged + 20 * WRITERS;
    wait_for("writes to go on", DEADLINE, async || {
        let count = seen.lock().unwrap().acknowledged;
        if count >= enough { Ok(()) } else { Err(format!("{count} of {enough}")) }
    })
    .await;
}

/// Whether every control node says that the node is missing, and nobody waits for it.
async fn has_left(cluster: &ControlCluster, name: &str) -> Result<(), String> {
    for node in cluster.running() {
        let health: Health = cluster.api(node).get_as("/v1/health").await?;
        let says = |code: &str| {
            let is_named = |why: &HealthReason| why.code == code && why.detail.contains(name);
            health.reasons.iter().any(is_named)
        };
        let is_said = says("nodes_stopped") && says("nodes_down") && !says("heard_by_others");
        if health.status != HealthStatus::Degraded || !is_said {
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

/// `count` control nodes and three data nodes. No lease ends during a test.
async fn start_with_long_lease(count: usize, shards: u32) -> (ControlCluster, [DataNode; 3]) {
    let flags = "--failure-timeout 10m --heartbeat-interval 300ms --election-timeout 3s";
    let flags = flags.split(' ').map(str::to_owned).collect();
    let cluster =
        ControlCluster::start_with(Options { count, flags, ..Options::default().shards(shards) }).await;
    let nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(3).await;
    (cluster, nodes)
}

/// The gateway gave up a forwarded write 300 ms after the hand-over, and returned 504 although the old primary was alive.
#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_stalls_while_it_hands_over_fails_no_write() {
    let (cluster, [slow, gateway, _third]) = start_with_long_lease(1, 24).await;
    let seen = Arc::new(Mutex::new(Seen::default()));
    let mut writers = JoinSet::new();
    for writer in 0..3 * WRITERS {
        writers.spawn(write_on(writer, vec![gateway.api()], Arc::clone(&seen)));
    }
    wait_for_writes(&seen).await;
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
    wait_for_writes(&seen).await;
    writers.shutdown().await;
    assert_eq!(seen.lock().unwrap().repeated, Vec::<String>::new());
}

/// Writes stalled, and health was `healthy` until the lease had run out: the script stopped the next node too early. The lease outlasts
/// this test, so a write that waits for its end fails. tests/upgrade bounds the time of each write.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_data_nodes_by_health_fails_and_stalls_no_write() {
    let (cluster, mut nodes) = start_with_long_lease(3, 12).await;
    let apis: Vec<Api> = nodes.iter().map(DataNode::api).collect();
    let seen = Arc::new(Mutex::new(Seen::default()));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write_on(writer, apis.clone(), Arc::clone(&seen)));
    }
    for node in &mut nodes {
        wait_for_writes(&seen).await;
        seen.lock().unwrap().slowest = Duration::ZERO;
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
        wait_for_writes(&seen).await;
        let slowest = seen.lock().unwrap().slowest;
        println!(
            "{} stopped in {stopped:?}, healthy after {:?}; slowest write {slowest:?}",
            node.name(),
            begun.elapsed()
        );
    }
    writers.shutdown().await;
    let seen = seen.lock().unwrap();
    let refused = seen.repeated.iter().filter(|why| why.contains("ConnectionRefused")).count();
    println!("{} writes, {} repeated, {refused} as nobody listened", seen.acknowledged, seen.repeated.len());
    assert!(seen.failed.is_empty(), "{:#?}", seen.failed);
}
