//! With three copies and the default settings, no single lost or rolled-back disk loses an acknowledged write.

use serde_json::{Value, json};

use super::restored::write;
use super::set_back::copy_directory;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Returns a cluster with one shard that has the vectors `0..8`. The primary's node is the first.
async fn start() -> (ControlCluster, Vec<DataNode>) {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }.shards(1)).await;
    let names = ["d1", "d2", "d3"];
    let mut nodes = Vec::from(names.map(|name| DataNode::start(&cluster, name, None)));
    cluster.wait_for_healthy(3).await;
    write(&nodes[0], 0..8).await;
    let shard = wait_for_shard(&cluster, |shard| shard["min_in_sync"] == 2).await;
    nodes.swap(0, names.iter().position(|name| shard["primary"] == *name).unwrap());
    (cluster, nodes)
}

async fn wait_for_shard(cluster: &ControlCluster, is_due: impl Fn(&Value) -> bool) -> Value {
    wait_for("the shard's state", DEADLINE, async || {
        let shard = cluster.any().get("/v1/shards/0").await?.body;
        if is_due(&shard) { Ok(shard) } else { Err(shard.to_string()) }
    })
    .await
}

fn in_sync(shard: &Value) -> usize {
    shard["in_sync"].as_array().map_or(0, Vec::len)
}

async fn assert_refuses_writes(node: &DataNode) {
    assert_refuses(node, "/v1/vectors", json!({"points": [{"id": "refused", "vector": [1, 2, 3, 4]}]})).await;
}

/// Waits for the error that names the minimum. The request may not succeed meanwhile.
async fn assert_refuses(node: &DataNode, path: &str, body: Value) {
    wait_for("the refusal", DEADLINE, async || {
        let response = node.api().post(path, &body).await?;
        assert_ne!(response.status, 200, "{}", response.body);
        let text = response.body.to_string();
        (response.status == 503 && text.contains("min_in_sync is 2")).then_some(()).ok_or(text)
    })
    .await;
}

async fn assert_has_vectors(node: &DataNode, count: usize) {
    let read = async || node.api().post_as::<Value>("/v1/count", &json!({})).await;
    assert_eq!(wait_for("a count", DEADLINE, read).await["count"], count);
}

/// Regression: the last node acknowledged writes alone, and an operator had to accept their loss.
#[tokio::test(flavor = "multi_thread")]
async fn disk_that_is_lost_while_two_nodes_are_away_loses_no_write() {
    let (cluster, mut nodes) = start().await;
    nodes[2].kill();
    write(&nodes[0], 8..16).await;
    nodes[1].kill();
    wait_for_shard(&cluster, |shard| shard["complete"]["acknowledged_upto"].is_object()).await;
    assert_refuses_writes(&nodes[0]).await;
    // These find nothing to change. That may be the effect of an earlier attempt, which only this disk has.
    assert_refuses(&nodes[0], "/v1/update", json!({"ids": ["absent"], "set": {"a": 1}})).await;
    assert_refuses(&nodes[0], "/v1/delete", json!({"filter": {"$id": "absent"}})).await;
    assert_has_vectors(&nodes[0], 16).await;

    nodes[0].kill();
    nodes[0].wipe();
    nodes[1..].iter_mut().for_each(DataNode::spawn);
    write(&nodes[2], 16..17).await;
    assert_has_vectors(&nodes[2], 17).await;
    nodes[0].spawn();
    cluster.wait_for_healthy(3).await;
}

/// Regression: the primary took a write alone, and then cut the intact copies back to match it.
#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_primary_waits_for_a_complete_copy_even_if_an_outdated_one_returns() {
    let (mut cluster, mut nodes) = start().await;
    nodes[2].kill();
    wait_for_shard(&cluster, |shard| in_sync(shard) == 2).await;
    // Without the control node, no checkpoint covers the next writes.
    cluster.kill(0);
    let snapshot = cluster.folder().join("snapshot");
    nodes[0].process().pause();
    copy_directory(nodes[0].folder(), &snapshot);
    nodes[0].process().resume();
    write(&nodes[0], 8..16).await;
    nodes[..2].iter_mut().for_each(DataNode::kill);
    nodes[0].wipe();
    copy_directory(&snapshot, nodes[0].folder());

    cluster.spawn(0);
    nodes[0].spawn();
    nodes[2].spawn();
    wait_for("health to name the awaited copy", DEADLINE, async || {
        let health = cluster.any().get("/v1/health").await?.body.to_string();
        if health.contains("until they have compared") { Ok(()) } else { Err(health) }
    })
    .await;
    assert_refuses_writes(&nodes[0]).await;
    let count = nodes[0].api().post("/v1/count", &json!({})).await;
    assert!(!count.as_ref().is_ok_and(|response| response.status == 200), "the primary lacks 8 vectors");
    nodes[1].spawn();
    cluster.wait_for_healthy(3).await;
    assert_has_vectors(&nodes[0], 16).await;
}
