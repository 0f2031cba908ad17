//! Clusters stay isolated although their nodes share addresses and names.

use std::path::Path;

use ruvector_cluster_protocol::wire::{ClusterView, Health};
use serde_json::json;

use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

fn one_control_node(copies: &str) -> Options {
    Options { count: 1, ..Options::default().shards(8).flags(&["--replication-factor", copies]) }
}

/// Writes `prefix0` to `prefix{count}`, each with `mark` as its first component.
async fn write(node: &DataNode, prefix: &str, mark: f32, count: usize) {
    for n in 0..count {
        let write = async || node.write(&format!("{prefix}{n}"), [mark, n as f32, 0.0, 0.0]).await;
        wait_for("a write", DEADLINE, write).await;
    }
}

/// Returns the directories of all copies under `folder`.
fn copies(folder: &Path) -> Vec<std::ffi::OsString> {
    let mut names: Vec<_> =
        std::fs::read_dir(folder.join("shards")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    names
}

/// Regression: the new cluster deleted the old one's copies, and reported itself healthy.
#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_gets_no_copies_of_the_lost_one_it_replaces() {
    let mut cluster = ControlCluster::start_with(one_control_node("2")).await;
    let mut nodes: Vec<DataNode> =
        (1..=3).map(|n| DataNode::start(&cluster, &format!("d{n}"), None)).collect();
    cluster.wait_for_healthy(3).await;
    write(&nodes[0], "k", 1.0, 20).await;
    let lost: ClusterView = cluster.any().get_as("/v1/cluster").await.unwrap();
    for node in &mut nodes {
        node.stop().await;
    }
    let held: Vec<_> = nodes.iter().map(|node| copies(node.folder())).collect();

    cluster.kill(0);
    let aside = cluster.folder().join("aside");
    std::fs::rename(cluster.data_dir(0), &aside).unwrap();
    cluster.spawn(0);
    cluster.wait_for_leader().await;
    nodes.iter_mut().for_each(DataNode::spawn);
    wait_for("health to name the nodes, their cluster and the remedy", DEADLINE, async || {
        let health: Health = cluster.any().get_as("/v1/health").await?;
        let reason = health.reasons.iter().find(|reason| reason.code == "foreign_data_nodes");
        let detail = reason.map_or("", |reason| reason.detail.as_str());
        let is_named = ["d1", "d2", "d3", lost.cluster_id.as_str(), "backup", "empty data directories"];
        if is_named.iter().all(|word| detail.contains(word)) { Ok(()) } else { Err(format!("{health:?}")) }
    })
    .await;
    let taken_in = cluster.any().get("/v1/nodes").await.unwrap();
    assert_eq!(taken_in.body["nodes"], json!([]));
    for node in &nodes {
        wait_for("the node's log to name the cluster and the remedy", DEADLINE, async || {
            let log = node.process().log();
            let is_named = log.contains(&lost.cluster_id) && log.contains("snapshot restore");
            if is_named { Ok(()) } else { Err(log) }
        })
        .await;
    }

    // The old cluster returns, as after a restore, and still has all its data.
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    std::fs::rename(&aside, cluster.data_dir(0)).unwrap();
    cluster.spawn(0);
    cluster.wait_for_healthy(3).await;
    for n in 0..20 {
        wait_for("a read", DEADLINE, async || nodes[0].read(&format!("k{n}")).await).await;
    }
    for (node, held) in nodes.iter().zip(held) {
        assert_eq!(copies(node.folder()), held);
    }
}

/// Regression: the other cluster served reads, and stored acknowledged writes.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_another_cluster_took_over_gets_neither_reads_nor_writes() {
    let ours = ControlCluster::start_with(one_control_node("2")).await;
    let theirs = ControlCluster::start_with(one_control_node("1")).await;
    let mut nodes: Vec<DataNode> = (1..=3).map(|n| DataNode::start(&ours, &format!("d{n}"), None)).collect();
    ours.wait_for_healthy(3).await;
    let mut other = DataNode::start(&theirs, "d1", None);
    theirs.wait_for_healthy(1).await;
    write(&nodes[1], "k", 1.0, 20).await;
    write(&other, "k", -1.0, 20).await;

    other.stop().await;
    nodes[0].kill();
    // The node restarts on its own files, at the address of the other cluster's d1.
    let other = DataNode::start_in_place_of(&nodes[0], &theirs, "d1");
    let mut acknowledged = Vec::new();
    wait_for("another node to lead what the dead one led", DEADLINE * 2, async || {
        let n = acknowledged.len();
        if nodes[1 + n % 2].write(&format!("w{n}"), [1.0, 0.0, 0.0, 0.0]).await.is_ok() {
            acknowledged.push(format!("w{n}"));
        }
        let read = nodes[2].read(&format!("k{}", n % 20)).await;
        assert!(read.as_ref().map_or(true, |vector| vector[0] > 0.0), "{read:?} is of the other cluster");
        let map = ours.map().await;
        let d1 = ruvector_cluster::NodeId::from("d1");
        let is_led =
            map.shards.iter().all(|shard| shard.primary.as_ref().is_some_and(|id| id.as_str() != d1));
        if is_led && acknowledged.len() >= 20 { Ok(()) } else { Err(format!("{map:?}")) }
    })
    .await;
    theirs.wait_for_healthy(1).await;
    for id in &acknowledged {
        wait_for("an acknowledged vector", DEADLINE, async || nodes[1].read(id).await).await;
        assert!(other.read(id).await.is_err(), "{id} landed in the other cluster");
    }
}
