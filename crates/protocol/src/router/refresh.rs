//! Fetches a newer shard map when a caller finds that the cached one is stale. At most one request is in flight, and all waiting
//! callers share its response.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::control::{Backoff, ControlClient, ControlError};
use crate::ids::Revision;
use crate::map::{MapCache, Way};
use crate::watch::{Difference, Reader};

/// The long-poll timeout, in milliseconds. A data node acts only on committed changes, so the response is immediate unless the
/// control node is lagging.
const WAIT_MS: u64 = 1_000;

/// How long to wait for the task that follows the map to deliver a change that a data node already knows, in milliseconds.
const FOLLOWER_GRACE_MS: u64 = 20;

/// That task counts as healthy if the map was confirmed within this many milliseconds. It is every 5 s.
const FOLLOWER_WORKS_MS: u64 = 6_000;

/// The callers that wait for a newer map.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The number of waiting callers, by the revision that they have already seen.
    waiting: Mutex<BTreeMap<Option<Revision>, usize>>,
    /// Notified when another caller begins to wait.
    added: Notify,
}

impl Demand {
    /// Registers a caller as waiting for a map newer than `seen`, until the guard is dropped.
    pub(super) fn register(&self, seen: Option<Revision>) -> Waiting<'_> {
        *self.waiting().entry(seen).or_insert(0) += 1;
        self.added.notify_one();
        Waiting { demand: self, seen }
    }

    /// Whether any caller is waiting for a map newer than revision `held`.
    fn exceeds(&self, held: Option<Revision>) -> bool {
        self.waiting().last_key_value().is_some_and(|(seen, _)| *seen >= held)
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<Option<Revision>, usize>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Unregisters a waiting caller when dropped.
pub(super) struct Waiting<'a> {
    demand: &'a Demand,
    seen: Option<Revision>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.demand.waiting();
        if let Some(count) = waiting.get_mut(&self.seen) {
            *count -= 1;
            if *count == 0 {
                waiting.remove(&self.seen);
            }
        }
    }
}

/// Fetches newer maps, one request at a time, whenever callers are waiting. Runs until `shutdown`.
pub(super) async fn refresh_on_demand(
    control: ControlClient,
    cache: MapCache,
    demand: Arc<Demand>,
    shutdown: CancellationToken,
) {
    let reader = Reader::new(control.clone(), cache.clone());
    let mut refresher = Refresher { reader, control, cache, demand, turn: 0 };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = refresher.run() => {}
    }
}

struct Refresher {
    reader: Reader,
    control: ControlClient,
    cache: MapCache,
    demand: Arc<Demand>,
    turn: usize,
}

impl Refresher {
    async fn run(&mut self) {
        let mut backoff = first_backoff();
        loop {
            while !self.is_newer_map_wanted() {
                backoff = first_backoff();
                self.demand.added.notified().await;
            }
            self.wait_for_follower().await;
            if !self.is_newer_map_wanted() {
                continue;
            }
            if let Err(error) = self.fetch().await {
                tracing::debug!(%error, "failed to fetch a newer shard map");
                self.cache.note_error(error.to_string());
                self.turn = self.turn.wrapping_add(1);
            }
            if self.is_newer_map_wanted() {
                tokio::time::sleep(Duration::from_millis(backoff.next_ms())).await;
            }
        }
    }

    async fn fetch(&mut self) -> Result<(), ControlError> {
        // In a burst of changes, a control node holds long polls back for a moment, but not a request that doesn't wait.
        for wait_ms in [0, WAIT_MS] {
            match self
                .reader
                .read_difference(wait_ms, self.control.preferred().wrapping_add(self.turn))
                .await?
            {
                Difference::Blocked => return self.reader.read_map().await,
                Difference::Applied(_) | Difference::Behind(_) if self.is_newer_map_wanted() => {}
                Difference::Applied(_) | Difference::Behind(_) => break,
            }
        }
        Ok(())
    }

    fn held(&self) -> Option<Revision> {
        self.cache.version().map(|version| version.revision)
    }

    fn is_newer_map_wanted(&self) -> bool {
        self.demand.exceeds(self.held())
    }

    /// If the map is being followed, waits briefly for the newer map to arrive that way.
    async fn wait_for_follower(&self) {
        let freshness = self.cache.freshness();
        let lately = freshness.current_ms_ago.is_some_and(|ago| ago <= FOLLOWER_WORKS_MS);
        if freshness.way != Some(Way::Poll) && lately {
            let held = self.held();
            let mut versions = self.cache.subscribe();
            let newer = versions.wait_for(|version| version.map(|version| version.revision) > held);
            drop(tokio::time::timeout(Duration::from_millis(FOLLOWER_GRACE_MS), newer).await);
        }
    }
}

fn first_backoff() -> Backoff {
    Backoff::new(20, 1_000)
}
