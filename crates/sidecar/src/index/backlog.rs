//! Tracks the keys that an index has yet to get, and judges from them whether it is ready. This module does no I/O.

use std::time::Duration;

use ruvector_cluster_data_node::node::SearchFault;
use ruvector_cluster_data_node::replica::Key;

use super::pace::BatchSizer;
use super::queue::{Kind, Queue};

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
    queue: Queue,
    /// How many keys have left the queue, or came from a query, and have not reached the index yet.
    unsent: usize,
    /// How many keys have ever left the queue.
    taken: u64,
    /// The [`end`](Backlog::end) after the last comparison.
    compared: u64,
    /// An index may remove keys far faster than it adds them, or far more slowly.
    put_pace: BatchSizer,
    removal_pace: BatchSizer,
    late_since_ms: Option<u64>,
    /// Whether the index has ever received all keys of a comparison.
    was_filled: bool,
    /// Why the index can't be opened, or can't take a row.
    pub(super) failure: Option<SearchFault>,
    /// Describes the late call that the index is still working on.
    pub(super) late_call: Option<String>,
}

impl Backlog {
    pub(super) fn new(call_timeout: Duration, now_ms: u64) -> Self {
        let (queue, unsent, taken, compared, failure) = Default::default();
        let (put_pace, removal_pace, late_since_ms) =
            (BatchSizer::new(call_timeout), BatchSizer::new(call_timeout), Some(now_ms));
        Self {
            phase: Phase::Closed,
            queue,
            unsent,
            taken,
            compared,
            put_pace,
            removal_pace,
            late_since_ms,
            was_filled: false,
            failure,
            late_call: None,
        }
    }

    /// Starts to track changes. The stamps of the rows must be read afterwards.
    pub(super) fn begin_comparison(&mut self) {
        self.phase = Phase::Comparing;
    }

    /// The caller builds `different`, which may have millions of keys, since heartbeats wait for this call.
    pub(super) fn end_comparison(&mut self, mut different: Queue, now_ms: u64) {
        std::iter::from_fn(|| self.queue.pop()).for_each(|(key, kind)| different.push(key, kind));
        (self.queue, self.phase, self.failure) = (different, Phase::Open, None);
        self.compared = self.end();
        self.check_lag(now_ms);
    }

    /// Stops tracking changes. Returns the queue, which the caller drops for the same reason.
    pub(super) fn close(&mut self, now_ms: u64) -> Queue {
        (self.phase, self.taken, self.late_call) = (Phase::Closed, self.end(), None);
        self.set_unsent(0, now_ms);
        std::mem::take(&mut self.queue)
    }

    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Records keys whose rows have changed. The copy has `rows` rows now.
    pub(super) fn mark(&mut self, changes: impl Iterator<Item = (Key, Kind)>, rows: usize, now_ms: u64) {
        if self.phase != Phase::Closed {
            changes.for_each(|(key, kind)| self.queue.push(key, kind));
            self.check_lag(now_ms);
        }
        if self.is_open() && self.written() as usize > 2 * rows + SURPLUS_KEYS {
            self.close(now_ms);
        }
    }

    /// Takes the oldest key, which then counts as unsent.
    pub(super) fn pop(&mut self) -> Option<Key> {
        let (key, _) = self.queue.pop()?;
        (self.taken, self.unsent) = (self.taken + 1, self.unsent + 1);
        Some(key)
    }

    pub(super) fn set_unsent(&mut self, keys: usize, now_ms: u64) {
        self.unsent = keys;
        self.check_lag(now_ms);
    }

    /// Returns a mark for [`has_passed`](Backlog::has_passed).
    pub(super) fn end(&self) -> u64 {
        self.taken + self.queue.len() as u64
    }

    /// Whether every key that had changed at `mark` has left the queue. Later writes don't delay that.
    pub(super) fn has_passed(&self, mark: u64) -> bool {
        self.is_open() && self.taken >= mark.max(self.compared)
    }

    /// Returns how many keys to take from the queue for a batch.
    pub(super) fn next_batch_keys(&self) -> usize {
        self.batch_keys(if self.queue.removals() == self.queue.len() { Kind::Removal } else { Kind::Put })
    }

    /// Returns the size of a batch. A batch with any put counts as puts.
    pub(super) fn batch_keys(&self, kind: Kind) -> usize {
        if kind == Kind::Put { self.put_pace.batch_keys() } else { self.removal_pace.batch_keys() }
    }

    pub(super) fn observe_batch(&mut self, puts: usize, removals: usize, took: Duration, now_ms: u64) {
        match puts {
            0 => self.removal_pace.observe(removals, took),
            _ => self.put_pace.observe(puts, took),
        }
        self.check_lag(now_ms);
    }

    /// Returns the time that the index needs to catch up, if its speed is known. One pace stands in for the other, except that
    /// removals say nothing about queued puts.
    fn lag(&self) -> Option<Duration> {
        let (removals, puts) = (self.queue.removals(), self.queue.len() - self.queue.removals());
        let for_removals =
            self.removal_pace.time_for(removals).or_else(|| self.put_pace.time_for(removals))?;
        let for_unsent =
            self.put_pace.time_for(self.unsent).or_else(|| self.removal_pace.time_for(self.unsent))?;
        Some(self.put_pace.time_for(puts)?.saturating_add(for_removals).saturating_add(for_unsent))
    }

    fn check_lag(&mut self, now_ms: u64) {
        let is_late = !self.is_open() || self.lag().is_none_or(|lag| lag > MAX_LAG);
        self.late_since_ms = is_late.then(|| self.late_since_ms.unwrap_or(now_ms));
    }

    /// Returns the queued keys that came from writes, and not from the comparison.
    fn written(&self) -> u64 {
        (self.end() - self.compared).min(self.queue.len() as u64)
    }

    /// Returns the number of keys that the index lacks. The copy has `rows` rows.
    pub(super) fn keys(&self, rows: usize) -> u64 {
        if self.is_open() { (self.queue.len() + self.unsent) as u64 } else { rows as u64 }
    }

    /// Whether a query would wait only briefly.
    pub(super) fn is_ready(&self) -> bool {
        let is_free = self.failure.is_none() && self.late_call.is_none();
        self.is_open() && is_free && self.lag().is_some_and(|lag| lag <= READY_LAG)
    }

    /// Records that the index has taken a batch, which may be empty. Unreadable rows stay unsent, and don't prolong a fill.
    pub(super) fn end_batch(&mut self) {
        self.was_filled |= self.has_passed(0);
    }

    /// Whether the index is being filled for the first time, and has no failure. Later writes don't prolong that.
    pub(super) fn is_in_first_fill(&self) -> bool {
        !self.was_filled && self.failure.is_none()
    }

    /// Whether writes should wait. A broken index delays none, since only a write can repair it, and a rebuild delays few.
    pub(super) fn throttles(&self) -> bool {
        let lags = self.has_passed(0) && self.lag().is_some_and(|lag| lag > THROTTLE_LAG);
        self.is_open() && self.failure.is_none() && (lags || self.written() > THROTTLE_KEYS)
    }

    pub(super) fn fault(&self, now_ms: u64) -> Option<SearchFault> {
        if let Some(why) = &self.late_call {
            return Some(SearchFault::Behind(why.clone()));
        }
        if self.failure.is_some() {
            return self.failure.clone();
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

    fn keys(range: std::ops::Range<u32>) -> impl Iterator<Item = (Key, Kind)> {
        range.map(|n| (n.to_string().into(), Kind::Put))
    }

    /// Returns an open index that takes 10 ms per key.
    fn slow(different: u32) -> Backlog {
        let mut backlog = Backlog::new(Duration::from_secs(5), 0);
        backlog.observe_batch(10, 0, Duration::from_millis(100), 0);
        backlog.begin_comparison();
        backlog.end_comparison(keys(0..different).collect(), 0);
        backlog
    }

    #[test]
    fn query_waits_for_earlier_writes_and_for_a_rebuild_but_not_for_later_writes() {
        let mut backlog = slow(0);
        backlog.mark(keys(0..2), 2, 0);
        let mark = backlog.end();
        backlog.mark(keys(1..9), 9, 0);
        assert_eq!((backlog.pop(), backlog.has_passed(mark)), (Some("0".into()), false));
        assert_eq!((backlog.pop(), backlog.has_passed(mark)), (Some("1".into()), true));
        backlog.close(0);
        assert!(!backlog.has_passed(mark));
        backlog.begin_comparison();
        backlog.end_comparison(keys(0..1).collect(), 0);
        assert!(!backlog.has_passed(mark));
        assert!(backlog.pop().is_some() && backlog.has_passed(mark));
    }

    #[test]
    fn first_fill_ends_with_the_compared_keys_and_pauses_during_a_failure() {
        assert!(Backlog::new(Duration::from_secs(5), 0).is_in_first_fill());
        let mut backlog = slow(1);
        backlog.end_batch();
        backlog.failure = Some(SearchFault::Failed(String::new()));
        assert!(!backlog.is_in_first_fill());
        backlog.failure = None;
        backlog.pop();
        backlog.mark(keys(1..900), 900, 0);
        assert!(backlog.is_in_first_fill());
        backlog.end_batch();
        assert!(!backlog.is_in_first_fill() && !backlog.is_ready());
        backlog.close(0);
        assert!(!backlog.is_in_first_fill());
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
            backlog.mark(keys(0..written), 600, 5_000);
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
    fn fast_removals_are_not_judged_by_slow_puts_or_the_reverse() {
        let mut backlog = slow(0);
        backlog.observe_batch(0, 500, Duration::from_millis(1), 0);
        backlog.mark(keys(0..4_000).map(|(key, _)| (key, Kind::Removal)), 0, 0);
        assert_eq!((backlog.is_ready(), backlog.next_batch_keys()), (true, 512));
        backlog.mark(keys(0..100), 100, 0);
        assert!(!backlog.is_ready() && backlog.next_batch_keys() < 100);
    }

    #[test]
    fn rebuild_throttles_only_a_flood_and_a_failure_nothing() {
        let mut backlog = slow(20_000);
        backlog.mark(keys(20_000..30_000), 30_000, 0);
        assert!(!backlog.throttles());
        backlog.mark(keys(30_000..30_001), 30_001, 0);
        assert!(backlog.throttles());
        backlog.failure = Some(SearchFault::Failed(String::new()));
        assert!(!backlog.throttles());
    }

    #[test]
    fn queue_of_deleted_keys_is_bounded() {
        let mut backlog = slow(0);
        backlog.mark(keys(0..100_003), 1, 0);
        assert_eq!((backlog.is_open(), backlog.pop()), (false, None));
    }
}
