//! The failure timeout changes on a running cluster.

use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

async fn set(cluster: &ControlCluster, timeout_ms: u64) -> Value {
    let change = json!({ "failure_timeout_ms": timeout_ms });
    wait_for("the change", DEADLINE, async || {
        cluster.any().send("PATCH", "/v1/settings", &[], Some(&change)).await?.ok::<Value>()
    })
    .await
}

async fn wait_for_field(cluster: &ControlCluster, node: usize, path: &str, field: &str, expected: Value) {
    wait_for(field, DEADLINE, async || {
        let body: Value = cluster.api(node).get_as(path).await?;
        if body[field] == expected { Ok(()) } else { Err(body.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn control_nodes_with_the_old_flag_restart_and_join_after_a_change() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    assert_eq!(set(&cluster, 60_000).await["longest_failure_timeout_ms"], 60_000);

    cluster.kill(0);
    cluster.spawn(0);
    let joined = cluster.add();
    cluster.spawn(joined);
    for node in [0, joined] {
        wait_for_field(&cluster, node, "/v1/cluster", "lease_ms", json!(48_000)).await;
    }
    cluster.process(joined).wait_for_log("--failure-timeout 60000ms, not 2500ms").await;

    let too_short = json!({"failure_timeout_ms": 700});
    let refused = cluster.api(joined).send("PATCH", "/v1/settings", &[], Some(&too_short)).await.unwrap();
    assert!(
        refused.body["detail"].as_str().unwrap().contains("2.5 heartbeat intervals of 300 ms"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lowered_timeout_comes_into_force_under_the_next_leader() {
    let options = Options::default().shards(1).flags(&["--replication-factor", "1"]);
    let mut cluster = ControlCluster::start_with(options).await;
    let mut node = DataNode::start(&cluster, "d1", None);
    cluster.wait_for_healthy(1).await;
    set(&cluster, 6_000).await;
    assert_eq!(set(&cluster, 3_000).await["failure_timeout_ms"], 3_000);

    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader);
    let next = cluster.wait_for_leader().await;
    wait_for_field(&cluster, next, "/v1/settings", "longest_failure_timeout_ms", json!(3_000)).await;
    node.kill();
    wait_for_field(&cluster, next, "/v1/nodes/d1", "status", json!("down")).await;
}
