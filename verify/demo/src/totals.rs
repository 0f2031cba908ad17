//! Sums up the client's requests, and separates the failures that the killed data node caused from all others.

use std::collections::BTreeMap;
use std::time::Duration;

use ruvector_cluster_witness::requests::{FailedAttempt, Kind, RequestLog};
use tokio::time::Instant;

/// The kinds of request that the client sends.
pub(crate) const KINDS: [Kind; 3] = [Kind::Read, Kind::Write, Kind::Search];
/// Maximum number of descriptions retained for failures. All are counted.
const MAX_RETAINED: usize = 10;

/// The interval in which requests may fail: from the kill of a primary until its shards serve again. Requests to the
/// killed node itself may fail for longer, because the client uses a node until that node is declared down.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    /// The kill.
    pub(crate) from: Instant,
    /// When the last of its shards served again.
    pub(crate) to: Instant,
    /// The address of the killed node.
    pub(crate) killed: String,
    /// When the client stopped using the killed node.
    pub(crate) noticed: Instant,
}

impl Gap {
    fn excuses(&self, failure: &FailedAttempt) -> bool {
        let until = if failure.target == self.killed { self.noticed } else { self.to };
        failure.ended >= self.from && failure.sent <= until
    }
}

/// The totals of a request log.
#[derive(Clone, Debug)]
pub(crate) struct Totals {
    /// Successful operations by kind.
    pub(crate) succeeded: BTreeMap<Kind, usize>,
    /// Requests that failed in the gap.
    pub(crate) failed_in_gap: usize,
    /// Requests that failed at another time.
    pub(crate) failed_outside: usize,
    /// Descriptions of some of those.
    pub(crate) outside: Vec<String>,
    /// Descriptions of the wrong responses.
    pub(crate) wrong: Vec<String>,
    /// The longest interval without any successful response.
    pub(crate) longest_silence: Duration,
    /// The longest duration of one operation, including its retries.
    pub(crate) longest_wait: Duration,
}

impl Totals {
    /// Computes the totals. A failed attempt counts even if its retry succeeded. One that overlaps `gap` is attributed to it.
    pub(crate) fn of(log: &RequestLog, gap: Option<&Gap>) -> Self {
        let is_in_gap = |failure: &FailedAttempt| gap.is_some_and(|gap| gap.excuses(failure));
        let (inside, outside): (Vec<_>, Vec<_>) = log.failures().into_iter().partition(is_in_gap);
        Self {
            succeeded: KINDS.map(|kind| (kind, log.count(kind))).into(),
            failed_in_gap: inside.len(),
            failed_outside: outside.len(),
            outside: outside.into_iter().take(MAX_RETAINED).map(|failure| failure.description).collect(),
            wrong: log.wrong_results(&KINDS),
            longest_silence: log.longest_gap(..).map_or(Duration::ZERO, |(length, _)| length),
            longest_wait: log.max_latency(..),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_overlap_the_gap_are_excused() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let log = RequestLog::default();
        let fail = |target: &str, sent, ended| {
            let failure = FailedAttempt::new(Kind::Read, target, at(sent), "503");
            log.record_failure(FailedAttempt { ended: at(ended), is_retried: true, ..failure });
        };
        for (sent, ended) in [(0, 5), (5, 10), (12, 14), (20, 25), (21, 22)] {
            fail("alive", sent, ended);
        }
        let gap = Gap { from: at(10), to: at(20), killed: "killed".to_owned(), noticed: at(40) };
        let totals = Totals::of(&log, Some(&gap));
        assert_eq!((totals.failed_in_gap, totals.failed_outside), (3, 2));
        assert_eq!(Totals::of(&log, None).failed_outside, 5);

        for (sent, ended) in [(0, 5), (30, 31), (41, 42)] {
            fail("killed", sent, ended);
        }
        let totals = Totals::of(&log, Some(&gap));
        assert_eq!((totals.failed_in_gap, totals.failed_outside), (4, 4));
    }
}
