//! A data node returns with an earlier state of its disk.

use std::path::{Path, PathBuf};

use ruvector_cluster::unstable::backup;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Health, HealthStatus};
use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

const KEYS: usize = 16;

async fn write(node: &DataNode, prefix: &str) {
    for n in 0..KEYS {
        let write = async || node.write(&format!("{prefix}{n}"), [n as f32, 0.0, 0.0, 0.0]).await;
        wait_for("a write", DEADLINE, write).await;
    }
}

pub(super) fn copy_directory(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Rolls back only the shards' files, so that the stored incarnation is current.
fn start_with_older_shards(node: &mut DataNode, snapshot: &Path) {
    std::fs::remove_dir_all(node.folder().join("shards")).unwrap();
    copy_directory(&snapshot.join("shards"), &node.folder().join("shards"));
    node.spawn();
}

/// Three data nodes with the keys `a…` and `b…`, and a snapshot of the first one's directory that lacks the latter.
async fn written_since_a_snapshot() -> (ControlCluster, Vec<DataNode>, PathBuf) {
    let options = Options { count: 1, ..Options::default().shards(2).flags(&["--replication-factor", "3"]) };
    let cluster = ControlCluster::start_with(options).await;
    let mut nodes: Vec<DataNode> =
        (1..=3).map(|n| DataNode::start(&cluster, &format!("d{n}"), None)).collect();
    cluster.wait_for_healthy(3).await;
    write(&nodes[0], "a").await;
    nodes[0].stop().await;
    let snapshot = cluster.folder().join("snapshot");
    copy_directory(nodes[0].folder(), &snapshot);
    nodes[0].spawn();
    cluster.wait_for_healthy(3).await;
    write(&nodes[0], "b").await;
    (cluster, nodes, snapshot)
}

/// Waits until the replicated state shows that d1 has stored a later incarnation than the snapshot has.
async fn wait_until_restart_is_committed(cluster: &ControlCluster) {
    let (api, d1): (_, NodeId) = (cluster.any(), "d1".parse().unwrap());
    wait_for("the stored incarnation of d1", DEADLINE, async || {
        let response = api.http().get(format!("{}/v1/snapshot", api.base())).send().await;
        let bytes = response.map_err(|error| error.to_string())?.bytes().await.unwrap();
        let state = backup::read_from("the backup", &bytes[..]).map_err(|error| error.to_string())?.state;
        let stored = state.stored_incarnation(&d1);
        let is_current = stored.0 > 1 && stored == state.node(&d1).unwrap().incarnation;
        if is_current { Ok(()) } else { Err(format!("{stored:?}")) }
    })
    .await;
}

/// Waits until health names the rolled-back copies of d1 with this advice.
async fn wait_for_advice(cluster: &ControlCluster, part: &str) -> String {
    wait_for("health to name the copies", DEADLINE, async || {
        let health: Value = cluster.any().get("/v1/health").await?.body;
        let mut reasons = health["reasons"].as_array().into_iter().flatten();
        let reason =
            reasons.find(|reason| reason["code"] == "copies_set_back" && reason["nodes"] == json!(["d1"]));
        let advice =
            reason.and_then(|reason| reason["advice"].as_str()).filter(|advice| advice.contains(part));
        advice.filter(|_| health["status"] == "unavailable").map(str::to_owned).ok_or(health.to_string())
    })
    .await
}

async fn assert_nothing_is_lost(cluster: &ControlCluster, nodes: &[DataNode]) {
    cluster.wait_for_healthy(3).await;
    for key in (0..KEYS).flat_map(|n| [format!("a{n}"), format!("b{n}")]) {
        wait_for(&format!("the vector {key}"), DEADLINE, async || nodes[0].read(&key).await).await;
    }
}

/// Regression: the node became the only primary, the intact copies were aligned to it, and health was `healthy`.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_returns_first_with_an_older_disk_waits_for_the_others() {
    let (mut cluster, mut nodes, snapshot) = written_since_a_snapshot().await;
    wait_until_restart_is_committed(&cluster).await;
    nodes.iter_mut().for_each(DataNode::kill);
    cluster.kill(0);
    nodes[0].wipe();
    copy_directory(&snapshot, nodes[0].folder());
    cluster.spawn(0);
    nodes[0].spawn();
    wait_for_advice(&cluster, "recovers automatically").await;
    nodes[1..].iter_mut().for_each(DataNode::spawn);
    assert_nothing_is_lost(&cluster, &nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_whose_last_in_sync_copy_was_rolled_back_wait_for_an_operator() {
    let (cluster, mut nodes, snapshot) = written_since_a_snapshot().await;
    // Otherwise the last copy to stop stays complete, and takes over.
    let set =
        cluster.any().send("PATCH", "/v1/settings", &[], Some(&json!({"min_in_sync": 1}))).await.unwrap();
    assert_eq!(set.status, 200, "{set:?}");
    nodes[2].stop().await;
    nodes[1].stop().await;
    wait_for("d1 to be the only in-sync copy", DEADLINE, async || {
        let map = cluster.map().await;
        if map.shards.iter().all(|shard| shard.in_sync.len() == 1) { Ok(()) } else { Err(format!("{map:?}")) }
    })
    .await;
    nodes[0].stop().await;
    let current = cluster.folder().join("current");
    copy_directory(nodes[0].folder(), &current);
    start_with_older_shards(&mut nodes[0], &snapshot);
    wait_for_advice(&cluster, "restart the node with it").await;
    // Each copy logs an error before it reports, and a clean stop logs none.
    wait_for("both copies to be reported", DEADLINE, async || {
        let health = cluster.any().get("/v1/health").await?.body.to_string();
        if health.contains("d1 (shards 0, 1)") { Ok(()) } else { Err(health) }
    })
    .await;

    // The up-to-date disk is accepted when it returns.
    nodes[0].stop().await;
    nodes[0].wipe();
    copy_directory(&current, nodes[0].folder());
    nodes[0].spawn();
    for n in 0..KEYS {
        wait_for("a vector", DEADLINE, async || nodes[0].read(&format!("b{n}")).await).await;
    }

    nodes[0].stop().await;
    start_with_older_shards(&mut nodes[0], &snapshot);
    wait_for_advice(&cluster, "Otherwise start").await;
    nodes[1..].iter_mut().for_each(DataNode::spawn);
    for shard in 0..2 {
        let advice = wait_for_advice(&cluster, &format!("force-primary {shard}")).await;
        let health: Health = cluster.any().get_as("/v1/health").await.unwrap();
        assert!(health.status == HealthStatus::Unavailable && advice.contains("has every write"), "{advice}");
        let node = advice.split_once("--node=").unwrap().1.split(' ').next().unwrap();
        let body = json!({"node": node, "accept_data_loss": true});
        cluster.any().post_as::<Value>(&format!("/v1/shards/{shard}/force-primary"), &body).await.unwrap();
    }
    assert_nothing_is_lost(&cluster, &nodes).await;
}
