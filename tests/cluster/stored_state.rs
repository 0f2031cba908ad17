//! Restarted control nodes load their state from sled, unless its files are damaged.

use std::fs;

use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, loaded_state, wait_for};

const NODES: [usize; 3] = [0, 1, 2];

/// Starts a cluster whose shards have owners that don't change. Returns it with the owners and their revision.
async fn cluster_with_owners() -> (ControlCluster, Vec<Value>, u64) {
    let flags = ["--failure-timeout", "600s", "--heartbeat-interval", "300ms"].map(str::to_owned).to_vec();
    let cluster = ControlCluster::start_with(Options { flags, ..Options::default() }).await;
    let starts = ["d1", "d2", "d3"].map(|name| ScriptedNode::start(&cluster, name, None));
    let data_nodes = futures::future::join_all(starts).await;
    cluster.wait_for_healthy(3).await;
    drop(data_nodes);
    let revision = cluster.map().await.revision.0;
    let expected = owners(&cluster, 0, "linearizable").await;
    assert_owners(&cluster, &expected).await;
    for node in NODES {
        let applied =
            async || cluster.view(node).await.ok().filter(|view| view.revision.0 >= revision).ok_or("behind");
        wait_for("the map to be applied", DEADLINE, applied).await;
    }
    (cluster, expected, revision)
}

async fn owners(cluster: &ControlCluster, node: usize, consistency: &str) -> Vec<Value> {
    let mut owners = Vec::new();
    for key in 0..20 {
        let path = format!("/v1/route?key=k{key}&consistency={consistency}");
        let route: Value =
            wait_for("a route", DEADLINE, async || cluster.api(node).get_as(&path).await).await;
        assert!(route["primary"]["id"].is_string(), "{route}");
        owners.push(json!([route["shard"], route["epoch"], route["primary"], route["replicas"]]));
    }
    owners
}

async fn assert_owners(cluster: &ControlCluster, expected: &[Value]) {
    for node in NODES {
        assert_eq!(owners(cluster, node, "linearizable").await, expected);
    }
}

async fn stop(cluster: &mut ControlCluster, node: usize) {
    assert!(cluster.process(node).terminate(DEADLINE).await.success());
    cluster.forget(node);
}

/// Starts the stopped nodes, which must load at least `revision` from sled.
async fn start_from_sled(cluster: &mut ControlCluster, expected: &[Value], revision: u64) {
    for node in NODES {
        cluster.spawn(node);
        let (source, index) = loaded_state(&cluster.addr(node)).await;
        assert_eq!(source, "sled");
        assert!(index >= revision, "sled had only index {index} of {revision}");
        // The first node responds before any other runs.
        assert_eq!(owners(cluster, node, "stale").await, expected);
        cluster.process(node).wait_for_log(&format!("loaded the state source=sled index={index}")).await;
    }
    assert_owners(cluster, expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_cluster_answers_ownership_queries_from_sled() {
    let (mut cluster, expected, revision) = cluster_with_owners().await;
    for node in NODES {
        stop(&mut cluster, node).await;
        fs::write(cluster.data_dir(node).join("rows.boot"), "the boot id before a reboot").unwrap();
    }
    start_from_sled(&mut cluster, &expected, revision).await;

    // sled lags behind the log, so this change is replayed after the kill.
    let labels = json!({"labels": {"written": "last"}});
    let change =
        async || cluster.any().send("PATCH", "/v1/nodes/d1", &[], Some(&labels)).await?.ok::<Value>();
    wait_for("a change", DEADLINE, change).await;
    NODES.into_iter().for_each(|node| cluster.kill(node));
    start_from_sled(&mut cluster, &expected, revision).await;
    let found: Value = wait_for("d1", DEADLINE, async || cluster.any().get_as("/v1/nodes/d1").await).await;
    assert_eq!(found["labels"], labels["labels"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_sled_files_are_rebuilt_after_a_stop_and_after_a_kill() {
    let (mut cluster, expected, revision) = cluster_with_owners().await;
    for node in NODES {
        stop(&mut cluster, node).await;
    }
    start_from_sled(&mut cluster, &expected, revision).await;
    stop(&mut cluster, 0).await;
    cluster.kill(1);
    for (node, warning) in [(0, "does not match its checksum"), (1, "failed verification")] {
        let path = cluster.data_dir(node).join("rows/db");
        let mut bytes = fs::read(&path).unwrap();
        bytes.iter_mut().step_by(100).for_each(|byte| *byte ^= 1);
        fs::write(path, bytes).unwrap();
        cluster.spawn(node);
        assert_eq!(loaded_state(&cluster.addr(node)).await, ("log".to_owned(), 0));
        cluster.process(node).wait_for_log(warning).await;
        assert!(!cluster.process(node).log().contains("panicked"));
    }
    assert_owners(&cluster, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_resumes_from_before_a_start_from_sled() {
    let (mut cluster, expected, from) = cluster_with_owners().await;
    let label = async |cluster: &ControlCluster, value: &str| {
        let labels = json!({"labels": {"step": value}});
        let change =
            async || cluster.any().send("PATCH", "/v1/nodes/d1", &[], Some(&labels)).await?.ok::<Value>();
        wait_for("a change", DEADLINE, change).await;
        // Every node has applied the change once it has served a linearizable read.
        assert_owners(cluster, &expected).await;
    };
    let changes = async |cluster: &ControlCluster| {
        let path = format!("/v1/watch?from={from}");
        let response = cluster.any().send("GET", &path, &[("Accept", "application/json")], None).await;
        response.unwrap().ok::<Value>().unwrap()["events"].as_array().unwrap().clone()
    };
    label(&cluster, "before").await;
    let before = changes(&cluster).await;
    for node in NODES {
        stop(&mut cluster, node).await;
    }
    start_from_sled(&mut cluster, &expected, from + 1).await;
    label(&cluster, "after").await;
    let after = changes(&cluster).await;
    assert!(!before.is_empty() && after.starts_with(&before), "{before:?} {after:?}");
    assert!(json!(after[before.len()..]).to_string().contains(r#""step":"after""#), "{after:?}");
}
