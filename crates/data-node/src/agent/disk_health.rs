//! Shares the state of a data node's disk between the task that measures it, the heartbeats, and all code that must not wait for
//! a stalled disk. The module `stall` has the rules.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::DiskReport;
use tokio::sync::watch;

use super::stall::{Detector, Sample};

/// The state of the node's disk. It never stalls if nothing measures it.
#[derive(Default)]
pub(crate) struct DiskHealth {
    detector: Mutex<Detector>,
    is_stalled: watch::Sender<bool>,
    /// The other nodes that have stalled, as far as the leader has told this one.
    stalled_peers: Mutex<Vec<NodeId>>,
}

impl DiskHealth {
    fn detector(&self) -> MutexGuard<'_, Detector> {
        self.detector.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a heartbeat is due.
    pub(crate) fn on_sample(&self, sample: Sample) -> bool {
        let mut detector = self.detector();
        let is_due = detector.on_sample(sample);
        self.publish(detector);
        is_due
    }

    /// Takes what a heartbeat's response says about the other disks. Returns whether a heartbeat is due.
    pub(crate) fn on_response(&self, peers_ms: Option<u64>, stalled_peers: Vec<NodeId>) -> bool {
        *self.stalled_peers.lock().unwrap_or_else(PoisonError::into_inner) = stalled_peers;
        let mut detector = self.detector();
        detector.on_response(peers_ms);
        self.publish(detector)
    }

    /// Returns whether a stall has begun or ended.
    fn publish(&self, detector: MutexGuard<'_, Detector>) -> bool {
        let stall = detector.stall().map(str::to_owned);
        let has_changed = self
            .is_stalled
            .send_if_modified(|was| std::mem::replace(was, stall.is_some()) != stall.is_some());
        // The log may be on the stalled disk.
        drop(detector);
        match stall {
            Some(why) if has_changed => tracing::error!(
                why,
                "the disk has stalled: check it; other in-sync copies take over where there are any, and this node returns once the disk is fast again"
            ),
            None if has_changed => tracing::info!("the disk has recovered"),
            Some(_) | None => {}
        }
        has_changed
    }

    /// Returns what has stalled.
    pub(crate) fn stall(&self) -> Option<String> {
        self.detector().stall().map(str::to_owned)
    }

    /// Whether another node's disk has stalled too. This is known only while the own disk is slow.
    pub(crate) fn is_peer_stalled(&self, node: &NodeId) -> bool {
        self.stalled_peers.lock().unwrap_or_else(PoisonError::into_inner).contains(node)
    }

    /// Subscribes to whether the disk has stalled.
    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_stalled.subscribe()
    }

    /// Waits for `work` on the disk, unless the disk stalls first. The work itself goes on.
    pub(crate) async fn unless_stalled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_stalled = self.subscribe();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = is_stalled.wait_for(|is_stalled| *is_stalled) => None,
        }
    }

    /// Returns how long the slowest running call has waited.
    pub(crate) fn wait_ms(&self) -> u64 {
        self.detector().wait_ms()
    }

    /// Whether the disk has stalled, or hangs like all others.
    pub(crate) fn is_unusable(&self) -> bool {
        self.detector().is_unusable()
    }

    pub(crate) fn report(&self) -> Option<DiskReport> {
        self.detector().report()
    }
}
