//! Splits beside a data node of the last release.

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

#[tokio::test(flavor = "multi_thread")]
async fn released_and_current_data_nodes_split_a_shard_together() {
    let Some(release) = super::last_release() else { return };
    let options = Options { count: 1, ..Options::default() }.shards(1);
    let cluster = ControlCluster::start_with(options.flags(&["--replication-factor", "2"])).await;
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
