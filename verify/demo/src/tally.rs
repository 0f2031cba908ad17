//! Counts the client's requests, and separates the failures that the killed data node caused from all others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_witness::vectors::Kind;
use tokio::time::Instant;

/// Maximum number of descriptions retained for failures, and for wrong responses. All are counted.
const MAX_RETAINED: usize = 10;

/// A request that failed.
#[derive(Clone, Debug)]
struct Failure {
    sent: Instant,
    ended: Instant,
    /// The address that the request was sent to.
    target: String,
    why: String,
}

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
    fn excuses(&self, failure: &Failure) -> bool {
        let until = if failure.target == self.killed { self.noticed } else { self.to };
        failure.ended >= self.from && failure.sent <= until
    }
}

#[derive(Debug, Default)]
struct Counts {
    answered: BTreeMap<Kind, usize>,
    failures: Vec<Failure>,
    wrong: Vec<String>,
    wrong_count: usize,
    last_answer: Option<Instant>,
    longest_silence: Duration,
    longest_wait: Duration,
}

/// Counts requests; clones count together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    counts: Arc<Mutex<Counts>>,
}

/// The totals of a tally.
#[derive(Clone, Debug)]
pub(crate) struct Totals {
    /// Answered operations by kind: reads, writes, searches.
    pub(crate) answered: BTreeMap<Kind, usize>,
    /// Requests that failed in the gap.
    pub(crate) failed_in_gap: usize,
    /// Requests that failed at another time.
    pub(crate) failed_outside: usize,
    /// Descriptions of some of those.
    pub(crate) outside: Vec<String>,
    /// The number of wrong responses.
    pub(crate) wrong: usize,
    /// Descriptions of some of those.
    pub(crate) wrong_examples: Vec<String>,
    /// The longest interval without any successful response.
    pub(crate) longest_silence: Duration,
    /// The longest duration of one operation, including its retries.
    pub(crate) longest_wait: Duration,
}

impl Tally {
    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the success of an operation that started at `begun`.
    pub(crate) fn answered(&self, operation: Kind, begun: Instant) {
        let now = Instant::now();
        let mut counts = self.lock();
        *counts.answered.entry(operation).or_default() += 1;
        counts.longest_wait = counts.longest_wait.max(now - begun);
        if let Some(last) = counts.last_answer {
            counts.longest_silence = counts.longest_silence.max(now.saturating_duration_since(last));
        }
        counts.last_answer = Some(now);
    }

    /// Records a failed request.
    pub(crate) fn failed(&self, operation: Kind, sent: Instant, target: &str, why: &str) {
        let (target, why) = (target.to_owned(), format!("{operation:?} at {target}: {why}"));
        self.lock().failures.push(Failure { sent, ended: Instant::now(), target, why });
    }

    /// Records a wrong response.
    pub(crate) fn wrong(&self, what: String) {
        let mut counts = self.lock();
        counts.wrong_count += 1;
        if counts.wrong.len() < MAX_RETAINED {
            counts.wrong.push(what);
        }
    }

    /// Computes the totals. A failure that overlaps `gap` is attributed to it.
    pub(crate) fn totals(&self, gap: Option<&Gap>) -> Totals {
        let counts = self.lock();
        let is_inside = |failure: &&Failure| gap.is_some_and(|gap| gap.excuses(failure));
        let outside: Vec<&Failure> = counts.failures.iter().filter(|failure| !is_inside(failure)).collect();
        Totals {
            answered: counts.answered.clone(),
            failed_in_gap: counts.failures.len() - outside.len(),
            failed_outside: outside.len(),
            outside: outside.iter().take(MAX_RETAINED).map(|failure| failure.why.clone()).collect(),
            wrong: counts.wrong_count,
            wrong_examples: counts.wrong.clone(),
            longest_silence: counts.longest_silence,
            longest_wait: counts.longest_wait,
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
        let tally = Tally::default();
        let fail = |target: &str, sent, ended| {
            let (target, why) = (target.to_owned(), "x".to_owned());
            tally.lock().failures.push(Failure { sent: at(sent), ended: at(ended), target, why });
        };
        for (sent, ended) in [(0, 5), (5, 10), (12, 14), (20, 25), (21, 22)] {
            fail("alive", sent, ended);
        }
        let gap = Gap { from: at(10), to: at(20), killed: "killed".to_owned(), noticed: at(40) };
        let totals = tally.totals(Some(&gap));
        assert_eq!((totals.failed_in_gap, totals.failed_outside), (3, 2));
        assert_eq!(tally.totals(None).failed_outside, 5);

        for (sent, ended) in [(0, 5), (30, 31), (41, 42)] {
            fail("killed", sent, ended);
        }
        let totals = tally.totals(Some(&gap));
        assert_eq!((totals.failed_in_gap, totals.failed_outside), (4, 4));
    }
}
