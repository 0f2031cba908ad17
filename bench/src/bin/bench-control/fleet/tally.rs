//! What all simulated data nodes share: the counters that the benchmark reads, and the switches that it sets.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use tokio::time::Instant;

const LARGE_UPDATE: usize = 32;
const PAUSE_PER_ASSIGNMENT: Duration = Duration::from_micros(8);
/// A thousand nodes normally have up to 25 heartbeats in flight.
const CALM_HEARTBEATS: usize = 150;

/// A number that many tasks update.
#[derive(Default)]
pub(super) struct Count(AtomicU64);

impl Count {
    pub(super) fn add(&self, more: u64) {
        self.0.fetch_add(more, Relaxed);
    }

    pub(super) fn raise_to(&self, least: u64) {
        self.0.fetch_max(least, Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Returns the number, and resets it.
    pub(super) fn take(&self) -> u64 {
        self.0.swap(0, Relaxed)
    }
}

pub(super) struct Tally {
    began: Instant,
    /// Whether the copies serve searches and writes.
    pub(super) is_serving: AtomicBool,
    /// Whether installations wait for their turn.
    pub(super) installs_gently: AtomicBool,
    installing: tokio::sync::Mutex<()>,
    /// Each heartbeat in flight holds a reference.
    pub(super) heartbeats: Arc<()>,
    /// The bytes of maps and of their changes, as received.
    pub(super) map_bytes: Count,
    /// Downloads of the whole map.
    pub(super) map_loads: Count,
    /// How often the leader stopped renewing the lease of a running node. That precedes every verdict against it.
    pub(super) refused_leases: Count,
    /// The primary roles that a running node lost without having seen a handover.
    pub(super) lost_primaries: Mutex<Vec<(NodeId, ShardId)>>,
    /// Transfers that have ended with a new copy.
    pub(super) transfers: Count,
    /// The longest time that a task of the simulator waited to run.
    pub(super) lag_ms: Count,
    /// When a node last received an assignment or a change of the map, in milliseconds since `began`.
    active_ms: Count,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            is_serving: AtomicBool::new(false),
            installs_gently: AtomicBool::new(false),
            installing: tokio::sync::Mutex::default(),
            heartbeats: Arc::default(),
            map_bytes: Count::default(),
            map_loads: Count::default(),
            refused_leases: Count::default(),
            lost_primaries: Mutex::default(),
            transfers: Count::default(),
            lag_ms: Count::default(),
            active_ms: Count::default(),
        }
    }

    /// Makes the nodes install large updates one after another, and only while their heartbeats get through.
    pub(super) async fn wait_to_install(&self, assignments: usize) {
        if assignments < LARGE_UPDATE || !self.installs_gently.load(Relaxed) {
            return;
        }
        let _turn = self.installing.lock().await;
        tokio::time::sleep(PAUSE_PER_ASSIGNMENT * assignments as u32).await;
        while Arc::strong_count(&self.heartbeats) > CALM_HEARTBEATS {
            self.note_activity();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn note_activity(&self) {
        self.active_ms.raise_to(self.age().as_millis() as u64);
    }

    pub(super) fn last_activity(&self) -> Instant {
        self.began + Duration::from_millis(self.active_ms.get())
    }
}
