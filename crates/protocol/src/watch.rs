//! Keeps the client's cached shard map ([`MapCache`]) up to date. This module loads the map, then follows changes with the first
//! of these methods that works:
//!
//! 1. Long polls of `GET /v1/map/changes`, which has only what routing needs. Control nodes before 0.1.17 lack it.
//! 2. An event stream of `GET /v1/watch`. A broken stream resumes from the cached revision. The client tries the first method
//!    again whenever a stream that worked has ended, as it does when its control node is upgraded.
//! 3. Long polls of `GET /v1/watch`. The client falls back to long polls if two conditions hold: several streams in a row have
//!    failed, and the control nodes still serve other requests. Both conditions hold behind a proxy that buffers streams or cuts
//!    them off.
//! 4. Periodic conditional requests for `GET /v1/map`, if long polls don't work either.
//!
//! After a fallback to the last two, the client starts over with a delay that doubles each time. Every method continues from the
//! cached map, so no change is lost or applied twice. If the control nodes no longer retain the changes since the cached revision,
//! the client reloads the whole map. That happens after a restore from a backup too, which raises the cluster's generation. The
//! whole map and differences have the generation, but events don't.
//!
//! All reads of the map are stale reads, which any control node serves from its local state. A stale map is better than none, and
//! using it is safe, because data nodes reject requests with a stale epoch.

mod poll;
mod sse;
mod stream;
#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::chance;
use crate::control::{Backoff, ControlClient, ControlError};
use crate::map::{MapCache, MapVersion, Way};

pub(crate) use poll::{Difference, Reader};
use poll::{Found, is_compacted};
pub use sse::{Event, EventReader};
use stream::StreamError;

/// Timeouts and intervals for following the map.
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// A stream without an event for this long counts as dead. Control nodes send one every 5 s.
    pub silence_ms: u64,
    /// A stream that lasts less than this counts as failed.
    pub steady_ms: u64,
    /// After this many consecutive stream failures while control nodes are reachable, the client falls back to polling.
    pub stream_failures: u32,
    /// The timeout of a long poll. One for a difference waits at most 5 s.
    pub long_poll_ms: u64,
    /// How often the map is fetched if neither streams nor long polls work.
    pub poll_every_ms: u64,
    /// The delay before streams are retried after a fallback. It doubles each time they fail again.
    pub back_after_ms: u64,
}

impl Default for FollowOptions {
    fn default() -> Self {
        Self {
            silence_ms: 15_000,
            steady_ms: 10_000,
            stream_failures: 3,
            long_poll_ms: 10_000,
            poll_every_ms: 1_000,
            back_after_ms: 30_000,
        }
    }
}

/// Maximum delay before streams are retried.
const MAX_BACK_AFTER_MS: u64 = 600_000;

/// The longest wait for a difference. The map is then confirmed as often as by a stream's bookmarks.
const DIFFERENCE_WAIT_MS: u64 = 5_000;

/// A control node gets about this many requests for differences in a row that find nothing.
const IDLE_POLLS: u32 = 6;

/// Keeps `cache` up to date until `shutdown`.
pub async fn follow_map(control: ControlClient, cache: MapCache, shutdown: CancellationToken) {
    follow_map_by(FollowOptions::default(), control, cache, shutdown).await;
}

/// Like [`follow_map`], with custom options.
pub async fn follow_map_by(
    options: FollowOptions,
    control: ControlClient,
    cache: MapCache,
    shutdown: CancellationToken,
) {
    let mut follower = Follower::new(options, control, cache);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = follower.run() => {}
    }
}

struct Follower {
    options: FollowOptions,
    control: ControlClient,
    cache: MapCache,
    reader: Reader,
    /// The index of the control node to ask for differences. `None` while it doesn't offer them.
    differences_at: Option<usize>,
    /// Counts the requests for differences that found no newer revision.
    idle_polls: u32,
    /// How to follow the map without differences.
    way: Way,
    /// Number of consecutive stream failures.
    failures: u32,
    /// Increases with each failure, so that another control node is tried next.
    turn: usize,
    /// When to retry streams, and the length of that delay in milliseconds.
    retry_streams: Option<(Instant, u64)>,
    backoff: Backoff,
}

impl Follower {
    fn new(options: FollowOptions, control: ControlClient, cache: MapCache) -> Self {
        let reader = Reader::new(control.clone(), cache.clone());
        let backoff = first_backoff();
        Self {
            differences_at: Some(control.preferred()),
            idle_polls: 0,
            options,
            control,
            cache,
            reader,
            way: Way::Stream,
            failures: 0,
            turn: 0,
            retry_streams: None,
            backoff,
        }
    }

    async fn run(&mut self) {
        loop {
            self.control.keep_members().await;
            let step = if self.cache.version().is_none() {
                self.reader.read_map().await.map(|()| Next::Now)
            } else if let Some(at) = self.differences_at {
                self.difference(at).await
            } else {
                match self.way {
                    Way::Stream => self.stream().await,
                    Way::LongPoll => self.long_poll().await,
                    Way::Poll => self.poll().await,
                }
            };
            match step {
                Ok(Next::Now) => self.backoff = first_backoff(),
                Ok(Next::AfterPause) => tokio::time::sleep(self.pause()).await,
                Err(error) => {
                    self.fail(error.to_string());
                    tokio::time::sleep(self.pause()).await;
                }
            }
            self.return_to_streams();
        }
    }

    fn pause(&mut self) -> Duration {
        Duration::from_millis(self.backoff.next_ms())
    }

    fn fail(&mut self, error: String) {
        tracing::debug!(error, way = ?self.way, "shard map watch failed; retrying");
        self.cache.note_error(error);
        self.turn = self.turn.wrapping_add(1);
    }

    /// Waits for one difference.
    async fn difference(&mut self, at: usize) -> Result<Next, ControlError> {
        let begun = Instant::now();
        let before = self.cache.version();
        // After a failure, a request that doesn't wait confirms the map, even through a proxy that cuts long polls off.
        let has_failed = self.cache.freshness().last_error.is_some();
        let wait_ms = if has_failed { 0 } else { self.options.long_poll_ms.min(DIFFERENCE_WAIT_MS) };
        // Unless this control node responds, the next one is tried.
        self.differences_at = Some(at.wrapping_add(1));
        let difference = match self.reader.read_difference(wait_ms, at).await {
            Err(_) if has_failed && self.only_differences_fail(at).await => Difference::NotOffered,
            result => result?,
        };
        match difference {
            Difference::Applied(by) => {
                // A control node that is cut off from the others has no changes either. So the next one is tried eventually.
                self.idle_polls =
                    if self.cache.version() == before { (self.idle_polls + 1) % IDLE_POLLS } else { 0 };
                self.differences_at = Some(by.wrapping_add(usize::from(self.idle_polls == IDLE_POLLS - 1)));
                Ok(self.after_poll(begun, before))
            }
            Difference::Behind(by) => {
                self.differences_at = Some(by.wrapping_add(1));
                Ok(Next::AfterPause)
            }
            Difference::NotOffered => {
                self.differences_at = None;
                Ok(Next::Now)
            }
        }
    }

    /// Returns whether differences fail while a watch works, as behind a proxy that drops the requests for unknown paths.
    async fn only_differences_fail(&mut self, at: usize) -> bool {
        self.reader.catch_up(0, self.turn).await.is_ok() && self.reader.read_difference(0, at).await.is_err()
    }

    /// Follows one stream to its end.
    async fn stream(&mut self) -> Result<Next, ControlError> {
        let begun = Instant::now();
        let (had_events, error) =
            stream::follow(&self.control, &self.cache, self.turn, self.options.silence_ms).await;
        let steady = had_events && begun.elapsed() >= Duration::from_millis(self.options.steady_ms);
        let compacted = matches!(&error, StreamError::Control(error) if is_compacted(error));
        let malformed = matches!(error, StreamError::Malformed(_));
        self.fail(error.to_string());
        if steady {
            self.failures = 0;
            self.differences_at = Some(self.control.preferred().wrapping_add(self.turn));
            return Ok(Next::AfterPause);
        }
        if compacted {
            // A restored cluster's map stays older than the held one until a data node has raised its generation.
            let before = self.cache.version();
            self.reader.read_map().await?;
            return Ok(if self.cache.version() == before { Next::AfterPause } else { Next::Now });
        }
        // This read shows whether only streams fail or no control node responds at all. It also catches up on changes. After an
        // event that could not be parsed, reload the whole map.
        let found = if malformed {
            self.reader.read_map().await.map(|()| Found::Map)?
        } else {
            self.reader.catch_up(0, self.turn).await?
        };
        self.failures += 1;
        if self.failures >= self.options.stream_failures {
            self.fall_back_to_polling(found);
        }
        Ok(Next::AfterPause)
    }

    fn fall_back_to_polling(&mut self, found: Found) {
        self.way = match found {
            Found::Changes => Way::LongPoll,
            Found::Map => Way::Poll,
        };
        let waited = self.retry_streams.map_or(0, |(_, waited)| waited.saturating_mul(2));
        let wait_ms =
            waited.clamp(self.options.back_after_ms, MAX_BACK_AFTER_MS.max(self.options.back_after_ms));
        // Add jitter, so that clients that lost their streams together don't reconnect together.
        let jittered = chance::in_range(wait_ms.div_ceil(2)..=wait_ms);
        self.retry_streams = Some((Instant::now() + Duration::from_millis(jittered), wait_ms));
        tracing::info!(way = ?self.way, "shard map event streams keep failing; falling back to polling");
    }

    fn return_to_streams(&mut self) {
        let due = self.retry_streams.is_some_and(|(at, _)| at <= Instant::now());
        if self.way != Way::Stream && due {
            self.differences_at = Some(self.control.preferred());
            self.way = Way::Stream;
            // A single failure triggers the fallback again.
            self.failures = self.options.stream_failures.saturating_sub(1);
        }
    }

    async fn long_poll(&mut self) -> Result<Next, ControlError> {
        let (begun, before) = (Instant::now(), self.cache.version());
        match self.reader.catch_up(self.options.long_poll_ms, self.turn).await? {
            Found::Changes => {}
            Found::Map => self.way = Way::Poll,
        }
        Ok(self.after_poll(begun, before))
    }

    /// Backs off if the control node responded immediately without a change, to avoid a busy loop.
    fn after_poll(&self, begun: Instant, before: Option<MapVersion>) -> Next {
        let is_immediate_and_empty =
            self.cache.version() == before && begun.elapsed() < Duration::from_millis(100);
        if is_immediate_and_empty { Next::AfterPause } else { Next::Now }
    }

    async fn poll(&mut self) -> Result<Next, ControlError> {
        self.reader.read_map().await?;
        let every_ms = self.options.poll_every_ms;
        let wait_ms = chance::in_range(every_ms.div_ceil(2)..=every_ms);
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        Ok(Next::Now)
    }
}

/// When the next step begins.
enum Next {
    Now,
    AfterPause,
}

fn first_backoff() -> Backoff {
    Backoff::new(50, 2_000)
}
