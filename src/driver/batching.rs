//! Lets the heartbeats of a large cluster share a round to the quorum. A round for each would cost more than the heartbeat itself.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ruvector_cluster_protocol::wire::{Symptom, Trouble};
use tokio::sync::Notify;

use crate::engine::metadata::Metadata;

/// A smaller cluster's heartbeats are too far apart.
const FROM_NODES: usize = 200;
/// Heartbeats wait for the end of such a period, or until this many have gathered.
const MAX_PERIOD_MS: u64 = 25;
const ENOUGH: usize = 32;

/// Returns the longest wait of a heartbeat with this trouble.
pub(super) fn period_ms(state: &Metadata, trouble: &Trouble) -> u64 {
    let may_cause_failover =
        trouble.stopped || trouble.suspected.iter().any(|peer| peer.symptom == Symptom::Refused);
    let founded = state.founded().filter(|_| state.num_nodes() >= FROM_NODES && !may_cause_failover);
    founded.map_or(0, |founded| MAX_PERIOD_MS.min(founded.settings.heartbeat_interval_ms / 40))
}

#[derive(Default)]
pub(super) struct HeartbeatBatches {
    arrived: AtomicUsize,
    has_enough: Notify,
}

impl HeartbeatBatches {
    /// Waits for the other heartbeats of this period.
    pub(super) async fn wait(&self, period_ms: u64, boot_ms: u64) {
        let Some(passed_ms) = boot_ms.checked_rem(period_ms) else { return };
        let has_enough = self.has_enough.notified();
        if self.arrived.fetch_add(1, Relaxed) % ENOUGH == ENOUGH - 1 {
            self.has_enough.notify_waiters();
        }
        tokio::time::timeout(Duration::from_millis(period_ms - passed_ms), has_enough).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn heartbeats_wait_for_the_end_of_the_period_unless_they_are_enough() {
        for (count, period_ms, waited_ms) in [(3, 25, 15), (ENOUGH, 25, 0), (3, 0, 0)] {
            let batching = HeartbeatBatches::default();
            let began = Instant::now();
            join_all((0..count).map(|_| batching.wait(period_ms, 1_010))).await;
            assert_eq!(began.elapsed().as_millis(), waited_ms);
        }
    }
}
