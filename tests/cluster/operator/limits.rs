//! The settings `min_in_sync` and `memory_watermark`, and graceful stops.

use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::cluster::replication_factor::load;

const VECTOR: [f32; 4] = [1.0, 2.0, 3.0, 4.0];

/// Starts one shard with two copies, which writes both need.
async fn start() -> World {
    let options = Options { count: 1, ..Options::default() }.shards(1).flags(&["--replication-factor", "2"]);
    let cluster = ControlCluster::start_with(options).await;
    let nodes = ["d1", "d2"].map(|name| DataNode::start(&cluster, name, None)).into();
    let mut world = World { cluster, nodes };
    world.cluster.wait_for_healthy(2).await;
    world.until("settings set min_in_sync=2", 0, &["every copy must be in sync"]).await;
    world.run("rebalance pause", 0, &[]).await;
    world.nodes.push(DataNode::start(&world.cluster, "d3", None));
    world.cluster.wait_for_healthy(3).await;
    world
}

/// Waits for the error that names the setting. No write may succeed meanwhile.
async fn assert_no_writes(node: &DataNode) {
    let body = json!({"points": [{"id": "refused", "vector": VECTOR}]});
    wait_for("the refusal", DEADLINE, async || {
        let response = node.api().post("/v1/vectors", &body).await?;
        assert!(response.header("retry-after").is_some(), "{}", response.body);
        let text = response.body.to_string();
        (response.status == 503 && text.contains("min_in_sync is 2")).then_some(()).ok_or(text)
    })
    .await;
}

async fn assert_only_reads(node: &DataNode) {
    assert_no_writes(node).await;
    assert_eq!(node.read("kept").await.unwrap(), VECTOR);
}

#[tokio::test(flavor = "multi_thread")]
async fn minimum_holds_after_a_split_a_stop_a_restart_and_without_the_control_cluster() {
    let mut world = start().await;
    world.run("settings set replication_factor=1", 1, &["min_in_sync 2 would exceed"]).await;
    world.until("shards split 0 --wait", 0, &[]).await;
    world.nodes[0].write("kept", VECTOR).await.unwrap();
    world.nodes[0].stop().await;
    world.until("events --kind node_down", 0, &["d1 stopped gracefully"]).await;
    assert_only_reads(&world.nodes[2]).await;
    assert_eq!(world.reason("below_min_in_sync", true).await.unwrap()["status"], "unavailable");

    world.nodes[0].spawn();
    wait_for("writes to resume", DEADLINE, async || world.nodes[2].write("kept", VECTOR).await).await;
    world.cluster.wait_for_healthy(3).await;
    let log = world.nodes[0].process().log();
    assert!(!log.contains("cannot notify") && !log.contains("without the control cluster"), "{log}");

    world.nodes[1].kill();
    assert_only_reads(&world.nodes[0]).await;
    world.cluster.kill(0);
    world.nodes[0].process().wait_for_log("without the control cluster").await;
    assert_no_writes(&world.nodes[2]).await;
    // The primary can't know whether d2's complete copy has replaced it, so only stale reads go on.
    let stale = world.nodes[2].api().get("/v1/vectors/kept?consistency=stale").await.unwrap();
    assert_eq!(stale.status, 200, "{}", stale.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_and_handovers_at_the_minimum_fail_no_write() {
    let (world, stop) = (start().await, CancellationToken::new());
    world.run("rebalance resume", 0, &[]).await;
    wait_for("d3 to serve", DEADLINE, async || world.nodes[2].write("v0", VECTOR).await).await;
    let drains = async {
        for node in ["d1", "d2"] {
            world.run(&format!("nodes drain {node} --wait"), 0, &["safe to stop"]).await;
            world.run(&format!("nodes undrain {node}"), 0, &[]).await;
        }
        let mut waiting = world.spawn("nodes maintenance d3 1m --wait");
        read_until(&mut BufReader::new(waiting.stderr.as_mut().unwrap()), "min_in_sync is 2").await;
        stop.cancel();
    };
    assert!(tokio::join!(load(&world.nodes, &stop), drains).0 > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_that_inherits_a_minimum_equal_to_its_factor_warns() {
    let world = start().await;
    let warning = "min_in_sync equals the replication factor of 2, so one stopped data node blocks writes";
    world.run("collections create cache --dimensions 4 --shards 1 --no-wait", 0, &[warning]).await;
    world.run("settings set min_in_sync=auto --all-collections", 0, &["which had min_in_sync=2"]).await;
    let cache = world.json("collections show cache").await;
    assert_eq!((&cache["min_in_sync_mode"], cache.get("warnings")), (&json!("auto"), None));
}

#[tokio::test(flavor = "multi_thread")]
async fn low_memory_and_older_data_nodes_are_named() {
    let world = start().await;
    world.run("settings set memory_watermark=0.001 split_bytes=1", 0, &["0.1%"]).await;
    world.nodes[0].write("kept", VECTOR).await.unwrap();
    world.until("health", 0, &["[memory_watermark]", "d3 (", "[splits_lack_memory]"]).await;
    world.run("shards explain 0 -o json", 0, &["low_memory"]).await;
    world.run("shards split 0", 1, &["lacks the memory"]).await;
    world.run("nodes drain d1", 1, &["give d3 more memory"]).await;

    let (api, old) = (world.cluster.any(), DataNode::prepare(&world.cluster, "old"));
    api.put_as::<Value>("/v1/nodes/old", &json!({"addr": old.addr(), "store_id": "s"})).await.unwrap();
    let heartbeat = json!({"incarnation": 1, "installed_revision": 0});
    api.post_as::<Value>("/v1/nodes/old/heartbeat", &heartbeat).await.unwrap();
    assert_eq!(world.reason("min_in_sync_not_enforced", true).await.unwrap()["nodes"], json!(["old"]));
}
