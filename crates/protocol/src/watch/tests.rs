use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::control::ControlOptions;
use crate::control::scripted::{Request, Response, Scripted, problem};
use crate::ids::Revision;
use crate::map::Freshness;

/// Returns a whole map as a control node would send it.
pub(crate) fn map_at(generation: u64, revision: u64) -> String {
    format!(
        r#"{{"generation":{generation},"revision":{revision},"cluster_id":"c","key_hash":"xxh64","shard_hash":"jump","num_shards":1,
        "replication_factor":1,"nodes":{{"d1":{{"addr":"h:{revision}","zone":null,"rack":null,"status":"alive"}}}},
        "shards":[{{"epoch":{revision},"primary":"d1","replicas":[],"in_sync":["d1"]}}]}}"#
    )
}

/// Returns a change event that sets the only shard's epoch to `revision`.
pub(crate) fn change(revision: u64) -> String {
    format!(
        r#"{{"revision":{revision},"changes":[{{"type":"shard","id":0,"epoch":{revision},"primary":"d1","replicas":[],
        "learners":[],"in_sync":["d1"],"in_sync_version":1,"status":"active","size_bytes":null,"vectors":null,"revision":{revision}}}]}}"#
    )
    .replace('\n', "")
}

pub(crate) fn changes(revision: u64) -> Response {
    Response::Json(200, format!(r#"{{"revision":{revision},"events":[{}]}}"#, change(revision)))
}

pub(crate) fn no_changes(revision: u64) -> Response {
    Response::Json(200, format!(r#"{{"revision":{revision},"events":[]}}"#))
}

fn event(name: &str, revision: u64, data: &str) -> String {
    format!("event: {name}\nid: {revision}\ndata: {data}\n\n")
}

fn bookmark(revision: u64) -> String {
    event("bookmark", revision, &format!(r#"{{"revision":{revision}}}"#))
}

/// Event streams that a test feeds, with the target of the request that opened each.
#[derive(Clone, Default)]
pub(crate) struct Streams(Arc<Mutex<Vec<Opened>>>);

/// The target of a request, and the sender of its stream.
type Opened = (String, UnboundedSender<String>);

impl Streams {
    pub(crate) fn open(&self, request: &Request) -> Response {
        let (sender, pieces) = unbounded_channel();
        self.0.lock().unwrap().push((request.target.clone(), sender));
        Response::Stream(pieces)
    }

    fn send(&self, piece: &str) {
        let streams = self.0.lock().unwrap();
        streams.last().unwrap().1.send(piece.to_owned()).unwrap();
    }

    fn end_all(&self) {
        for (_, sender) in self.0.lock().unwrap().iter_mut() {
            *sender = unbounded_channel().0;
        }
    }

    fn opened(&self) -> Vec<String> {
        self.0.lock().unwrap().iter().map(|(target, _)| target.clone()).collect()
    }
}

fn quick() -> FollowOptions {
    FollowOptions {
        silence_ms: 30_000,
        steady_ms: 0,
        stream_failures: 2,
        long_poll_ms: 1_000,
        poll_every_ms: 20,
        back_after_ms: 600_000,
    }
}

struct Followed {
    cache: MapCache,
    _task: AbortOnDropHandle<()>,
}

fn follow(node: &Scripted, options: FollowOptions) -> Followed {
    let mut control = ControlOptions::new(vec![node.addr.to_string()]);
    control.attempt_timeout_ms = 500;
    control.deadline_ms = 1_000;
    let (control, cache) = (ControlClient::new(control).unwrap(), MapCache::new());
    let task = follow_map_by(options, control, cache.clone(), CancellationToken::new());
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

#[tokio::test]
async fn broken_stream_resumes_and_updates_freshness() {
    let streams = Streams::default();
    let feed = streams.clone();
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() => feed.open(request),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, quick());
    until("a stream", || streams.opened().len() == 1).await;
    assert_eq!(followed.freshness().way, Some(Way::Poll), "the first map comes from a poll");
    streams.send(&event("change", 11, &change(11)));
    followed.until_at(11).await;
    until("the way", || followed.freshness().way == Some(Way::Stream)).await;
    let fresh = followed.freshness();
    assert!(fresh.current_ms_ago.is_some_and(|ago| ago < 10_000) && fresh.last_error.is_none(), "{fresh:?}");
    assert_eq!(fresh.version, followed.cache.version());
    streams.end_all();
    until("another stream", || streams.opened().len() == 2).await;
    assert!(followed.freshness().last_error.is_some_and(|error| error.contains("stream")));
    streams.send(&bookmark(12));
    followed.until_at(12).await;
    until("no error", || followed.freshness().last_error.is_none()).await;
    assert_eq!(streams.opened(), ["/v1/watch?from=10", "/v1/watch?from=11"]);
    assert_eq!(node.requests_for("/v1/map").len(), 1, "nothing is read twice");
}

#[tokio::test]
async fn falls_back_to_long_polls_without_streams() {
    let (change_now, changed) = tokio::sync::watch::channel(false);
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() => problem(502, "no_streams"),
        "/v1/watch" if request.target.contains("wait_ms=0") => no_changes(10),
        "/v1/watch" if request.target.contains("from=10&") => {
            Response::When(changed.clone(), Box::new(changes(11)))
        }
        "/v1/watch" => Response::Silence,
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, quick());
    let polls = || {
        node.requests_for("/v1/watch").into_iter().filter(|request| request.target.contains("wait_ms=1000"))
    };
    until("a long poll", || polls().next().is_some()).await;
    assert_eq!(followed.revision(), Some(Revision(10)));
    change_now.send_replace(true);
    followed.until_at(11).await;
    assert_eq!(followed.freshness().way, Some(Way::LongPoll));
    let shard = followed.cache.get().unwrap().shard(crate::ids::ShardId(0)).unwrap().epoch;
    assert_eq!(shard, crate::ids::Epoch(11));
    until("the next long poll", || polls().any(|request| request.target.contains("from=11&"))).await;
    assert_eq!(node.requests_for("/v1/map").len(), 1, "the map is read once");
}

#[tokio::test]
async fn buffered_streams_trigger_the_fallback() {
    let streams = Streams::default();
    let feed = streams.clone();
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() => feed.open(request),
        "/v1/watch" if request.target.contains("from=10&") => changes(11),
        "/v1/watch" => no_changes(11),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, FollowOptions { silence_ms: 100, ..quick() });
    until("long polls", || followed.freshness().way == Some(Way::LongPoll)).await;
    followed.until_at(11).await;
    until("the fallback from streams", || streams.opened().len() == 2).await;
}

#[tokio::test]
async fn short_lived_streams_trigger_the_fallback() {
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() => {
            let (sender, pieces) = unbounded_channel();
            sender.send(bookmark(10)).unwrap();
            Response::Stream(pieces)
        }
        "/v1/watch" => Response::When(tokio::sync::watch::channel(true).1, Box::new(no_changes(12))),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, FollowOptions { steady_ms: 5_000, ..quick() });
    followed.until_at(12).await;
    let streams = || node.requests_for("/v1/watch").into_iter().filter(Request::wants_stream).count();
    let polls = || node.requests_for("/v1/watch").len() - streams();
    until("long polls instead", || polls() > 5).await;
    assert_eq!(streams(), 2);
}

#[tokio::test]
async fn falls_back_to_conditional_polling_without_long_polls() {
    for status in [400, 404, 501] {
        let revision = Arc::new(AtomicU32::new(10));
        let now = revision.clone();
        let node = Scripted::start(move |request| match request.path() {
            "/v1/map"
                if now.load(Ordering::Relaxed) == 10
                    && request.if_none_match.as_deref() == Some("\"t10\"") =>
            {
                Response::Tagged(304, "\"t10\"", String::new())
            }
            "/v1/map" if now.load(Ordering::Relaxed) == 10 => Response::Tagged(200, "\"t10\"", map_at(1, 10)),
            "/v1/map" => Response::Json(200, map_at(1, 11)),
            _ => problem(status, "not_here"),
        })
        .await;
        let followed = follow(&node, quick());
        let tagged =
            || node.requests_for("/v1/map").into_iter().filter(|request| request.if_none_match.is_some());
        until("polls with the tag", || tagged().count() > 5).await;
        let fresh = followed.freshness();
        assert_eq!((fresh.way, followed.revision()), (Some(Way::Poll), Some(Revision(10))));
        assert!(fresh.last_error.is_none(), "a 304 confirms that the map is current: {fresh:?}");
        revision.store(11, Ordering::Relaxed);
        followed.until_at(11).await;
    }
}

#[tokio::test]
async fn returns_to_streams_when_they_work_again() {
    let (streams, work) = (Streams::default(), Arc::new(AtomicBool::new(false)));
    let (feed, works) = (streams.clone(), work.clone());
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() && works.load(Ordering::Relaxed) => feed.open(request),
        "/v1/watch" if request.wants_stream() => problem(404, "not_found"),
        "/v1/watch" => no_changes(10),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, FollowOptions { back_after_ms: 50, ..quick() });
    until("long polls", || followed.freshness().way == Some(Way::LongPoll)).await;
    work.store(true, Ordering::Relaxed);
    until("a stream", || streams.opened().len() == 1).await;
    streams.send(&event("change", 11, &change(11)));
    followed.until_at(11).await;
    until("the way", || followed.freshness().way == Some(Way::Stream)).await;
}

#[tokio::test]
async fn outage_does_not_trigger_the_fallback() {
    let (streams, up) = (Streams::default(), Arc::new(AtomicBool::new(true)));
    let (feed, is_up) = (streams.clone(), up.clone());
    let node = Scripted::start(move |request| match request.path() {
        _ if !is_up.load(Ordering::Relaxed) => problem(503, "starting"),
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() => feed.open(request),
        _ => no_changes(10),
    })
    .await;
    let followed = follow(&node, quick());
    until("a stream", || streams.opened().len() == 1).await;
    up.store(false, Ordering::Relaxed);
    streams.end_all();
    let failed = || node.requests_for("/v1/watch").into_iter().filter(Request::wants_stream).count();
    until("streams that fail", || failed() >= 5).await;
    assert!(followed.freshness().last_error.is_some());
    up.store(true, Ordering::Relaxed);
    until("a stream again, and no long poll", || streams.opened().len() == 2).await;
    streams.send(&bookmark(11));
    followed.until_at(11).await;
}

#[tokio::test]
async fn compacted_revision_reloads_the_map_after_a_restore() {
    let restored = Arc::new(AtomicBool::new(false));
    let (streams, is_restored) = (Streams::default(), restored.clone());
    let feed = streams.clone();
    let node = Scripted::start(move |request| match (request.path(), is_restored.load(Ordering::Relaxed)) {
        ("/v1/map", false) => Response::Json(200, map_at(1, 10)),
        ("/v1/map", true) => Response::Json(200, map_at(2, 4_294_967_306)),
        ("/v1/watch", true) if request.target.contains("from=10") => problem(410, "compacted"),
        ("/v1/watch", _) if request.wants_stream() => feed.open(request),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, quick());
    until("a stream", || streams.opened().len() == 1).await;
    restored.store(true, Ordering::Relaxed);
    streams.end_all();
    followed.until_at(4_294_967_306).await;
    assert_eq!(followed.cache.get().unwrap().generation, 2);
    until("a stream from the reloaded revision", || streams.opened().len() == 2).await;
    assert!(streams.opened()[1].ends_with("from=4294967306"));
}

#[tokio::test]
async fn malformed_event_reloads_the_map() {
    let streams = Streams::default();
    let (feed, revision) = (streams.clone(), Arc::new(AtomicU32::new(10)));
    let now = revision.clone();
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, u64::from(now.load(Ordering::Relaxed)))),
        "/v1/watch" if request.wants_stream() => feed.open(request),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, FollowOptions { steady_ms: 60_000, stream_failures: 9, ..quick() });
    until("a stream", || streams.opened().len() == 1).await;
    revision.store(11, Ordering::Relaxed);
    streams.send(&event("change", 11, r#"{"revision":"eleven"}"#));
    followed.until_at(11).await;
    until("a stream from the reloaded revision", || streams.opened().len() == 2).await;
    assert!(streams.opened()[1].ends_with("from=11"));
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
    let followed = follow(&node, quick());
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
        let followed = follow(&node, quick());
        followed.until_at(30).await;
        assert_eq!(followed.cache.get().unwrap().generation, 2);
    }
}

#[tokio::test]
async fn upgraded_control_node_is_asked_for_differences() {
    let streams = Streams::default();
    let is_upgraded = Arc::new(AtomicBool::new(false));
    let (feed, offers) = (streams.clone(), is_upgraded.clone());
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/map/changes" if offers.load(Ordering::Relaxed) => difference(1, 12),
        "/v1/watch" if request.wants_stream() => feed.open(request),
        _ => problem(404, "not_found"),
    })
    .await;
    let followed = follow(&node, quick());
    until("a stream", || streams.opened().len() == 1).await;
    streams.send(&event("change", 11, &change(11)));
    followed.until_at(11).await;
    is_upgraded.store(true, Ordering::Relaxed);
    streams.end_all();
    followed.until_at(12).await;
    assert_eq!(streams.opened().len(), 1);
}

#[tokio::test]
async fn differences_that_keep_failing_trigger_the_fallback() {
    let streams = Streams::default();
    let feed = streams.clone();
    let node = Scripted::start(move |request| match request.path() {
        "/v1/map" => Response::Json(200, map_at(1, 10)),
        "/v1/watch" if request.wants_stream() => feed.open(request),
        "/v1/watch" => no_changes(10),
        _ => problem(502, "bad_gateway"),
    })
    .await;
    let _followed = follow(&node, quick());
    until("a stream", || streams.opened().len() == 1).await;
}

#[tokio::test]
async fn control_node_that_is_cut_off_is_not_followed_for_good() {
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
    let mut follower = Follower::new(quick(), control, cache.clone());
    follower.reader.read_map().await.unwrap();
    follower.differences_at = Some(0);
    for _ in 0..IDLE_POLLS {
        follower.difference(follower.differences_at.unwrap()).await.unwrap();
    }
    assert_eq!(cache.version().unwrap().revision, Revision(11));
}
