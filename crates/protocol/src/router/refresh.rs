//! Fetches a newer shard map when a caller finds that the cached one is stale. All waiting callers share the requests, of which
//! a control node has at most one in flight.
//!
//! The caller has evidence of a change. If its control node knows none, that node may be cut off without knowing it yet. So
//! another node is asked too.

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

/// Fetches newer maps whenever callers are waiting. Runs until `shutdown`.
pub(super) async fn refresh_on_demand(
    control: ControlClient,
    cache: MapCache,
    demand: Arc<Demand>,
    shutdown: CancellationToken,
) {
    let reader = Reader::new(control.clone(), cache.clone());
    let second_reader = Reader::new(control.clone(), cache.clone());
    let mut refresher = Refresher { reader, second_reader, control, cache, demand, turn: 0, second_turn: 0 };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = refresher.run() => {}
    }
}

struct Refresher {
    reader: Reader,
    /// Asks another control node while `reader` waits.
    second_reader: Reader,
    control: ControlClient,
    cache: MapCache,
    demand: Arc<Demand>,
    /// How far the control node to ask is from the client's preferred one.
    turn: usize,
    /// Counts the requests of `second_reader`, which go to the other control nodes in turn.
    second_turn: usize,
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
        let at = self.control.preferred().wrapping_add(self.turn);
        // In a burst of changes, a control node holds long polls back for a moment, but not a request that doesn't wait.
        let mut difference = self.reader.read_difference(0, at).await?;
        if let Difference::Applied(by) = difference
            && self.is_newer_map_wanted()
        {
            difference = self.wait_for_change(by).await?;
        }
        if difference == Difference::Blocked {
            difference = self.reader.read_map(at).await?;
        }
        match difference {
            Difference::Behind(_) | Difference::NoLeader(_) => self.turn = self.turn.wrapping_add(1),
            Difference::Applied(_) | Difference::Blocked => {}
        }
        Ok(())
    }

    /// Long-polls the control node at index `at`, and asks one other meanwhile. Both requests are concurrent, so that a node that
    /// hangs delays nothing.
    async fn wait_for_change(&mut self, at: usize) -> Result<Difference, ControlError> {
        let others = self.control.coordinators() - 1;
        if others == 0 {
            return self.reader.read_difference(WAIT_MS, at).await;
        }
        self.second_turn = (self.second_turn + 1) % others;
        let other = at + 1 + self.second_turn;
        let before = self.cache.version();
        let other_has_changes = async {
            self.second_reader.read_difference(0, other).await.is_ok() && self.cache.version() > before
        };
        tokio::select! {
            difference = self.reader.read_difference(WAIT_MS, at) => difference,
            true = other_has_changes => Ok(Difference::Behind(at)),
        }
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
