use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::control::ControlOptions;
use crate::control::scripted::{Request, Response, Scripted, problem};
use crate::ids::Revision;
use crate::map::{Freshness, Way};

/// Returns a whole map as a control node would send it.
pub(crate) fn map_at(generation: u64, revision: u64) -> String {
    format!(
        r#"{{"generation":{generation},"revision":{revision},"cluster_id":"c","key_hash":"xxh64","shard_hash":"jump","num_shards":1,
        "replication_factor":1,"nodes":{{"d1":{{"addr":"h:{revision}","zone":null,"rack":null,"status":"alive"}}}},
        "shards":[{{"epoch":{revision},"primary":"d1","replicas":[],"in_sync":["d1"]}}]}}"#
    )
}

const QUICK: Polling = Polling { map_every_ms: 20, difference_every_ms: 600_000 };

struct Followed {
    cache: MapCache,
    _task: AbortOnDropHandle<()>,
}

fn follow(node: &Scripted, polling: Polling) -> Followed {
    let mut control = ControlOptions::new(vec![node.addr.to_string()]);
    control.attempt_timeout_ms = 500;
    control.deadline_ms = 1_000;
    let (control, cache) = (ControlClient::new(control).unwrap(), MapCache::new());
    let mut follower = Follower::new(polling, control, cache.clone());
    let task = async move { follower.run().await };
    Followed { cache, _task: AbortOnDropHandle::new(tokio::spawn(task)) }
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(20), async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(waited.await.is_ok(), "{what}");
}

impl Followed {
    fn revision(&self) -> Option<Revision> {
        self.cache.version().map(|version| version.revision)
    }

    fn freshness(&self) -> Freshness {
        self.cache.freshness()
    }

    async fn until_at(&self, revision: u64) {
        until(&format!("revision {revision}, and not {:?}", self.freshness()), || {
            self.revision() == Some(Revision(revision))
        })
        .await;
    }
}

/// Returns a difference that sets the only shard's epoch to `revision`.
pub(crate) fn difference(generation: u64, revision: u64) -> Response {
    let shard = format!(r#"{{"id":0,"epoch":{revision},"primary":"d1","replicas":[],"in_sync":["d1"]}}"#);
    Response::Json(200, format!(r#"{{"generation":{generation},"revision":{revision},"shards":[{shard}]}}"#))
}

fn is_from(request: &Request, revision: u64) -> bool {
    request.target.contains(&format!("from={revision}&"))
}

#[tokio::test]
async fn differences_are_followed_without_a_watch() {
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/map/changes" if is_from(request, 10) => difference(1, 14),
        "/v1/map/changes" if is_from(request, 14) => difference(1, 15),
        // A control node that is behind.
        "/v1/map/changes" => difference(1, 12),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, QUICK);
    until("several older responses", || node.requests_for("/v1/map/changes").len() > 4).await;
    let epoch = followed.cache.get().unwrap().shard(crate::ids::ShardId(0)).unwrap().epoch;
    assert_eq!((followed.revision(), epoch.0), (Some(Revision(15)), 15));
    assert_eq!(followed.freshness().way, Some(Way::LongPoll));
    assert_eq!((node.requests_for("/v1/map").len(), node.requests_for("/v1/watch").len()), (1, 0));
}

#[tokio::test]
async fn compacted_difference_or_a_new_generation_reloads_the_map() {
    for is_compacted in [true, false] {
        let loads = AtomicU32::new(0);
        let node = Scripted::start(move |request| match request.path() {
            "/v1/map" if loads.fetch_add(1, Ordering::Relaxed) == 0 => Response::Json(200, map_at(1, 10)),
            "/v1/map" => Response::Json(200, map_at(2, 30)),
            "/v1/map/changes" if !is_from(request, 10) => Response::Silence,
            "/v1/map/changes" if is_compacted => problem(410, "compacted"),
            "/v1/map/changes" => difference(2, 20),
            _ => problem(404, "not_found"),
        })
        .await;
        let followed = follow(&node, QUICK);
        followed.until_at(30).await;
        assert_eq!(followed.cache.get().unwrap().generation, 2);
    }
}

/// Serves the map at `revision`. It has an `ETag` at revision 10.
fn tagged_map(request: &Request, revision: u32) -> Response {
    const TAG: &str = "\"t10\"";
    match revision {
        10 if request.if_none_match.as_deref() == Some(TAG) => Response::Tagged(304, TAG, String::new()),
        10 => Response::Tagged(200, TAG, map_at(1, 10)),
        _ => Response::Json(200, map_at(1, revision.into())),
    }
}

#[tokio::test]
async fn falls_back_to_conditional_polling_if_a_proxy_refuses_differences() {
    for status in [200, 400, 403, 404, 501] {
        let revision = Arc::new(AtomicU32::new(10));
        let now = revision.clone();
        let node = Scripted::start(move |request| match request.path() {
            "/v1/map" => tagged_map(request, now.load(Ordering::Relaxed)),
            "/v1/cluster" => problem(404, "not_found"),
            _ => Response::Json(status, "<html>".to_owned()),
        })
        .await;
        let followed = follow(&node, QUICK);
        let tagged =
            || node.requests_for("/v1/map").into_iter().filter(|request| request.if_none_match.is_some());
        until("polls with the tag", || tagged().count() > 5).await;
        let fresh = followed.freshness();
        assert_eq!((fresh.way, followed.revision()), (Some(Way::Poll), Some(Revision(10))));
        assert!(fresh.last_error.is_none(), "a 304 confirms that the map is current: {fresh:?}");
        revision.store(11, Ordering::Relaxed);
        followed.until_at(11).await;
        assert_eq!(node.requests_for("/v1/map/changes").len(), 1, "a {status} is not retried");
    }
}

#[tokio::test]
async fn returns_to_differences_when_the_proxy_passes_them() {
    let passes = Arc::new(AtomicBool::new(false));
    let is_passed = passes.clone();
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => tagged_map(request, 10),
        "/v1/map/changes" if is_passed.load(Ordering::Relaxed) => difference(1, 12),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, Polling { difference_every_ms: 100, ..QUICK });
    until("polls of the map", || node.requests_for("/v1/map").len() > 2).await;
    passes.store(true, Ordering::Relaxed);
    followed.until_at(12).await;
    until("the way", || followed.freshness().way == Some(Way::LongPoll)).await;
}

#[tokio::test]
async fn differences_that_keep_failing_trigger_the_fallback() {
    let loads = AtomicU32::new(0);
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" if loads.fetch_add(1, Ordering::Relaxed) == 0 => Response::Json(200, map_at(1, 10)),
        "/v1/map" => Response::Json(200, map_at(1, 11)),
        "/v1/cluster" => Response::Json(200, r#"{"cluster_id":"c"}"#.to_owned()),
        _ => problem(502, "bad_gateway"),
    })
    .await;
    let mut options = ControlOptions::new(vec![node.addr.to_string()]);
    options.attempt_timeout_ms = 200;
    options.deadline_ms = 100;
    let cache = MapCache::new();
    let mut follower = Follower::new(QUICK, ControlClient::new(options).unwrap(), cache.clone());
    follower.read_map().await.unwrap();
    cache.note_error("a long poll has failed".to_owned());
    let task = AbortOnDropHandle::new(tokio::spawn(async move { follower.run().await }));
    Followed { cache, _task: task }.until_at(11).await;
}

#[tokio::test]
async fn outage_updates_freshness_and_does_not_trigger_the_fallback() {
    let up = Arc::new(AtomicBool::new(true));
    let is_up = up.clone();
    let revision = Arc::new(AtomicU32::new(11));
    let now = revision.clone();
    let node = Scripted::start(move |request| match request.path() {
        _ if !is_up.load(Ordering::Relaxed) => problem(503, "starting"),
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/map/changes" => difference(1, now.load(Ordering::Relaxed).into()),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, QUICK);
    followed.until_at(11).await;
    let fresh = followed.freshness();
    assert!(fresh.current_ms_ago.is_some_and(|ago| ago < 10_000) && fresh.last_error.is_none(), "{fresh:?}");
    assert_eq!(fresh.version, followed.cache.version());

    up.store(false, Ordering::Relaxed);
    until("an error", || followed.freshness().last_error.is_some()).await;
    let retries = || node.requests_for("/v1/map/changes").iter().any(|it| it.target.ends_with("wait_ms=0"));
    until("a request that doesn't wait", retries).await;
    revision.store(12, Ordering::Relaxed);
    up.store(true, Ordering::Relaxed);
    followed.until_at(12).await;
    until("no error", || followed.freshness().last_error.is_none()).await;
    assert_eq!(node.requests_for("/v1/map").len(), 1, "nothing is read twice");
}

#[tokio::test]
async fn control_node_that_does_not_say_that_it_is_cut_off_is_not_followed_for_good() {
    let node = async |revision| {
        Scripted::start(move |request| match request.path() {
            "/v1/map" => Response::Json(200, map_at(1, 10)),
            "/v1/map/changes" => difference(1, revision),
            _ => problem(404, "not_found"),
        })
        .await
    };
    let (cut_off, current) = (node(10).await, node(11).await);
    let control =
        ControlClient::new(ControlOptions::new(vec![cut_off.addr.to_string(), current.addr.to_string()]))
            .unwrap();
    let cache = MapCache::new();
    let mut follower = Follower::new(QUICK, control, cache.clone());
    follower.read_map().await.unwrap();
    follower.at = 0;
    for _ in 0..IDLE_POLLS {
        follower.difference().await.unwrap();
    }
    assert_eq!(cache.version().unwrap().revision, Revision(11));
}

/// Starts a control node without a current leader, whose map is at revision 10.
pub(crate) async fn leaderless_node() -> Scripted {
    Scripted::start(|request| match request.path() {
        "/v1/map" => Response::Leaderless(200, map_at(1, 10)),
        "/v1/map/changes" if request.target.ends_with("wait_ms=0") => {
            Response::Leaderless(200, r#"{"generation":1,"revision":10}"#.to_owned())
        }
        "/v1/map/changes" => Response::Leaderless(503, r#"{"code":"no_leader"}"#.to_owned()),
        _ => problem(404, "not_found"),
    })
    .await
}

/// Returns a client that starts at the first of `nodes`.
pub(crate) fn client_of(nodes: &[&Scripted]) -> ControlClient {
    let mut options = ControlOptions::new(nodes.iter().map(|node| node.addr.to_string()).collect());
    options.attempt_timeout_ms = 60_000;
    let control = ControlClient::new(options).unwrap();
    control.prefer(0);
    control
}

#[tokio::test]
async fn control_node_without_a_leader_is_left_after_one_response() {
    let cut_off = leaderless_node().await;
    let current = Scripted::start(|request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 11)),
        _ => difference(1, 11),
    })
    .await;
    for is_blocked in [false, true] {
        let cache = MapCache::new();
        cache.install_full(serde_json::from_str(&map_at(1, 10)).unwrap());
        let mut follower = Follower::new(QUICK, client_of(&[&cut_off, &current]), cache.clone());
        let mut step = async || {
            if is_blocked { follower.poll_map().await } else { follower.difference().await }.unwrap();
            cache.freshness()
        };
        let left = step().await;
        assert_eq!(left.last_error, Some(format!("{} has no current leader", cut_off.url())));
        assert_eq!(left.current_ms_ago, None);
        let arrived = step().await;
        assert_eq!(arrived.version.unwrap().revision, Revision(11));
        assert_eq!(arrived.last_error, None);
    }
}

#[tokio::test]
async fn map_is_loaded_without_a_quorum_but_never_confirmed() {
    let node = leaderless_node().await;
    let followed = follow(&node, QUICK);
    followed.until_at(10).await;
    until("several requests", || node.requests_for("/v1/map/changes").len() > 3).await;
    let freshness = followed.freshness();
    assert!(freshness.current_ms_ago.is_none() && freshness.last_error.is_some(), "{freshness:?}");
    assert_eq!(node.requests_for("/v1/map").len(), 1, "the client must not blame a proxy");
}
