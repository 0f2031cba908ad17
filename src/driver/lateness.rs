//! Collects the evidence that a node's silence is the leader's own fault: the heartbeats that have arrived but wait, and the
//! lateness of the probe (`engine/liveness/timeliness.rs`). Every decision that depends on silence takes that evidence in first.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use ruvector_cluster_protocol::wire::HeartbeatRequest;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::{info, warn};

use super::{Coordinator, Leading, Shared};
use crate::engine::coordinator::heartbeat::admit;
use crate::engine::leader_view::{Beat, PROBE_EVERY_MS, paused};
use crate::engine::metadata::Metadata;

/// So even a standing queue of assignments slows the nodes' timers down only about ten times.
const MAX_PROBE_QUEUED: Duration = Duration::from_secs(1);

/// A node's latest heartbeat.
struct Arrival {
    incarnation: Incarnation,
    installed_revision: Revision,
    at_ms: u64,
}

pub(super) struct Lateness {
    /// Assignments and large heartbeats wait for one of these, and so does the probe.
    turns: Semaphore,
    /// The heartbeats since the last probe or decision. Held only briefly, so that noting one waits for nothing else.
    /// Lock order: `leading` first.
    arrivals: Mutex<BTreeMap<NodeId, Arrival>>,
    is_overloaded: AtomicBool,
    /// For how long this control node has been late, in all its terms as the leader.
    total_ms: AtomicU64,
}

impl Lateness {
    /// `threads` serve the requests. Half of them are left to heartbeats and queries.
    pub(super) fn new(threads: usize) -> Self {
        Self {
            turns: Semaphore::new((threads / 2).max(1)),
            arrivals: Mutex::default(),
            is_overloaded: AtomicBool::new(false),
            total_ms: AtomicU64::new(0),
        }
    }

    /// Notes a heartbeat, unless the leader will refuse it.
    pub(super) fn note_arrival(
        &self,
        state: &Metadata,
        node: &NodeId,
        request: &HeartbeatRequest,
        at_ms: u64,
    ) {
        if admit(state, node, request).is_ok() {
            let HeartbeatRequest { incarnation, installed_revision, .. } = *request;
            self.arrivals().insert(node.clone(), Arrival { incarnation, installed_revision, at_ms });
        }
    }

    /// Records the arrivals in the leader view, and pauses its timers for the time that the leader has been late.
    pub(super) fn pause_timers(&self, leading: &mut Leading, boot_ms: u64) {
        let arrivals = std::mem::take(&mut *self.arrivals());
        let liveness = &mut leading.leader_view.liveness;
        for (node, &Arrival { incarnation, installed_revision, at_ms }) in &arrivals {
            liveness.observe_arrival(&Beat { node, incarnation, installed_revision, received_ms: at_ms });
            leading.timeliness.observe_arrival();
        }
        if let Some(late) = leading.timeliness.take_lateness(boot_ms) {
            self.total_ms.fetch_add(late.end - late.start, Relaxed);
            if !is_on(Mutant::LatenessCountsAsSilence) {
                liveness.pause_timers(&late);
            }
            if is_on(Mutant::LatenessRestartsTimers) {
                liveness.restart_lease_timers(boot_ms);
            }
            leading.confirmed_ms = paused(leading.confirmed_ms, &late);
        }
        self.set_overloaded(leading.timeliness.is_overloaded());
    }

    /// Forgets the state of a leadership that has ended.
    pub(super) fn reset(&self) {
        self.arrivals().clear();
        self.is_overloaded.store(false, Relaxed);
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Relaxed)
    }

    fn set_overloaded(&self, is_overloaded: bool) {
        match (self.is_overloaded.swap(is_overloaded, Relaxed), is_overloaded) {
            (false, true) => warn!(
                "the leader is overloaded: dead nodes are declared down later, and watches and plans are slower"
            ),
            (true, false) => info!("the leader is no longer overloaded"),
            (false, false) | (true, true) => {}
        }
    }

    fn arrivals(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arrival>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends one probe after another along the path of heartbeats and assignments. Never returns.
pub(super) async fn keep_probing(shared: &Shared) {
    loop {
        tokio::time::sleep(Duration::from_millis(PROBE_EVERY_MS)).await;
        shared.host.queue_like_a_request().await;
        drop(tokio::time::timeout(MAX_PROBE_QUEUED, shared.lateness.turns.acquire()).await);
        if let Some(leading) = shared.leading().as_mut() {
            let boot_ms = shared.clock.boot_ms();
            shared.lateness.pause_timers(leading, boot_ms);
            leading.timeliness.observe_probe(boot_ms);
        }
    }
}

impl Coordinator {
    /// Waits until a response with assignments may be built, or a large heartbeat may be parsed. A node is not blamed for the
    /// time that it waits here.
    pub(crate) async fn turn_for_large_work(&self) -> Option<SemaphorePermit<'_>> {
        self.shared.lateness.turns.acquire().await.ok()
    }

    /// Returns whether this control node leads, and has been late for much of the last seconds. Takes no lock.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.shared.lateness.is_overloaded()
    }

    /// Returns for how long this control node has been a late leader.
    pub(crate) fn late_ms(&self) -> u64 {
        self.shared.lateness.total_ms.load(Relaxed)
    }
}
