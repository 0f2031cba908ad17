use std::sync::atomic::{AtomicU32, Ordering};

use tokio::task::JoinSet;

use super::*;
use crate::control::ControlOptions;
use crate::control::scripted::{Request, Response, Scripted, problem};
use crate::map::Way;
use crate::watch::tests::{client_of, difference, leaderless_node, map_at};

/// Starts a router, and waits for its first long poll.
async fn router_at(node: &Scripted) -> Router {
    let mut options = ControlOptions::new(vec![node.addr.to_string()]);
    options.attempt_timeout_ms = 10_000;
    options.deadline_ms = 30_000;
    let control = ControlClient::new(options).unwrap();
    let router = Router::start(control, CancellationToken::new());
    assert!(router.newer_than(None, 10_000).await, "there is a map");
    while node.requests_for("/v1/map/changes").is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    router
}

/// Whether this is a long poll of the task that follows the map, rather than a refresh.
fn is_from_follower(request: &Request) -> bool {
    request.target.ends_with("wait_ms=5000")
}

fn polls_for_changes(node: &Scripted) -> usize {
    node.requests_for("/v1/map/changes").iter().filter(|request| !is_from_follower(request)).count()
}

/// Serves the map, and leaves the follower's long polls unanswered. Returns `None` for a refresh.
fn silent_follower(request: &Request) -> Option<Response> {
    match request.path() {
        "/v1/map" => Some(Response::Json(200, map_at(1, 10))),
        "/v1/map/changes" if is_from_follower(request) => Some(Response::Silence),
        "/v1/map/changes" => None,
        _ => Some(problem(404, "not_found")),
    }
}

#[tokio::test]
async fn concurrent_refreshes_share_one_request() {
    let (release, released) = tokio::sync::watch::channel(false);
    let node = Scripted::start(move |request| {
        silent_follower(request)
            .unwrap_or_else(|| Response::When(released.clone(), Box::new(difference(1, 11))))
    })
    .await;
    let router = router_at(&node).await;
    let seen = Some(Revision(10));
    let mut waiters = JoinSet::new();
    for _ in 0..200 {
        let router = router.clone();
        waiters.spawn(async move { router.refresh(seen, 20_000).await });
    }
    while polls_for_changes(&node) == 0 || waiters.len() < 200 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(waiters.try_join_next().is_none());
    release.send_replace(true);
    assert!(waiters.join_all().await.into_iter().all(|newer| newer));
    assert_eq!(polls_for_changes(&node), 1);
    assert_eq!(router.route("k").unwrap().revision(), Revision(11));
    assert!(router.refresh(seen, 0).await, "a later request finds the newer map");
    assert_eq!(polls_for_changes(&node), 1);
    assert_eq!(router.freshness().way, Some(Way::LongPoll));
}

#[tokio::test]
async fn refresh_times_out_and_returns_false() {
    let node = Scripted::start(move |request| silent_follower(request).unwrap_or(Response::Silence)).await;
    let router = router_at(&node).await;
    assert!(!router.refresh(Some(Revision(10)), 100).await);
    assert!(!router.newer_than(Some(Revision(10)), 10).await);
}

#[tokio::test]
async fn failed_refresh_is_retried_while_a_caller_waits() {
    let count = AtomicU32::new(0);
    let node = Scripted::start(move |request| {
        silent_follower(request).unwrap_or_else(|| match count.fetch_add(1, Ordering::Relaxed) {
            0 => problem(401, "unauthenticated"),
            1 => difference(1, 9),
            _ => difference(1, 11),
        })
    })
    .await;
    let router = router_at(&node).await;
    assert!(router.refresh(Some(Revision(10)), 20_000).await);
    assert_eq!(polls_for_changes(&node), 3);
}

#[tokio::test]
async fn refresh_loads_the_map_if_a_proxy_refuses_differences() {
    let loads = AtomicU32::new(0);
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" if loads.fetch_add(1, Ordering::Relaxed) > 0 => Response::Json(200, map_at(1, 11)),
        _ => silent_follower(request).unwrap_or(Response::Json(403, "<html>".to_owned())),
    })
    .await;
    let router = router_at(&node).await;
    assert!(router.refresh(Some(Revision(10)), 20_000).await);
    assert_eq!(polls_for_changes(&node), 1);
}

/// Starts a router that has the map at revision 10, and updates it only on demand.
fn router_without_follower(control: ControlClient) -> Router {
    let cache = MapCache::new();
    cache.install_full(serde_json::from_str(&map_at(1, 10)).unwrap());
    let demand = Arc::new(Demand::default());
    let refresh = refresh_on_demand(control, cache.clone(), demand.clone(), CancellationToken::new());
    let tasks = [tokio::spawn(async {}), tokio::spawn(refresh)].map(AbortOnDropHandle::new);
    Router { cache, demand, _tasks: Arc::new(tasks) }
}

#[tokio::test]
async fn refresh_asks_another_control_node() {
    let unaware = Scripted::start(|request| match request.target.ends_with("wait_ms=0") {
        true => difference(1, 10),
        false => Response::Silence,
    })
    .await;
    let current = Scripted::start(|_| difference(1, 11)).await;
    for cut_off in [unaware, leaderless_node().await] {
        let router = router_without_follower(client_of(&[&cut_off, &current]));
        assert!(router.refresh(Some(Revision(10)), 20_000).await);
    }
}

#[tokio::test]
async fn refresh_does_not_wait_for_the_other_control_node() {
    let own =
        Scripted::start(|request| difference(1, if request.target.ends_with("wait_ms=0") { 10 } else { 11 }))
            .await;
    let hung = Scripted::start(|_| Response::Silence).await;
    let router = router_without_follower(client_of(&[&own, &hung]));
    assert!(router.refresh(Some(Revision(10)), 20_000).await);
}

#[tokio::test]
async fn no_request_without_a_waiting_caller() {
    let node =
        Scripted::start(move |request| silent_follower(request).unwrap_or_else(|| difference(1, 11))).await;
    let router = router_at(&node).await;
    assert!(!router.newer_than(Some(Revision(10)), 50).await);
    assert!(router.refresh(Some(Revision(9)), 50).await);
    assert_eq!(polls_for_changes(&node), 0);
}

/// Starts a router with one shard, whose only control node never responds. d4 is down, and d5 is not in sync.
/// d1 has no zone, and the others are in the zone `a`.
async fn router_without_control_nodes() -> Router {
    let node =
        |status: &str| serde_json::json!({ "addr": "h:1", "zone": "a", "rack": null, "status": status });
    let mut map: serde_json::Value = serde_json::from_str(&map_at(1, 10)).unwrap();
    map["num_shards"] = 1.into();
    map["nodes"] = serde_json::json!({
        "d1": node("alive"), "d2": node("alive"), "d3": node("alive"), "d4": node("down"), "d5": node("alive"),
    });
    map["nodes"]["d1"]["zone"].take();
    map["shards"] = serde_json::json!([
        { "epoch": 1, "primary": "d1", "replicas": ["d2", "d3", "d4", "d5"], "in_sync": ["d1", "d2", "d3", "d4"] },
    ]);
    let silent = Scripted::start(|_| Response::Silence).await;
    let control = ControlClient::new(ControlOptions::new(vec![silent.addr.to_string()])).unwrap();
    let router = Router::start(control, CancellationToken::new());
    assert!(router.cache().install_full(serde_json::from_value(map).unwrap()));
    router
}

#[tokio::test]
async fn stale_reads_spread_evenly_over_live_in_sync_copies() {
    let router = router_without_control_nodes().await;
    let mut firsts = std::collections::BTreeMap::<String, u32>::new();
    let choose = async {
        for _ in 0..3_000 {
            let copies = router.in_sync_copies(ShardId(0));
            assert_eq!(copies.len(), 3);
            *firsts.entry(copies[0].id.to_string()).or_default() += 1;
        }
    };
    chance::seeded(1, choose).await;
    assert_eq!(firsts.keys().collect::<Vec<_>>(), ["d1", "d2", "d3"]);
    assert!(firsts.values().all(|count| (850..1_150).contains(count)), "{firsts:?}");
    assert!(router.in_sync_copies(ShardId(1)).is_empty());
}

#[tokio::test]
async fn stale_reads_prefer_the_readers_zone_and_fall_back_to_others() {
    let router = router_without_control_nodes().await;
    let orders = |zone: Option<&str>| -> std::collections::BTreeSet<String> {
        let copies = || router.in_sync_copies_near(ShardId(0), zone).into_iter();
        (0..200).map(|_| copies().map(|node| node.id.to_string()).collect()).collect()
    };
    let check = async {
        assert_eq!(Vec::from_iter(orders(Some("a"))), ["d2d3d1", "d3d2d1"]);
        // Nodes without a zone are not near each other.
        assert_eq!((orders(None).len(), orders(Some("b")).len()), (6, 6));
    };
    chance::seeded(1, check).await;
}

#[tokio::test]
async fn cached_map_never_expires() {
    let router = router_without_control_nodes().await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(10 * 3_600)).await;
    assert!(!router.refresh(Some(Revision(10)), 50).await);
    assert_eq!(router.primary(router.route("k").unwrap().shard()).unwrap().id.as_str(), "d1");
}
