//! Patches a whole fleet over HTTP: all data nodes request maintenance at once, and the leader says who may stop.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::workload::{Pace, Workload};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::support::process::program;
use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for, wait_for_writes};

fn spawn_in_zone(node: &mut DataNode) {
    let zone = node.name()[..1].to_owned();
    node.spawn_program(&program("vector-node"), &["--zone", &zone]);
}

async fn request(api: &Api, name: &str) {
    let (path, body) = (format!("/v1/nodes/{name}/maintenance"), json!({"duration_ms": 3_600_000}));
    wait_for("a request for maintenance", DEADLINE, async || api.post_as::<Value>(&path, &body).await).await;
}

async fn wait_until_safe(api: &Api, name: &str) {
    let path = format!("/v1/nodes/{name}?wait_for=safe_to_stop&wait_ms=5000");
    wait_for(&format!("the turn of {name}"), DEADLINE * 6, async || {
        let node: Value = api.get_as(&path).await?;
        if node["stop"]["safe"] == true { Ok(()) } else { Err(node.to_string()) }
    })
    .await;
}

async fn end(api: &Api, name: &str) {
    let url = format!("{}/v1/nodes/{name}/maintenance", api.base());
    wait_for("the end of a maintenance", DEADLINE, async || {
        let response = api.http().delete(&url).send().await.and_then(reqwest::Response::error_for_status);
        response.map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn six_nodes_in_three_zones_get_their_turns_and_no_write_fails() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(12)).await;
    let mut nodes = ["a1", "b1", "c1", "a2", "b2", "c2"].map(|name| DataNode::prepare(&cluster, name));
    nodes.iter_mut().for_each(spawn_in_zone);
    cluster.wait_for_healthy(6).await;
    let url = format!("{}/v1/settings", cluster.any().base());
    let changed = cluster.any().http().patch(url).json(&json!({"min_in_sync": 2})).send().await.unwrap();
    assert_eq!(changed.json::<Value>().await.unwrap()["min_in_sync"], 2);

    let retry = Retry::Until { timeout: DEADLINE, pause: Duration::from_millis(50) };
    let (balancer, mut writer) =
        (Balancer::new(nodes.iter().map(DataNode::api).collect(), retry), Workload::default());
    let log = balancer.log().clone();
    writer.spawn(Pace::Unpaced, async move |mut turns| {
        while let Some(n) = turns.next().await {
            balancer
                .request(n, Operation::write_point(json!({"id": format!("w{n}"), "vector": [n, 1, 0, 1]})))
                .await;
        }
        Ok(())
    });
    wait_for_writes(&log, 20).await;

    let leader = cluster.wait_for_leader().await;
    let follower = cluster.api((leader + 1) % 3);
    let (stopped, first_stop) = (RefCell::new(BTreeMap::new()), Notify::new());
    let patch = async |node: &mut DataNode| {
        let name = node.name().to_owned();
        request(&follower, &name).await;
        wait_until_safe(&follower, &name).await;
        node.kill();
        stopped.borrow_mut().insert(name.clone(), true);
        first_stop.notify_one();
        let shards: Value = wait_for("the shards", DEADLINE, async || follower.get_as("/v1/map").await).await;
        for shard in shards["shards"].as_array().unwrap() {
            let is_stopped = |copy: &&Value| stopped.borrow().get(copy.as_str().unwrap()) == Some(&true);
            let copies = shard["replicas"].as_array().unwrap().iter().chain([&shard["primary"]]);
            assert!(copies.filter(is_stopped).count() <= 1, "{shard} without {stopped:?}");
        }
        // Writes go on without the node, so that it has something to catch up with.
        wait_for_writes(&log, 20).await;
        spawn_in_zone(node);
        stopped.borrow_mut().insert(name.clone(), false);
        end(&follower, &name).await;
    };
    let elect = async {
        first_stop.notified().await;
        cluster.kill(leader);
    };
    tokio::join!(join_all(nodes.iter_mut().map(&patch)), elect);

    cluster.spawn(leader);
    cluster.wait_for_healthy(6).await;
    wait_for_writes(&log, 20).await;
    writer.stop().await.unwrap();
    assert_eq!(log.errors(), Vec::<String>::new());
    let events: Value = cluster.any().get_as("/v1/events?kind=maintenance_granted").await.unwrap();
    assert_eq!(events["events"].as_array().unwrap().len(), 6, "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_control_node_says_who_waits_and_why() {
    let cluster = ControlCluster::start_with(Options::default().shards(4)).await;
    let _nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(3).await;
    request(&cluster.any(), "d1").await;
    wait_until_safe(&cluster.any(), "d1").await;
    request(&cluster.any(), "d2").await;
    for api in cluster.running().into_iter().map(|node| cluster.api(node)) {
        let stop = async |path: &str| {
            api.get_as::<Value>(&format!("/v1/nodes/{path}")).await.map(|node| node["stop"].clone())
        };
        for path in ["d2", "d2?wait_ms=10", "d2?wait_for=safe_to_stop&wait_ms=300"] {
            let stop = stop(path).await.unwrap();
            assert_eq!((&stop["safe"], &stop["code"]), (&json!(false), &json!("queued")), "{path}");
            assert!(stop["detail"].as_str().unwrap().contains("d1 has its turn"), "{stop}");
        }
        assert_eq!(stop("d1?consistency=stale").await.unwrap()["code"], "unknown");
        assert_eq!(stop("d3?wait_for=safe_to_stop&wait_ms=45000").await, Ok(Value::Null));
        assert!(stop("d1?wait_for=healthy").await.unwrap_err().contains("must be `safe_to_stop`"));
        assert!(stop("d9?wait_for=safe_to_stop&wait_ms=45000").await.unwrap_err().contains("not_found"));
        let health: Value = api.get_as("/v1/health").await.unwrap();
        let notice =
            health["reasons"].as_array().unwrap().iter().find(|one| one["code"] == "maintenance_queued");
        assert_eq!(notice.unwrap()["nodes"], json!(["d2"]), "{health}");
    }
}
