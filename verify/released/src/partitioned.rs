//! An application with the Rust client of ed5a948, which knows no partitions. tests/upgrade/partitions.rs runs it.
//!
//! Usage: `partitioned CONTROL_NODE`. It prints a line after each round of requests, and panics at the first wrong result. This
//! client would hash the whole key, so it must have routes for the collection `plain`, and none for `tenants`.

use std::time::Duration;

use ruvector_cluster_client::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_client::router::Router;
use ruvector_cluster_client::wire::Route;
use tokio_util::sync::CancellationToken;

const WAIT_MS: u64 = 10_000;

async fn start_router(control: &ControlClient, shutdown: CancellationToken) -> Router {
    let router = Router::start(control.clone(), shutdown);
    assert!(router.newer_than(None, WAIT_MS).await, "{:?}", router.freshness());
    router
}

/// Returns whether `tenants` exists, and the router's map has followed the switch of the alias to it.
async fn check_routes(control: &ControlClient, router: &Router, key: &str) -> bool {
    let call = Call::get("/v1/route").query("collection", "plain").query("key", key);
    let route: Route = control.send(&call).await.unwrap().body;
    let collections = control.collections().await.unwrap();
    let (map, freshness) = (router.cache().load().unwrap(), router.freshness());
    assert!(freshness.last_error.is_none(), "{freshness:?}");
    assert_eq!(map.collection("plain").unwrap().shard_of_key(key), route.shard);
    assert!(map.collection("tenants").is_none());
    let Some(tenants) = collections.iter().find(|each| each.record.name == "tenants") else { return false };
    assert!(map.collection_by_id(tenants.record.id).is_none());
    assert!(map.collection(&format!("@{}", tenants.record.id)).is_none());
    !tenants.record.aliases.is_empty() && map.collection("docs").is_none()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [_, seed]: [String; 2] = Vec::from_iter(std::env::args()).try_into().unwrap();
    let control = ControlClient::new(ControlOptions::new(vec![seed])).unwrap();
    // One router learns of `tenants` from the watch, and the others from a whole map.
    let watching = start_router(&control, CancellationToken::new()).await;
    for round in 0_u64.. {
        let (key, shutdown) = (format!("t{}/{round}", round % 4), CancellationToken::new());
        let loaded = start_router(&control, shutdown.clone()).await;
        let has_watched = check_routes(&control, &watching, &key).await;
        if check_routes(&control, &loaded, &key).await && has_watched {
            println!("checked the tenants");
        }
        shutdown.cancel();
        println!("passed round {round}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
