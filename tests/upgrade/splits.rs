//! Splits beside released data nodes. Those that can't split block a cluster's first split, and are rejected after it.

use std::path::Path;

use serde_json::{Value, json};

use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for};

const VECTORS: usize = 40;

/// Splits `shard`, waits for the cut, and returns the id of the new shard.
pub(crate) async fn split(control: &Api, shard: u64) -> u64 {
    let path = format!("/v1/shards/{shard}");
    let before: Value = control.get_as(&path).await.unwrap();
    let earlier = before["into"].as_array().map_or(0, Vec::len);
    let key = format!("split-{shard}-{earlier}");
    wait_for("the split to be accepted", DEADLINE, async || {
        let headers = [("Idempotency-Key", key.as_str())];
        control.send("POST", &format!("{path}/split"), &headers, Some(&json!({}))).await?.ok::<Value>()
    })
    .await;
    wait_for("the cut", DEADLINE, async || {
        let now: Value = control.get_as(&path).await?;
        now["into"][earlier].as_u64().ok_or_else(|| now.to_string())
    })
    .await
}

async fn one_shard(copies: &str) -> ControlCluster {
    let options = Options { count: 1, ..Options::default() }.shards(1);
    ControlCluster::start_with(options.flags(&["--replication-factor", copies])).await
}

pub(super) fn start_released(cluster: &ControlCluster, name: &str, release: &Path) -> DataNode {
    let mut node = DataNode::prepare(cluster, name);
    node.spawn_program(&release.join("vector-node"), &[]);
    node
}

async fn write(node: &DataNode) {
    for n in 0..VECTORS {
        node.write(&format!("v{n}"), [n as f32; 4]).await.unwrap();
    }
}

async fn assert_split_is_blocked(cluster: &ControlCluster) {
    let refused = cluster.any().post("/v1/shards/0/split", &json!({})).await.unwrap();
    assert_eq!((refused.status, &refused.body["code"]), (409, &json!("conflict")), "{refused:?}");
    let detail = refused.body["detail"].as_str().unwrap();
    assert!(detail.contains(": released.") && detail.contains("0.1.7 or later"), "{detail}");
}

/// Requires the node to have two copies, which together have each vector once.
async fn assert_has_halves(node: &DataNode) {
    wait_for("both halves", DEADLINE, async || {
        let stats: Value = node.api().get_as("/v1/stats").await?;
        let copies = stats["shards"].as_array().unwrap();
        let stored: u64 = copies.iter().filter_map(|copy| copy["vectors"].as_u64()).sum();
        if (copies.len(), stored) == (2, VECTORS as u64) { Ok(()) } else { Err(stats.to_string()) }
    })
    .await;
    for n in 0..VECTORS {
        assert_eq!(node.read(&format!("v{n}")).await, Ok(vec![n as f32; 4]));
    }
}

/// Requires the node to log `message` and to exit.
pub(super) async fn assert_exits_with(node: &mut DataNode, message: &str) {
    node.process().wait_for_log(message).await;
    wait_for("the exit", DEADLINE, async || if node.is_alive() { Err("it still runs") } else { Ok(()) })
        .await;
    println!(
        "{}: {}",
        node.name(),
        node.process().log().lines().rfind(|line| line.contains(message)).unwrap()
    );
    node.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_data_node_blocks_the_first_split_and_cannot_return_after_it() {
    for release in super::sampled_releases().into_iter().filter(|release| !super::can_split(release)) {
        let cluster = one_shard("2").await;
        let mut old = start_released(&cluster, "released", &release);
        let new = DataNode::start(&cluster, "current", None);
        cluster.wait_for_healthy(2).await;
        write(&old).await;
        assert_split_is_blocked(&cluster).await;
        old.kill();
        wait_for("the node to be down", DEADLINE, async || {
            let node: Value = cluster.any().get_as("/v1/nodes/released").await?;
            if node["status"] == "down" { Ok(()) } else { Err(node.to_string()) }
        })
        .await;
        assert_split_is_blocked(&cluster).await;

        // The rejected splits have not locked the release out.
        old.spawn_program(&release.join("vector-node"), &[]);
        wait_for("a write", DEADLINE, async || old.write("v0", [0.0; 4]).await).await;
        cluster.wait_for_healthy(2).await;

        old.stop().await;
        old.spawn();
        split(&cluster.any(), 0).await;
        assert_has_halves(&old).await;
        assert_has_halves(&new).await;

        let mut late = start_released(&cluster, "late", &release);
        assert_exits_with(&mut late, "run vector-node 0.1.7 or later").await;
        assert_eq!(cluster.any().get("/v1/nodes/late").await.unwrap().status, 404);

        old.stop().await;
        old.spawn_program(&release.join("vector-node"), &[]);
        assert_exits_with(&mut old, "has format 3, newer than this build understands").await;
        old.spawn();
        assert_has_halves(&old).await;
    }
}

/// A down node without copies doesn't block the split. It was not restarted, so it returns with a heartbeat and no registration.
#[tokio::test(flavor = "multi_thread")]
async fn a_released_data_node_that_was_paused_during_the_first_split_exits() {
    for release in super::sampled_releases().into_iter().filter(|release| !super::can_split(release)) {
        let cluster = one_shard("1").await;
        let new = DataNode::start(&cluster, "current", None);
        cluster.wait_for_healthy(1).await;
        write(&new).await;
        let mut old = start_released(&cluster, "released", &release);
        cluster.wait_for_healthy(2).await;
        old.process().pause();
        split(&cluster.any(), 0).await;
        old.process().resume();
        assert_exits_with(&mut old, "run vector-node 0.1.7 or later").await;
        assert_has_halves(&new).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_and_current_data_nodes_split_a_shard_together() {
    for release in super::sampled_releases().into_iter().filter(|release| super::can_split(release)) {
        let cluster = one_shard("2").await;
        let mut old = start_released(&cluster, "released", &release);
        let new = DataNode::start(&cluster, "current", None);
        cluster.wait_for_healthy(2).await;
        write(&old).await;
        split(&cluster.any(), 0).await;
        assert_has_halves(&old).await;
        assert_has_halves(&new).await;

        old.stop().await;
        old.spawn();
        assert_has_halves(&old).await;
    }
}
