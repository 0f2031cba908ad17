//! A data node that is starved of CPU is named and set aside, and returns once it has recovered.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Writes and reads through `node`, for ever. A read must return the last acknowledged write.
async fn keep_busy(node: &DataNode) -> Infallible {
    let mut count = 0_u16;
    loop {
        count += 1;
        let (id, vector) = (format!("k{}", count % 32), [1.0, f32::from(count), 0.0, 0.0]);
        wait_for("a write", DEADLINE, async || node.write(&id, vector).await).await;
        assert_eq!(wait_for("a read", DEADLINE, async || node.read(&id).await).await, vector);
        sleep(Duration::from_millis(20)).await;
    }
}

/// Lets `node` run for a quarter of the time, for ever.
async fn starve(node: &DataNode) -> Infallible {
    loop {
        node.process().pause();
        sleep(Duration::from_millis(300)).await;
        node.process().resume();
        sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_until(cluster: &ControlCluster, path: &str, holds: impl Fn(&Value) -> bool) {
    // Every control node responds alike.
    for control in cluster.running() {
        wait_for(path, DEADLINE, async || {
            let body: Value = cluster.api(control).get_as(path).await?;
            if holds(&body) { Ok(()) } else { Err(body.to_string()) }
        })
        .await;
    }
}

async fn wait_for_readiness(node: &DataNode, expected: bool) {
    wait_for("the node's readiness", DEADLINE, async || {
        let status = node.api().get("/readyz").await?.status;
        if status == if expected { 200 } else { 503 } { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

fn any(list: &Value, holds: impl Fn(&Value) -> bool) -> bool {
    list.as_array().unwrap().iter().any(holds)
}

#[tokio::test(flavor = "multi_thread")]
async fn starved_node_is_set_aside_until_it_has_recovered() {
    // The leader sets a node aside only while all others are fast.
    let _alone = crate::ALONE.lock().await;
    let options = Options::default().shards(3);
    let cluster = ControlCluster::start_with(options).await;
    let nodes: Vec<DataNode> = (1..=3).map(|n| DataNode::start(&cluster, &format!("d{n}"), None)).collect();
    cluster.wait_for_healthy(3).await;
    let has_d3 = |shard: &Value| any(&shard["in_sync"], |node| node == "d3");
    let is_slow = |reason: &Value| reason["code"] == "node_slow" && reason["nodes"][0] == "d3";
    let set_aside = async {
        wait_until(&cluster, "/v1/health", |health| any(&health["reasons"], is_slow)).await;
        let is_aside = |node: &Value| node["slow"]["set_aside"] == true && node["primaries"] == 0;
        wait_until(&cluster, "/v1/nodes/d3", is_aside).await;
        wait_until(&cluster, "/v1/shards", |page| !any(&page["shards"], has_d3)).await;
        wait_for_readiness(&nodes[2], false).await;
        let mut show = tokio::process::Command::new(program("ruvector-cluster"));
        let shown = show.args(["nodes", "show", "d3", "--url", &cluster.addrs()]).output().await.unwrap();
        let shown = String::from_utf8(shown.stdout).unwrap();
        assert!(shown.contains(", set aside") && shown.contains("until it has been fast"), "{shown}");
    };
    let scenario = async {
        tokio::select! { () = set_aside => {}, never = starve(&nodes[2]) => match never {} }
        nodes[2].process().resume();
        let has_recovered =
            |event: &Value| event["detail"].as_str().unwrap().ends_with("waits for it any more");
        wait_until(&cluster, "/v1/events?kind=node_readmitted", |page| any(&page["events"], has_recovered))
            .await;
        cluster.wait_for_healthy(3).await;
        wait_until(&cluster, "/v1/nodes/d3", |node| node["slow"].is_null()).await;
        wait_for_readiness(&nodes[2], true).await;
    };
    tokio::select! { () = scenario => {}, never = keep_busy(&nodes[0]) => match never {} }
}
