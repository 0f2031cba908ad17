//! Every view of every control node shows the same status of a shard.

use ruvector_cluster_protocol::wire::Trouble;
use serde_json::{Value, json};

use crate::support::http::Api;
use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

/// Checks that each view has `status` for the cluster's only shard.
async fn check_views(api: &Api, status: &str) -> Result<(), String> {
    let filtered = format!("/v1/shards?status={status}");
    let views = [
        ("/v1/route?key=a", "/status".to_owned(), json!(status)),
        ("/v1/shards", "/shards/0/status".to_owned(), json!(status)),
        (filtered.as_str(), "/shards/0/id".to_owned(), json!(0)),
        ("/v1/shards/0", "/status".to_owned(), json!(status)),
        ("/v1/health", format!("/shards/{status}"), json!(1)),
        ("/v1/health?collection=default", format!("/shards/{status}"), json!(1)),
        ("/v1/status", format!("/health/shards/{status}"), json!(1)),
        ("/v1/collections", format!("/collections/0/health/shards/{status}"), json!(1)),
        ("/v1/statuses", String::new(), if status == "active" { json!({}) } else { json!({status: [0]}) }),
    ];
    for (path, pointer, expected) in views {
        let body: Value = api.get_as(path).await?;
        if body.pointer(&pointer) != Some(&expected) {
            return Err(format!("{path}: {body}"));
        }
    }
    let routes: Value = api.post_as("/v1/route", &json!({"keys": ["a"]})).await?;
    if routes["routes"][0]["status"] != status {
        return Err(routes.to_string());
    }
    let response = api.http().get(format!("{}/metrics", api.base())).send().await.unwrap();
    let metrics = response.text().await.unwrap();
    for series in ["shards{", "collection_shards{collection=\"default\","] {
        let line = format!("ruvector_cluster_{series}status=\"{status}\"}} 1");
        if !metrics.contains(&line) {
            return Err(format!("the metrics lack {line}"));
        }
    }
    Ok(())
}

async fn wait_for_status(cluster: &ControlCluster, status: &str) {
    for node in cluster.running() {
        let api = cluster.api(node);
        wait_for(status, DEADLINE, async || check_views(&api, status).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_that_no_copy_serves_is_unavailable_in_every_view_of_every_control_node() {
    let cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let mut nodes = Vec::new();
    for name in ["d1", "d2", "d3"] {
        nodes.push(ScriptedNode::start(&cluster, name, None).await);
    }
    cluster.wait_for_healthy(3).await;
    wait_for_status(&cluster, "active").await;

    // Such copies stay in sync, so the replicated state has no sign of the fault.
    let failing = json!({"failing": [{"shard": 0, "cause": "index", "detail": "broken"}]});
    let trouble: Trouble = serde_json::from_value(failing).unwrap();
    nodes[0].tell_trouble(trouble.clone());
    wait_for_status(&cluster, "degraded").await;
    nodes.iter().for_each(|node| node.tell_trouble(trouble.clone()));
    wait_for_status(&cluster, "unavailable").await;
    wait_for("the copies that don't serve", DEADLINE, async || {
        let shard: Value = cluster.api(0).get_as("/v1/shards/0").await?;
        let count = shard["not_serving"].as_array().map(Vec::len);
        if count == Some(3) { Ok(()) } else { Err(shard.to_string()) }
    })
    .await;

    nodes.iter().for_each(|node| node.tell_trouble(Trouble::default()));
    wait_for_status(&cluster, "active").await;
}
