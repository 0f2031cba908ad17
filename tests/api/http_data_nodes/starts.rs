//! Start reports, and where an operator sees them.

use serde_json::json;

use super::{World, assert_says};
use crate::api::call;
use crate::support::{DEADLINE, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn starting_node_stays_down_and_shows_its_progress() {
    let world = World::with_control_nodes(3).await;
    world.propose(&["a"]).await;
    world
        .heartbeat("a", json!({"incarnation": 1, "installed_revision": 0, "trouble": {"stopped": true}}), 200)
        .await;
    world.reason("nodes_down").await;
    let report = async |store: &str, start: u64, opened: u64, status| {
        let body = json!({"store_id": store, "start_id": start, "copies_opened": opened, "copies_total": 4});
        call(&world.api, "POST", "/v1/nodes/a/starting", Some(body), status).await.body
    };
    assert_says(&report("a", 1, 5, 422).await["detail"], "`copies_opened`");
    report("other", 1, 1, 200).await;
    assert!(world.get("/v1/nodes/a").await["starting"].is_null());

    assert_eq!(report("a", 1, 1, 200).await, json!({"generation": 1, "purged": []}));
    let mut metrics = String::new();
    for api in (0..3).map(|at| world.cluster.api(at)) {
        let node = call(&api, "GET", "/v1/nodes/a", None, 200).await.body;
        assert!(node["status"] == "down" && node["starting"]["copies_opened"] == 1, "{node}");
        metrics += call(&api, "GET", "/metrics", None, 200).await.body.as_str().unwrap();
    }
    assert!(metrics.contains("data_node_starting{node=\"a\"} 1"));
    assert_says(&world.reason("nodes_starting").await["detail"], "a (1 of 4 copies open");
    assert_says(&world.reason("shards_unavailable").await["advice"], "the start of a");
    let health = world.get("/v1/health").await.to_string();
    assert!(!health.contains("nodes_down") && !health.contains("nodes_stopped"), "{health}");
    assert_says(&world.run("nodes list"), "starting 1/4");

    for start in 2..=4 {
        wait_for("the record", DEADLINE, async || {
            report("a", start, 0, 200).await;
            let node = world.get("/v1/nodes/a").await;
            (node["starting"]["attempts"] == start).then_some(()).ok_or(node.to_string())
        })
        .await;
    }
    assert_says(&world.reason("start_stalled").await["detail"], "attempt 4; its starts keep failing");

    world.register("a").await;
    assert_eq!(world.get("/v1/nodes/a").await["starting"]["copies_opened"], 4);
    let revision = world.get("/v1/nodes/a/assignments").await["revision"].take();
    world.heartbeat("a", json!({"incarnation": 2, "installed_revision": revision}), 200).await;
    world.until("/v1/nodes/a", |node| node["status"] != "down").await;
    report("a", 4, 3, 200).await;
    assert!(world.get("/v1/nodes/a").await["starting"].is_null(), "a late report shows no start");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_for_restarts_are_checked_and_shown() {
    let world = World::start().await;
    let invalid = json!({"stop_grace_ms": 1, "start_stall_ms": 1});
    let refused = call(&world.api, "PATCH", "/v1/settings", Some(invalid), 422).await.body;
    assert_says(&refused["detail"], "start_stall_ms must be from 15000");
    let before = world.get("/v1/settings").await;
    assert_eq!(before["stop_grace_ms"], 300_000);
    world.run("rebalance policy set down_grace_ms=1m");
    assert_says(&world.run("settings set start_limit_ms=2h"), "7200000");
    let after = world.get("/v1/settings").await;
    assert_eq!((&after["stop_grace_ms"], &after["start_limit_ms"]), (&json!(60_000), &json!(7_200_000)));
    assert_ne!(after["revision"], before["revision"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_come_from_heartbeats_and_may_be_unknown() {
    let world = World::with_control_nodes(1).await;
    world.propose(&["a"]).await;
    world.register("b").await;
    world.heartbeat("a", json!({"incarnation": 1, "installed_revision": 0, "version": "1.2.3"}), 200).await;
    assert_eq!(world.get("/v1/nodes/a").await["version"], "1.2.3");
    assert!(world.get("/v1/nodes/b").await["version"].is_null());
    assert_says(&world.run("nodes show a"), "1.2.3");
    assert_says(&world.run("nodes list"), "Version 1.2.3: a");
    assert_says(&world.get("/metrics").await, "data_node_versions{version=\"1.2.3\"} 1");
}
