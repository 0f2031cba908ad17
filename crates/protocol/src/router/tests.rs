use std::sync::atomic::{AtomicU32, Ordering};

use tokio::task::JoinSet;

use super::*;
use crate::control::ControlOptions;
use crate::control::scripted::{Request, Response, Scripted, problem};
use crate::map::Way;
use crate::watch::tests::{Streams, changes, map_at};

/// Starts a router whose stream has no events.
async fn router_at(node: &Scripted) -> Router {
    let mut options = ControlOptions::new(vec![node.addr.to_string()]);
    options.attempt_timeout_ms = 10_000;
    options.deadline_ms = 30_000;
    let control = ControlClient::new(options).unwrap();
    let router = Router::start(control, CancellationToken::new());
    assert!(router.newer_than(None, 10_000).await, "there is a map");
    router
}

fn polls_for_changes(node: &Scripted) -> usize {
    node.requests_for("/v1/watch").iter().filter(|request| !request.wants_stream()).count()
}

/// Serves the map, and opens streams that send nothing. Returns `None` for a long poll.
fn silent_stream(streams: &Streams, request: &Request) -> Option<Response> {
    match request.path() {
        "/v1/map" => Some(Response::Json(200, map_at(1, 10))),
        "/v1/watch" if request.wants_stream() => Some(streams.open(request)),
        "/v1/watch" => None,
        _ => Some(problem(404, "not_found")),
    }
}

#[tokio::test]
async fn concurrent_refreshes_share_one_request() {
    let (release, released) = tokio::sync::watch::channel(false);
    let streams = Streams::default();
    let node = Scripted::start(move |request| {
        silent_stream(&streams, request)
            .unwrap_or_else(|| Response::When(released.clone(), Box::new(changes(11))))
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
    let streams = Streams::default();
    let node =
        Scripted::start(move |request| silent_stream(&streams, request).unwrap_or(Response::Silence)).await;
    let router = router_at(&node).await;
    assert!(!router.refresh(Some(Revision(10)), 100).await);
    assert!(!router.newer_than(Some(Revision(10)), 10).await);
}

#[tokio::test]
async fn failed_refresh_is_retried_while_a_caller_waits() {
    let count = AtomicU32::new(0);
    let streams = Streams::default();
    let node = Scripted::start(move |request| {
        silent_stream(&streams, request).unwrap_or_else(|| match count.fetch_add(1, Ordering::Relaxed) {
            0 => problem(403, "forbidden"),
            1 => Response::Json(200, r#"{"revision":9,"events":[]}"#.to_owned()),
            _ => changes(11),
        })
    })
    .await;
    let router = router_at(&node).await;
    assert!(router.refresh(Some(Revision(10)), 20_000).await);
    assert_eq!(polls_for_changes(&node), 3);
}

#[tokio::test]
async fn no_request_without_a_waiting_caller() {
    let streams = Streams::default();
    let node =
        Scripted::start(move |request| silent_stream(&streams, request).unwrap_or_else(|| changes(11))).await;
    let router = router_at(&node).await;
    assert!(!router.newer_than(Some(Revision(10)), 50).await);
    assert!(router.refresh(Some(Revision(9)), 50).await);
    assert_eq!(polls_for_changes(&node), 0);
}
