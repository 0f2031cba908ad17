//! Measures the time that the searches of one copy take, so that the leader can balance work instead of requests.
//!
//! Caveat: a search counts when it ends, so all of a long one falls into one heartbeat.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::time::{ClockId, clock_gettime};
use ruvector_cluster_protocol::ids::{ShardId, Thousandths};
use ruvector_cluster_protocol::wire::SearchTime;

use crate::store::ShardStore;

/// Reading a thread's CPU time twice takes up to 2 µs, which is 1% of a search of this length.
const SHORT_NS: u64 = 200_000;
/// After this many searches in a heartbeat interval that are short on average, only one in [`SAMPLED`] is timed.
const ALL_TIMED: u64 = 32;
/// A prime, so that the sample seldom falls into step with a client's pattern.
const SAMPLED: u64 = 7;

/// The searches of a copy since the last heartbeat.
#[derive(Default)]
pub(crate) struct SearchMeter {
    count: AtomicU64,
    total_ns: AtomicU64,
    /// The boot clock time of that heartbeat.
    since_ms: AtomicU64,
    /// Numbers the searches for the sample. Never reset.
    started: AtomicU64,
}

impl SearchMeter {
    /// Runs a search of a database of type `S`, and records its time.
    pub(crate) fn measure<S: ShardStore, T>(&self, search: impl FnOnce() -> T) -> T {
        let clock = if S::SEARCHES_ON_CALLING_THREAD { ClockId::ThreadCPUTime } else { ClockId::Monotonic };
        self.record(|| now_ns(clock), search)
    }

    fn record<T>(&self, now_ns: impl Fn() -> u64, search: impl FnOnce() -> T) -> T {
        let count = self.count.load(Ordering::Relaxed);
        let is_short = count >= ALL_TIMED && self.total_ns.load(Ordering::Relaxed) / count < SHORT_NS;
        let weight = if is_short { SAMPLED } else { 1 };
        let started_ns = self.started.fetch_add(1, Ordering::Relaxed).is_multiple_of(weight).then(&now_ns);
        let found = search();
        self.add(started_ns.map_or(0, |started_ns| weight * now_ns().saturating_sub(started_ns)));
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
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_sample_of_many_short_searches_is_timed() {
        for (took_ns, timed) in [(50_000, 132), (1_000_000, 732)] {
            let (meter, now_ns, readings) = (SearchMeter::default(), Cell::new(0), Cell::new(0));
            let read = || {
                readings.set(readings.get() + 1);
                now_ns.get()
            };
            (0..732).for_each(|_| meter.record(read, || now_ns.set(now_ns.get() + took_ns)));
            assert_eq!(readings.get(), 2 * timed);
            assert_eq!(meter.take(ShardId(0), 1_000).unwrap().us_per_s, 732 * took_ns / 1_000);
        }
    }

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
