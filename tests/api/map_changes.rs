//! `GET /v1/map/changes`: a long poll for the difference between two maps.

use std::time::Duration;

use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::FullShardMap;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::{Served, call};
use crate::support::{DEADLINE, wait_for};

async fn whole_map(served: &Served) -> CompactMap {
    let body = call(&served.api, "GET", "/v1/map", None, 200).await.body;
    CompactMap::from_full(FullShardMap::from_json(body.to_string().as_bytes()).unwrap())
}

async fn changes(served: &Served, from: u64, wait_ms: u64) -> Value {
    call(&served.api, "GET", &format!("/v1/map/changes?from={from}&wait_ms={wait_ms}"), None, 200).await.body
}

async fn patch_d1(served: &Served, body: Value) -> u64 {
    call(&served.api, "PATCH", "/v1/nodes/d1", Some(body), 200).await.number("x-cluster-revision").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn routers_get_only_what_routing_needs() {
    let served = Served::start().await;
    poll_waits_for_a_change_of_the_map(&served).await;
    moved_shard_appears_once(&served).await;
    let compacted = call(&served.api, "GET", "/v1/map/changes?from=0", None, 410).await;
    assert_eq!(compacted.body["code"], "compacted");
}

async fn poll_waits_for_a_change_of_the_map(served: &Served) {
    let from = served.revision().await;
    let labelled = patch_d1(served, json!({"labels": {"colour": "red"}})).await;
    // A change that the map doesn't show advances only the revision, but ends the wait too.
    let only_revision = json!({"generation": 1, "revision": labelled});
    let advanced = tokio::time::timeout(DEADLINE, changes(served, from, 55_000)).await.unwrap();
    assert_eq!(advanced, only_revision);
    // The second is ahead of the control node.
    for from in [labelled, labelled + 1_000] {
        let began = Instant::now();
        assert_eq!(changes(served, from, 200).await, only_revision);
        assert!(began.elapsed() >= Duration::from_millis(200));
    }
    let (woken, moved) =
        tokio::join!(changes(served, labelled, 50_000), patch_d1(served, json!({"rack": "r9"})));
    assert_eq!((&woken["revision"], &woken["nodes"]["d1"]["rack"]), (&json!(moved), &json!("r9")));
}

async fn moved_shard_appears_once(served: &Served) {
    let before = whole_map(served).await;
    let shard = call(&served.api, "GET", "/v1/shards/0", None, 200).await.body;
    let holds = |node: &&str| shard["in_sync"].as_array().unwrap().contains(&json!(node));
    let target = ["d1", "d2", "d3", "d4"].into_iter().find(|node| !holds(node)).unwrap();
    let migration = json!({"shard": 0, "from": shard["primary"], "to": target});
    call(&served.api, "POST", "/v1/migrations", Some(migration), 202).await;
    let (after, difference) =
        wait_for("the move, and a difference that ends at the map's revision", DEADLINE, async || {
            let after = whole_map(served).await;
            let difference = changes(served, before.revision.0, 0).await;
            let is_final =
                difference["revision"] == after.revision.0 && difference["shards"][0]["primary"] == target;
            if is_final { Ok((after, difference)) } else { Err(difference.to_string()) }
        })
        .await;
    assert_eq!(difference["shards"].as_array().unwrap().len(), 1, "{difference}");
    assert_eq!(before.with_changes(&serde_json::from_value(difference).unwrap()).to_full(), after.to_full());
}
