//! The replication factor changes under clients that never retry.

use ruvector_cluster_protocol::wire::{ClusterView, MapShard, ShardMap};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::cluster::restored::{back_up, lose_and_restore};
use crate::support::data::DIMENSIONS;
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

const SHARDS: u32 = 8;

fn vector(n: usize) -> [f32; DIMENSIONS] {
    [n as f32, 1.0, 2.0, 3.0]
}

/// Writes, reads and searches through different nodes until `stop`. Returns the number of written vectors.
pub(crate) async fn load(nodes: &[DataNode], stop: &CancellationToken) -> usize {
    let mut n = 0;
    while !stop.is_cancelled() {
        let (id, node) = (format!("v{n}"), |step: usize| &nodes[(n + step) % nodes.len()]);
        node(0).write(&id, vector(n)).await.unwrap();
        assert_eq!(node(1).read(&id).await.unwrap(), vector(n));
        let found: Value =
            node(2).api().post_as("/v1/search", &json!({"vector": vector(n), "k": 1})).await.unwrap();
        assert_eq!(found["results"][0]["id"], id, "{found}");
        n += 1;
    }
    n
}

/// Sets the factor, and waits until the data nodes hold exactly that many copies of each shard.
async fn change(cluster: &ControlCluster, nodes: &[DataNode], factor: usize) {
    let api = cluster.api(cluster.wait_for_leader().await);
    let before = cluster.map().await.revision;
    let set =
        api.send("PATCH", "/v1/settings", &[], Some(&json!({"replication_factor": factor}))).await.unwrap();
    assert_eq!(set.body["replication_factor"], factor, "{}", set.body);
    for path in ["/v1/settings", "/v1/map", "/v1/cluster", "/v1/status"] {
        assert_eq!(api.get_as::<Value>(path).await.unwrap()["replication_factor"], factor, "{path}");
    }
    let watch = format!("/v1/watch?from={before}");
    assert_eq!(api.send("GET", &watch, &[("accept", "application/json")], None).await.unwrap().status, 410);
    wait_for(&format!("{factor} copies of each shard"), DEADLINE * 2, async || {
        let map: ShardMap = api.get_as("/v1/map").await?;
        let mut held = 0;
        for node in nodes {
            held += node.api().get_as::<Value>("/v1/stats").await?["shards"].as_array().unwrap().len();
        }
        let is_done = |row: &MapShard| row.in_sync.len() == factor && row.replicas.len() + 1 == factor;
        let all_done = map.shards.iter().all(is_done) && held == factor * SHARDS as usize;
        all_done.then_some(()).ok_or_else(|| format!("{held} copies are held: {map:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_factor_rises_and_falls_without_a_failed_request() {
    let options = Options::default().shards(SHARDS).flags(&["--replication-factor", "2"]);
    let cluster = ControlCluster::start_with(options).await;
    let nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(3).await;
    let stop = CancellationToken::new();
    let changes = async {
        wait_for("vectors to copy", DEADLINE, async || nodes[0].read("v50").await).await;
        for factor in [3, 2, 1, 2] {
            change(&cluster, &nodes, factor).await;
        }
        stop.cancel();
    };
    let (written, ()) = tokio::join!(load(&nodes, &stop), changes);
    let counted: Value = nodes[0].api().post_as("/v1/count", &json!({})).await.unwrap();
    assert_eq!(counted["count"], written);
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_deletes_the_copies_above_the_backups_factor_only_with_consent() {
    let mut cluster =
        ControlCluster::start_with(Options::default().shards(SHARDS).flags(&["--replication-factor", "1"]))
            .await;
    let nodes = ["d1", "d2"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(2).await;
    let backup = cluster.folder().join("backup.snapshot");
    back_up(&cluster.any(), &backup).await;
    let before: ClusterView = cluster.any().get_as("/v1/cluster").await.unwrap();
    change(&cluster, &nodes, 2).await;
    lose_and_restore(&mut cluster, &backup, &before);
    (0..3).for_each(|node| cluster.spawn(node));
    wait_for("a surplus copy of each shard", DEADLINE, async || {
        let dry_run: Value = cluster.api(0).post_as("/v1/cluster/resume", &json!({"dry_run": true})).await?;
        (dry_run["surplus_copies"] == SHARDS).then_some(()).ok_or_else(|| dry_run.to_string())
    })
    .await;
    let resume = async |more: &[&str]| {
        let mut command = Command::new(program("ruvector-cluster"));
        command.args(["cluster", "resume", "--url", &cluster.addrs()]).args(more).output().await.unwrap()
    };
    let refused = resume(&[]).await;
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(2) && text.contains("deletes the intact copies"), "{text}");
    let dry_run: Value =
        cluster.api(0).post_as("/v1/cluster/resume", &json!({"dry_run": true})).await.unwrap();
    assert_eq!(dry_run["suspended"], true);
    let resumed = resume(&["--yes"]).await;
    assert!(resumed.status.success(), "{resumed:?}");
}
