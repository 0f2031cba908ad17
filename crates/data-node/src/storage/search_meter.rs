//! Measures the time that the searches of one copy take, so that the leader can balance work instead of requests.
//!
//! Caveat: a search counts when it ends, so all of a long one falls into one heartbeat.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::time::{ClockId, clock_gettime};
use ruvector_cluster_protocol::ids::{ShardId, Thousandths};
use ruvector_cluster_protocol::wire::SearchTime;

use crate::store::ShardStore;

/// The searches of a copy since the last heartbeat.
#[derive(Default)]
pub(crate) struct SearchMeter {
    count: AtomicU64,
    total_ns: AtomicU64,
    /// The boot clock time of that heartbeat.
    since_ms: AtomicU64,
}

impl SearchMeter {
    /// Runs a search of a database of type `S`, and records its time.
    pub(crate) fn measure<S: ShardStore, T>(&self, search: impl FnOnce() -> T) -> T {
        let clock = if S::SEARCHES_ON_CALLING_THREAD { ClockId::ThreadCPUTime } else { ClockId::Monotonic };
        let started_ns = now_ns(clock);
        let found = search();
        self.add(now_ns(clock).saturating_sub(started_ns));
        found
    }

    fn add(&self, took_ns: u64) {
        self.total_ns.fetch_add(took_ns, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the rates since the previous call, or `None` if there was no search.
    pub(crate) fn take(&self, shard: ShardId, now_ms: u64) -> Option<SearchTime> {
        let passed_ms = now_ms.saturating_sub(self.since_ms.swap(now_ms, Ordering::Relaxed)).max(1);
        let count = self.count.swap(0, Ordering::Relaxed);
        (count > 0).then(|| {
            // A search per millisecond is a million thousandths per second.
            let rate = Thousandths(count.saturating_mul(1_000_000) / passed_ms);
            // A nanosecond per millisecond is a microsecond per second.
            SearchTime::new(shard, rate, self.total_ns.swap(0, Ordering::Relaxed) / passed_ms)
        })
    }
}

fn now_ns(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_search_is_reported_once_and_an_idle_copy_is_left_out() {
        let (meter, shard) = (SearchMeter::default(), ShardId(3));
        assert_eq!(meter.take(shard, 1_000), None);
        meter.add(4_000_000);
        meter.add(1_000_000);
        assert_eq!(meter.take(shard, 1_500), Some(SearchTime::new(shard, Thousandths(4_000), 10_000)));
        assert_eq!(meter.take(shard, 2_000), None);
    }
}
