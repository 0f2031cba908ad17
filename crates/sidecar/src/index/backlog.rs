//! Tracks the keys that an index has yet to get, and judges from them whether it is ready. This module does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ruvector_cluster_data_node::node::SearchFault;
use ruvector_cluster_data_node::replica::Key;

use super::pace::Pace;

/// An index that needs at most this long to catch up is ready for a handover or a cut.
const READY_LAG: Duration = Duration::from_millis(500);
/// Clients' writes wait while the index lags by more than this time, or this many keys.
const THROTTLE_LAG: Duration = Duration::from_secs(2);
const THROTTLE_KEYS: u64 = 10_000;
/// An index is behind if a query would spend half of its 10 s waiting.
const MAX_LAG: Duration = Duration::from_secs(5);
/// It is reported only if that lasts this long, since opening takes a moment, and one batch may correct the estimate.
const BEHIND_AFTER_MS: u64 = 1_000;
/// A queue with this many more keys than twice the rows is mostly deleted keys. Comparing stamps is then cheaper.
const SURPLUS_KEYS: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No changes are tracked, since the next comparison of stamps finds them.
    Closed,
    Comparing,
    Open,
}

#[derive(Debug)]
pub(super) struct Backlog {
    phase: Phase,
    /// The changed keys, oldest first, each once.
    queue: VecDeque<Key>,
    queued: BTreeSet<Key>,
    /// How many keys have left the queue, or came from a query, and have not reached the index yet.
    unsent: usize,
    /// How many keys have ever entered the queue.
    entered: u64,
    /// The value of `entered` after the last comparison.
    compared: u64,
    pace: Pace,
    late_since_ms: Option<u64>,
    /// Why the index can't be opened, or can't take a row.
    pub(super) failure: Option<String>,
}

impl Backlog {
    pub(super) fn new(call_timeout: Duration, now_ms: u64) -> Self {
        let (queue, queued, entered, compared, failure) = Default::default();
        let (phase, pace) = (Phase::Closed, Pace::new(call_timeout));
        Self {
            phase,
            queue,
            queued,
            unsent: 0,
            entered,
            compared,
            pace,
            late_since_ms: Some(now_ms),
            failure,
        }
    }

    /// Starts to track changes. The stamps of the rows must be read afterwards.
    pub(super) fn begin_comparison(&mut self) {
        self.phase = Phase::Comparing;
    }

    pub(super) fn end_comparison(&mut self, different: Vec<Key>, now_ms: u64) {
        if self.phase == Phase::Comparing {
            different.iter().for_each(|key| self.push(key));
            (self.phase, self.compared, self.failure) = (Phase::Open, self.entered, None);
            self.check_lag(now_ms);
        }
    }

    pub(super) fn close(&mut self, now_ms: u64) {
        (self.phase, self.queue, self.queued) = (Phase::Closed, VecDeque::new(), BTreeSet::new());
        self.set_unsent(0, now_ms);
    }

    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Records keys whose rows have changed. The copy has `rows` rows now.
    pub(super) fn mark<'a>(&mut self, keys: impl Iterator<Item = &'a Key>, rows: usize, now_ms: u64) {
        if self.phase != Phase::Closed {
            keys.for_each(|key| self.push(key));
            self.check_lag(now_ms);
        }
        if self.is_open() && self.written() as usize > 2 * rows + SURPLUS_KEYS {
            self.close(now_ms);
        }
    }

    fn push(&mut self, key: &Key) {
        if self.queued.insert(key.clone()) {
            self.queue.push_back(key.clone());
            self.entered += 1;
        }
    }

    /// Takes the oldest key, which then counts as unsent.
    pub(super) fn pop(&mut self) -> Option<Key> {
        let key = self.queue.pop_front()?;
        self.queued.remove(&key);
        self.unsent += 1;
        Some(key)
    }

    pub(super) fn set_unsent(&mut self, keys: usize, now_ms: u64) {
        self.unsent = keys;
        self.check_lag(now_ms);
    }

    /// Returns a mark for [`has_passed`](Backlog::has_passed).
    pub(super) fn end(&self) -> u64 {
        self.entered
    }

    /// Whether every key that had changed at `mark` has left the queue. Later writes don't delay that.
    pub(super) fn has_passed(&self, mark: u64) -> bool {
        self.is_open() && self.entered - self.queue.len() as u64 >= mark.max(self.compared)
    }

    pub(super) fn batch_keys(&self) -> usize {
        self.pace.batch_keys()
    }

    pub(super) fn observe_batch(&mut self, puts: usize, removals: usize, took: Duration, now_ms: u64) {
        self.pace.observe(puts, removals, took);
        self.check_lag(now_ms);
    }

    fn lag(&self) -> Option<Duration> {
        match self.queue.len() + self.unsent {
            0 => Some(Duration::ZERO),
            keys => self.pace.time_for(keys),
        }
    }

    fn check_lag(&mut self, now_ms: u64) {
        let is_late = !self.is_open() || self.lag().is_none_or(|lag| lag > MAX_LAG);
        self.late_since_ms = is_late.then(|| self.late_since_ms.unwrap_or(now_ms));
    }

    /// Returns the queued keys that came from writes, and not from the comparison.
    fn written(&self) -> u64 {
        (self.entered - self.compared).min(self.queue.len() as u64)
    }

    /// Returns the number of keys that the index lacks. The copy has `rows` rows.
    pub(super) fn keys(&self, rows: usize) -> u64 {
        if self.is_open() { (self.queue.len() + self.unsent) as u64 } else { rows as u64 }
    }

    /// Whether a query would wait only briefly.
    pub(super) fn is_ready(&self) -> bool {
        self.is_open() && self.failure.is_none() && self.lag().is_some_and(|lag| lag <= READY_LAG)
    }

    /// Whether writes should wait. A broken index delays none, since only a write can repair it, and a rebuild delays few.
    pub(super) fn throttles(&self) -> bool {
        let lags = self.has_passed(0) && self.lag().is_some_and(|lag| lag > THROTTLE_LAG);
        self.is_open() && self.failure.is_none() && (lags || self.written() > THROTTLE_KEYS)
    }

    pub(super) fn fault(&self, now_ms: u64) -> Option<SearchFault> {
        if let Some(why) = &self.failure {
            return Some(SearchFault::Failed(why.clone()));
        }
        self.late_since_ms.filter(|since_ms| now_ms >= since_ms + BEHIND_AFTER_MS)?;
        // The text has no count, since each change of a fault wakes the leader.
        let why =
            if self.is_open() { "the index is catching up" } else { "the program is opening the index" };
        Some(SearchFault::Behind(why.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(range: std::ops::Range<u32>) -> Vec<Key> {
        range.map(|n| n.to_string().into()).collect()
    }

    /// Returns an open index that takes 10 ms per key.
    fn slow(different: u32) -> Backlog {
        let mut backlog = Backlog::new(Duration::from_secs(5), 0);
        backlog.observe_batch(10, 0, Duration::from_millis(100), 0);
        backlog.begin_comparison();
        backlog.end_comparison(keys(0..different), 0);
        backlog
    }

    #[test]
    fn query_waits_for_earlier_writes_and_for_a_rebuild_but_not_for_later_writes() {
        let mut backlog = slow(0);
        backlog.mark(keys(0..2).iter(), 2, 0);
        let mark = backlog.end();
        backlog.mark(keys(1..9).iter(), 9, 0);
        assert_eq!((backlog.pop(), backlog.has_passed(mark)), (Some("0".into()), false));
        assert_eq!((backlog.pop(), backlog.has_passed(mark)), (Some("1".into()), true));
        backlog.close(0);
        assert!(!backlog.has_passed(mark));
        backlog.begin_comparison();
        backlog.end_comparison(keys(0..1), 0);
        assert!(!backlog.has_passed(mark));
        assert!(backlog.pop().is_some() && backlog.has_passed(mark));
    }

    #[test]
    fn lag_is_judged_by_time() {
        for (written, is_ready, throttles, is_behind) in [
            (40, true, false, false),
            (100, false, false, false),
            (300, false, true, false),
            (600, false, true, true),
        ] {
            let mut backlog = slow(0);
            backlog.mark(keys(0..written).iter(), 600, 5_000);
            assert_eq!(backlog.fault(5_999), None);
            let is = (backlog.is_ready(), backlog.throttles(), backlog.fault(6_000).is_some());
            assert_eq!(is, (is_ready, throttles, is_behind), "{written}");
        }
    }

    #[test]
    fn keys_count_until_the_index_has_them() {
        let mut backlog = slow(100);
        while backlog.pop().is_some() {}
        assert_eq!((backlog.is_ready(), backlog.keys(100)), (false, 100));
        backlog.set_unsent(0, 0);
        assert!(backlog.is_ready());
    }

    #[test]
    fn rebuild_throttles_only_a_flood_and_a_failure_nothing() {
        let mut backlog = slow(20_000);
        backlog.mark(keys(20_000..30_000).iter(), 30_000, 0);
        assert!(!backlog.throttles());
        backlog.mark(keys(30_000..30_001).iter(), 30_001, 0);
        assert!(backlog.throttles());
        backlog.failure = Some(String::new());
        assert!(!backlog.throttles());
    }

    #[test]
    fn queue_of_deleted_keys_is_bounded() {
        let mut backlog = slow(0);
        backlog.mark(keys(0..100_003).iter(), 1, 0);
        assert_eq!((backlog.is_open(), backlog.pop()), (false, None));
    }
}
