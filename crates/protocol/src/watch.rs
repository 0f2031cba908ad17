//! Keeps the client's cached shard map ([`MapCache`]) up to date.
//!
//! The client loads the map once, and then long-polls `GET /v1/map/changes` for the difference to it. If the control nodes no
//! longer retain the changes since the cached revision, the client reloads the whole map. That happens after a restore from a
//! backup too, which raises the cluster's generation.
//!
//! A proxy may refuse that route. The client then sends a conditional `GET /v1/map` about every second, and tries the route again
//! about every 30 s.
//!
//! All reads of the map are stale reads, which any control node serves from its local state. A stale map is better than none, and
//! using it is safe, because data nodes reject requests with a stale epoch.
//!
//! A control node without a current leader says so, and ends the long polls that wait at it. The client then moves to the next
//! node. Such a node never confirms the map, so the map ages until the client has reached one with a leader.
//!
//! [`EventReader`] is for programs that read the event stream of `GET /v1/watch` themselves.

mod poll;
mod sse;
#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use ruvector_cluster_security::redact;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::chance;
use crate::control::{Backoff, ControlClient, ControlError};
use crate::map::MapCache;

pub(crate) use poll::{Difference, Reader};
pub use sse::{Event, EventReader};

/// The longest wait for a difference. An idle map is confirmed this often.
const DIFFERENCE_WAIT_MS: u64 = 5_000;

/// A long poll that ends sooner than this without a change is followed by a pause, to avoid a busy loop.
const MIN_EMPTY_POLL: Duration = Duration::from_millis(100);

/// A control node gets about this many requests for differences in a row that find nothing.
const IDLE_POLLS: u32 = 6;

/// The intervals that apply while a proxy refuses differences. Each is shortened at random by up to half.
#[derive(Clone, Copy, Debug)]
struct Polling {
    /// How often the whole map is requested.
    map_every_ms: u64,
    /// How often a difference is requested, to see whether the proxy passes it now.
    difference_every_ms: u64,
}

const POLLING: Polling = Polling { map_every_ms: 1_000, difference_every_ms: 30_000 };

/// Keeps `cache` up to date until `shutdown`.
pub async fn follow_map(control: ControlClient, cache: MapCache, shutdown: CancellationToken) {
    let mut follower = Follower::new(POLLING, control, cache);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = follower.run() => {}
    }
}

struct Follower {
    polling: Polling,
    control: ControlClient,
    cache: MapCache,
    reader: Reader,
    /// The index of the control node to ask for the next difference.
    at: usize,
    /// Counts the requests for differences that found no newer revision.
    idle_polls: u32,
    /// After a proxy has refused a difference, the whole map is polled until this time.
    blocked_until: Option<Instant>,
}

impl Follower {
    fn new(polling: Polling, control: ControlClient, cache: MapCache) -> Self {
        let reader = Reader::new(control.clone(), cache.clone());
        Self { polling, at: control.preferred(), control, cache, reader, idle_polls: 0, blocked_until: None }
    }

    async fn run(&mut self) {
        let mut backoff = first_backoff();
        loop {
            self.control.keep_members(self.at).await;
            let step = if self.cache.version().is_none() {
                self.read_map().await.map(|()| Next::Now)
            } else if self.blocked_until.is_some_and(|until| Instant::now() < until) {
                self.poll_map().await
            } else {
                self.difference().await
            };
            let next = step.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to update the shard map; retrying");
                self.cache.note_error(error.to_string());
                Next::AfterPause
            });
            match next {
                Next::Now => backoff = first_backoff(),
                Next::AfterPause => tokio::time::sleep(Duration::from_millis(backoff.next_ms())).await,
            }
        }
    }

    /// Waits for one difference.
    async fn difference(&mut self) -> Result<Next, ControlError> {
        let begun = Instant::now();
        let before = self.cache.version();
        // After a failure, a request that doesn't wait confirms the map, even through a proxy that cuts long polls off.
        let has_failed = self.cache.freshness().last_error.is_some();
        let wait_ms = if has_failed { 0 } else { DIFFERENCE_WAIT_MS };
        let at = self.at;
        // Unless this control node responds, the next one is tried.
        self.at = at.wrapping_add(1);
        let difference = match self.reader.read_difference(wait_ms, at).await {
            Err(_) if has_failed && self.only_differences_fail(at).await => Difference::Blocked,
            result => result?,
        };
        match difference {
            Difference::Applied(by) => {
                let is_empty = self.cache.version() == before;
                // A control node of 0.1.17 doesn't say that it is cut off. So the next one is tried eventually.
                self.idle_polls = if is_empty { (self.idle_polls + 1) % IDLE_POLLS } else { 0 };
                self.at = by.wrapping_add(usize::from(self.idle_polls == IDLE_POLLS - 1));
                Ok(if is_empty && begun.elapsed() < MIN_EMPTY_POLL { Next::AfterPause } else { Next::Now })
            }
            Difference::Behind(by) => {
                self.at = by.wrapping_add(1);
                Ok(Next::AfterPause)
            }
            Difference::NoLeader(by) => {
                self.leave(by);
                // The pause is random, so the followers of one node don't arrive at the next together.
                Ok(Next::AfterPause)
            }
            Difference::Blocked => {
                if self.blocked_until.is_none() {
                    tracing::info!(
                        "GET /v1/map/changes is refused, probably by a proxy; polling the whole shard map instead"
                    );
                }
                self.blocked_until = Some(Instant::now() + jittered(self.polling.difference_every_ms));
                Ok(Next::Now)
            }
        }
    }

    /// Returns whether differences fail while another request works, as behind a proxy that drops the requests for unknown paths.
    async fn only_differences_fail(&mut self, at: usize) -> bool {
        self.control.read_cluster_id(at).await.is_ok() && self.reader.read_difference(0, at).await.is_err()
    }

    /// Moves on from the control node at index `by`, which has no current leader.
    fn leave(&mut self, by: usize) {
        self.cache.note_error(format!("{} has no current leader", redact(&self.control.url_of(by))));
        self.at = by.wrapping_add(1);
    }

    /// Loads the whole map. After a failure, it doesn't ask the preferred control node, which may be the cause.
    async fn read_map(&mut self) -> Result<(), ControlError> {
        let has_failed = self.cache.freshness().last_error.is_some();
        let at = self.control.preferred().wrapping_add(usize::from(has_failed));
        match self.reader.read_map(at).await? {
            Difference::NoLeader(by) => self.leave(by),
            Difference::Applied(_) | Difference::Behind(_) | Difference::Blocked => {}
        }
        Ok(())
    }

    async fn poll_map(&mut self) -> Result<Next, ControlError> {
        self.read_map().await?;
        tokio::time::sleep(jittered(self.polling.map_every_ms)).await;
        Ok(Next::Now)
    }
}

/// When the next step begins.
enum Next {
    Now,
    AfterPause,
}

/// Returns a random time from half of `interval_ms` to all of it, so that clients don't send their requests together.
fn jittered(interval_ms: u64) -> Duration {
    Duration::from_millis(chance::in_range(interval_ms.div_ceil(2)..=interval_ms))
}

fn first_backoff() -> Backoff {
    Backoff::new(50, 2_000)
}
