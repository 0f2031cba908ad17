//! `GET /v1/watch`: streams every change to a shard, data node or migration. The changes arrive in order, without gaps or
//! duplicates. A client that can't receive a stream can use a long poll instead.
//!
//! Each watcher gets every step of every change, so all watchers together can cost more than anything else. They share a limit on
//! their rate. It slows them down, but refuses none, and lets none fall silent.
//!
//! A node without a current leader sends the changes that it has, and then ends the stream with the event `no_leader`. It doesn't
//! refuse a stream, since a browser's `EventSource` never reconnects after an error status.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::vec;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use http::{HeaderMap, StatusCode, header};
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::WatchBookmark;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::api::app::App;
use crate::api::error::{HttpError, bootstrapped};
use crate::api::local::history::{check_not_of_predecessor, compacted};
use crate::api::local::map_cache::Coding;
use crate::api::parameters::Params;
use crate::api::response::{self, CLUSTER_REVISION};
use crate::engine::metadata::Metadata;
use crate::state_machine::{ChangeLog, Compacted, Logged};

/// The bookmark interval of an idle stream. It is well below the clients' timeout for a dead stream, and also
/// keeps proxies from closing the connection.
const BOOKMARK_EVERY: Duration = Duration::from_secs(5);

/// A stream that ends for lack of a leader lasts at least this long. Some clients reconnect at once, also while no node has one.
const MIN_STREAM_LIFE: Duration = Duration::from_secs(1);

/// The maximum number of events in a long poll's response.
const BATCH: usize = 256;

/// How many changes a watch prefetches from the change log, so that it seldom accesses the log. Prefetched changes can't be
/// freed, so prefetching also stops at [`MAX_PREFETCH_BYTES`]. Then 20,000 stalled readers pin 320 MiB.
const MAX_PREFETCH: usize = 16;
const MAX_PREFETCH_BYTES: usize = 16 << 10;

/// A long poll's response takes no more events once it reaches this size.
const MAX_POLL_BYTES: usize = 1 << 20;

/// The time that is set aside for each KiB that a watcher gets, and for each event. That allows 200 MB per second, which takes
/// about a fifth of a core.
const COST_PER_KIB: Duration = Duration::from_micros(5);
/// An overloaded leader sends this many times less.
const OVERLOAD_FACTOR: u32 = 16;
/// The longest delay of a long poll. Clients allow 2 s beyond its `wait_ms`.
const MAX_POLL_DELAY: Duration = Duration::from_secs(1);

/// Charges the watchers' limit for sending `events` of `bytes` in all. Returns how long to wait before that.
fn delay(app: &App, events: usize, bytes: usize) -> Duration {
    let factor = if app.coordinator.is_overloaded() { OVERLOAD_FACTOR } else { 1 };
    let kib = u32::try_from(events + bytes / 1_024).unwrap_or(u32::MAX);
    app.watch_pace.charge(COST_PER_KIB * kib * factor)
}

/// `GET /v1/watch`.
pub(crate) async fn watch(
    State(app): State<Arc<App>>,
    params: Params,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    if is_long_poll(&headers, &params) {
        return poll(app, params).await;
    }
    // The route table also allows the long poll's parameters, which a stream doesn't accept.
    params.only(&["from", "consistency"])?;
    // A reconnecting browser repeats its original URL, including `from`, and sends its actual position in the header.
    let from = last_event_id(&headers)?.or(params.integer("from")?).map(Revision);
    let (sent, published, map) = match from {
        Some(from) => {
            params.consistency()?;
            let state = app.published();
            bootstrapped(&state)?;
            check_not_of_predecessor(&state, from)?;
            app.earlier_history.recover(&app.node, &app.changes, from).await;
            app.changes.after(from, from, 1).map_err(|c| compacted(from, c))?;
            (from, state.revision(), None)
        }
        None => {
            let revision = app.read(&params).await?.revision();
            let map = app.maps.at_least(revision, Coding::Identity, &app.state).await?;
            (map.revision, map.revision, Some(map.json))
        }
    };
    let snapshot = map.into_iter().flat_map(move |map| snapshot_event(sent, map));
    let events = futures::stream::iter(snapshot).chain(events(Watcher::new(app, sent)));
    let mut response = response::encoded_stream(Body::from_stream(events.map(Ok::<_, Infallible>)));
    response.headers_mut().insert(CLUSTER_REVISION, published.0.into());
    Ok(response)
}

/// Returns the parts of a snapshot event. The map may be large, so its bytes are shared and not copied.
fn snapshot_event(revision: Revision, map: Bytes) -> [Bytes; 3] {
    [Bytes::from(format!("event: snapshot\nid: {revision}\ndata: ")), map, Bytes::from_static(b"\n\n")]
}

/// Returns whether the client asks for JSON or sends `wait_ms`, and doesn't ask for a stream. Generated clients can't set `Accept`.
fn is_long_poll(headers: &HeaderMap, params: &Params) -> bool {
    let (mut json, mut stream) = (false, false);
    for accept in headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()) {
        json |= accept.contains("application/json");
        stream |= accept.contains("text/event-stream");
    }
    (json || params.given("wait_ms").is_some()) && !stream
}

/// Returns the changes after `from`. If there are none, waits for one until `wait_ms` elapses.
async fn poll(app: Arc<App>, params: Params) -> Result<Response, HttpError> {
    let consistency = params.consistency()?;
    let from = params.cached_revision()?;
    let wait = params.wait()?;
    bootstrapped(&app.published())?;
    let has_changes = |state: &Metadata| {
        app.changes.after(from, state.revision(), 1).map_or(true, |changes| !changes.is_empty())
    };
    check_not_of_predecessor(&app.published(), from)?;
    app.earlier_history.recover(&app.node, &app.changes, from).await;
    let state = app.long_poll(consistency, app.wait_until(wait, has_changes)).await?;
    let (revision, body) =
        changes_after(&app.changes, from, state.revision()).map_err(|c| compacted(from, c))?;
    let delay = delay(&app, 0, body.len()).min(MAX_POLL_DELAY);
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    Ok(response::json_bytes(StatusCode::OK, revision, body.into()))
}

/// Encodes a [`WatchResponse`](ruvector_cluster_protocol::wire::WatchResponse) with the changes after `from`, up to `published` or
/// the size limit. Also returns its revision. Each event is encoded once and shared by all watchers.
fn changes_after(
    changes: &ChangeLog,
    from: Revision,
    published: Revision,
) -> Result<(Revision, Vec<u8>), Compacted> {
    let logged = changes.after(from, published, BATCH)?;
    let mut events = String::new();
    let mut taken = 0;
    for logged in &logged {
        if events.len() >= MAX_POLL_BYTES {
            break;
        }
        if taken > 0 {
            events.push(',');
        }
        events.push_str(logged.json());
        taken += 1;
    }
    // If there may be more, the next poll continues after the last returned event.
    let is_all = taken == logged.len() && logged.len() < BATCH;
    let last = logged.get(..taken).and_then(<[_]>::last).map(|logged| logged.revision());
    let sent = last.filter(|_| !is_all).unwrap_or(published);
    Ok((sent, format!(r#"{{"revision":{sent},"events":[{events}]}}"#).into_bytes()))
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, HttpError> {
    let Some(id) = headers.get("last-event-id") else { return Ok(None) };
    let id = id.to_str().ok().and_then(|id| id.parse().ok());
    id.map(Some).ok_or_else(|| {
        HttpError::malformed("header `Last-Event-ID` must be a revision (a non-negative integer)")
    })
}

/// The changes that a watch sends next. They are shared with all other watches. Each is handed on only when the connection is
/// writable, so a stalled watcher uses almost no memory.
struct Prefetch {
    /// All changes up to this revision have been sent or prefetched.
    taken_up_to: Revision,
    taken: vec::IntoIter<Arc<Logged>>,
}

impl Prefetch {
    fn after(sent: Revision) -> Self {
        Self { taken_up_to: sent, taken: Vec::new().into_iter() }
    }

    /// Prefetches more changes, up to `published`. Call it only after all prefetched changes were sent.
    fn take_more(&mut self, changes: &ChangeLog, published: Revision) -> Result<(), Compacted> {
        self.take_within(changes, published, MAX_PREFETCH_BYTES)
    }

    /// Like `take_more`, but stops once the prefetched changes reach `max_bytes`.
    fn take_within(
        &mut self,
        changes: &ChangeLog,
        published: Revision,
        max_bytes: usize,
    ) -> Result<(), Compacted> {
        let mut logged = changes.after(self.taken_up_to, published, MAX_PREFETCH)?;
        let found = logged.len();
        let mut bytes = 0_usize;
        logged.retain(|logged| {
            let fits = bytes < max_bytes;
            bytes = bytes.saturating_add(logged.bytes());
            fits
        });
        // Revisions without a visible change are skipped.
        let is_all = logged.len() == found && found < MAX_PREFETCH;
        let last = logged.last().filter(|_| !is_all).map(|logged| logged.revision());
        self.taken_up_to = last.unwrap_or(published);
        self.taken = logged.into_iter();
        Ok(())
    }
}

struct Watcher {
    app: Arc<App>,
    wakeups: watch::Receiver<()>,
    prefetch: Prefetch,
    /// When the next bookmark is due. Sending an event postpones it, but a wakeup without an event doesn't.
    bookmark_at: Instant,
    /// These three outlive an event. Registering them again for each would contend with all other watchers.
    timer: Pin<Box<Sleep>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    /// `None` once the event `no_leader` was sent.
    loss_of_leader: Option<BoxFuture<'static, ()>>,
    opened_at: Instant,
}

fn events(watcher: Watcher) -> impl Stream<Item = Bytes> {
    futures::stream::unfold(watcher, |mut watcher| async move {
        let event = watcher.next().await?;
        Some((event, watcher))
    })
}

impl Watcher {
    fn new(app: Arc<App>, sent: Revision) -> Self {
        let bookmark_at = Instant::now() + BOOKMARK_EVERY;
        Self {
            wakeups: app.news.clone(),
            prefetch: Prefetch::after(sent),
            bookmark_at,
            timer: Box::pin(tokio::time::sleep_until(bookmark_at)),
            shutdown: Box::pin(app.shutdown.clone().cancelled_owned()),
            loss_of_leader: Some(Box::pin(app.node.loses_leader())),
            opened_at: Instant::now(),
            app,
        }
    }

    /// Waits for the next event. Returns `None` after the event `no_leader`, if this node stops, or if the watcher's revision
    /// was compacted. The watcher then gets that error when it reconnects.
    async fn next(&mut self) -> Option<Bytes> {
        let Some(loss_of_leader) = &mut self.loss_of_leader else {
            let end = tokio::time::sleep_until(self.opened_at + MIN_STREAM_LIFE);
            self.app.shutdown.run_until_cancelled(end).await;
            return None;
        };
        loop {
            if let Some(logged) = self.prefetch.taken.next() {
                self.bookmark_at = Instant::now() + BOOKMARK_EVERY;
                return Some(logged.stream_event());
            }
            self.wakeups.mark_unchanged();
            let published = self.app.published().revision();
            if published > self.prefetch.taken_up_to {
                self.prefetch.take_more(&self.app.changes, published).ok()?;
                let events = self.prefetch.taken.as_slice();
                let bytes = events.iter().map(|event| event.stream_event().len()).sum();
                let delay = delay(&self.app, events.len(), bytes);
                if !events.is_empty() && !delay.is_zero() {
                    self.app.shutdown.run_until_cancelled(tokio::time::sleep(delay)).await?;
                }
                continue;
            }
            tokio::select! {
                changed = self.wakeups.changed() => changed.ok()?,
                () = &mut self.shutdown => return None,
                () = &mut *loss_of_leader => {
                    self.loss_of_leader = None;
                    return no_leader_event(self.prefetch.taken_up_to);
                }
                () = &mut self.timer => {
                    // The timer is early if an event has postponed the bookmark.
                    let is_due = self.timer.deadline() >= self.bookmark_at;
                    if is_due {
                        self.bookmark_at = Instant::now() + BOOKMARK_EVERY;
                    }
                    self.timer.as_mut().reset(self.bookmark_at);
                    if is_due {
                        return idle_event(published, self.prefetch.taken_up_to);
                    }
                }
            }
        }
    }
}

/// Returns what an idle stream sends: a bookmark of the `revision` that this node has published.
fn idle_event(revision: Revision, sent: Revision) -> Option<Bytes> {
    // The client came from a node that is further ahead, and a bookmark would set it back. A comment still
    // keeps the connection open.
    if revision != sent {
        return Some(Bytes::from_static(b":\n\n"));
    }
    let data = serde_json::to_string(&WatchBookmark { revision }).ok()?;
    Some(format!("event: bookmark\nid: {revision}\ndata: {data}\n\n").into())
}

/// Returns the last event of a stream that has `sent` all changes up to that revision.
fn no_leader_event(sent: Revision) -> Option<Bytes> {
    let data = serde_json::to_string(&WatchBookmark { revision: sent }).ok()?;
    Some(format!("event: no_leader\ndata: {data}\n\n").into())
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_raft::StateMachine;

    use super::*;
    use crate::engine::metadata::{COMMAND_VERSION, Command, LogEntry, Settings};
    use crate::state_machine::{Machine, encode};

    #[test]
    fn idle_watch_that_is_ahead_of_its_node_gets_a_comment() {
        let bookmark = "event: bookmark\nid: 7\ndata: {\"revision\":7}\n\n";
        assert_eq!(idle_event(Revision(7), Revision(7)).unwrap(), bookmark);
        assert_eq!(idle_event(Revision(7), Revision(9)).unwrap(), ":\n\n");
    }

    /// A private copy for each watch would multiply the memory that stalled watchers use.
    #[test]
    fn watch_prefetches_few_changes_and_shares_them() {
        let settings = Settings {
            num_shards: 4,
            replication_factor: 1,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        let found = Command::Bootstrap { cluster_id: "c".into(), settings, first_tokens: None };
        let pauses = (0..100).map(|n| Command::SetPaused { paused: n % 2 == 0 });
        let (mut state_machine, _, changes) = Machine::new(None);
        for (index, command) in (1..).zip(std::iter::once(found).chain(pauses)) {
            let entry = LogEntry { version: COMMAND_VERSION, actor: "client".into(), key: None, command };
            state_machine.apply(index, index, &encode(&entry).unwrap(), false);
        }
        let (from, published) = (Revision(1), Revision(101));
        let all = changes.after(from, published, 1_000).unwrap();
        assert_eq!(all.len(), 100);
        let (mut prefetch, mut sent) = (Prefetch::after(from), 0);
        while prefetch.taken_up_to < published {
            prefetch.take_more(&changes, published).unwrap();
            assert!(prefetch.taken.len() <= MAX_PREFETCH);
            for taken in prefetch.taken.by_ref() {
                assert!(Arc::ptr_eq(&taken, &all[sent]));
                sent += 1;
            }
        }
        assert_eq!(sent, all.len());
        // Large changes are prefetched one at a time, and each is sent once.
        let (mut prefetch, mut sent) = (Prefetch::after(from), 0);
        while prefetch.taken_up_to < published {
            prefetch.take_within(&changes, published, 1).unwrap();
            sent += prefetch.taken.len();
            assert_eq!(prefetch.taken.next().map(|taken| taken.revision()), Some(prefetch.taken_up_to));
        }
        assert_eq!(sent, all.len());
    }

    #[test]
    fn stream_is_the_default_unless_only_json_is_accepted() {
        for (accept, json) in [
            (None, false),
            (Some("*/*"), false),
            (Some("text/event-stream"), false),
            (Some("application/json"), true),
            (Some("application/json, text/plain;q=0.5"), true),
            (Some("application/json, text/event-stream"), false),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(accept) = accept {
                headers.insert(header::ACCEPT, accept.parse().unwrap());
            }
            let is_poll = |uri: &str| is_long_poll(&headers, &Params::of(&uri.parse().unwrap()).unwrap());
            assert_eq!(is_poll("/"), json, "{accept:?}");
            let wants_stream = accept.is_some_and(|accept| accept.contains("stream"));
            assert_eq!(is_poll("/?wait_ms=1"), !wants_stream, "{accept:?}");
        }
    }
}
