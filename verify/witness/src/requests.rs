//! Records the time and outcome of a workload's requests.
//!
//! The caller decides whether a result is correct, and which failures it tolerates. The log only stores them, with their times
//! and the activity of the run.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use tokio::time::Instant;

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Reads points, or the metadata of the cluster.
    Read,
    /// Writes points, or the metadata of the cluster.
    Write,
    /// A nearest-neighbour search over all shards.
    Search,
}

/// A successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Its kind.
    pub kind: Kind,
    /// Its shard, if it has only one and the client tracks it.
    pub shard: Option<ShardId>,
    /// The epoch in the response, if the client tracks it.
    pub epoch: Option<Epoch>,
    /// Before its first attempt was sent.
    pub sent: Instant,
    /// After the response was read.
    pub ended: Instant,
}

impl Sample {
    /// Describes a request that has just succeeded, without a shard or an epoch.
    pub fn new(kind: Kind, sent: Instant) -> Self {
        Self { kind, shard: None, epoch: None, sent, ended: Instant::now() }
    }

    /// Returns the latency, including any retries.
    pub fn latency(&self) -> Duration {
        self.ended - self.sent
    }
}

/// A failed attempt of a request.
#[derive(Clone, Debug)]
pub struct FailedAttempt {
    /// The node that it was sent to.
    pub target: String,
    /// Before it was sent.
    pub sent: Instant,
    /// When the failure was detected.
    pub ended: Instant,
    /// Whether another attempt followed.
    pub is_retried: bool,
    /// The request and the error. The log adds the time and the activity.
    pub description: String,
}

impl FailedAttempt {
    /// Describes an attempt that has just failed, and that is not retried.
    pub fn new(kind: Kind, target: &str, sent: Instant, reason: &str) -> Self {
        let (ended, description) = (Instant::now(), format!("{kind:?} at {target}: {reason}"));
        Self { target: target.to_owned(), sent, ended, is_retried: false, description }
    }
}

#[derive(Default)]
struct Entries {
    samples: Vec<Sample>,
    /// The number of `samples` of each kind, for callers that poll it.
    counts: BTreeMap<Kind, usize>,
    failures: Vec<FailedAttempt>,
    wrong: Vec<(Kind, String)>,
    activity: String,
}

/// The log of a workload's requests. Clones share it.
#[derive(Clone)]
pub struct RequestLog {
    started: Instant,
    entries: Arc<Mutex<Entries>>,
}

impl Default for RequestLog {
    fn default() -> Self {
        Self { started: Instant::now(), entries: Arc::default() }
    }
}

impl RequestLog {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the description of what the run is doing, which is attached to later failures and wrong results.
    pub fn set_activity(&self, activity: impl Display) {
        self.lock().activity = format!(" ({activity})");
    }

    /// Records a successful request.
    pub fn record_success(&self, sample: Sample) {
        let mut entries = self.lock();
        *entries.counts.entry(sample.kind).or_default() += 1;
        entries.samples.push(sample);
    }

    /// Records a failed attempt.
    pub fn record_failure(&self, failure: FailedAttempt) {
        let [from, to] = [failure.sent, failure.ended].map(|at| (at - self.started).as_secs_f64());
        let mut entries = self.lock();
        let description = format!("{from:.3} s to {to:.3} s: {}{}", failure.description, entries.activity);
        entries.failures.push(FailedAttempt { description, ..failure });
    }

    /// Records that a successful request returned a wrong result.
    pub fn record_wrong(&self, kind: Kind, description: &str) {
        let mut entries = self.lock();
        let at = self.started.elapsed().as_secs_f64();
        let description = format!("{at:.3} s: {description}{}", entries.activity);
        entries.wrong.push((kind, description));
    }

    /// Counts the successful requests of one kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.lock().counts.get(&kind).copied().unwrap_or(0)
    }

    /// Counts all successful requests.
    pub fn total(&self) -> usize {
        self.lock().samples.len()
    }

    /// Returns the successful requests that were sent in `period`.
    pub fn samples(&self, period: impl RangeBounds<Instant>) -> Vec<Sample> {
        self.lock().samples.iter().filter(|sample| period.contains(&sample.sent)).copied().collect()
    }

    /// Returns all failed attempts, including those that were retried.
    pub fn failures(&self) -> Vec<FailedAttempt> {
        self.lock().failures.clone()
    }

    /// Describes the wrong results of these kinds of requests.
    pub fn wrong_results(&self, kinds: &[Kind]) -> Vec<String> {
        let entries = self.lock();
        let wanted = entries.wrong.iter().filter(|(kind, _)| kinds.contains(kind));
        wanted.map(|(_, description)| description.clone()).collect()
    }

    /// Describes every wrong result, and every request whose last attempt failed.
    pub fn errors(&self) -> Vec<String> {
        let entries = self.lock();
        let failed = entries.failures.iter().filter(|failure| !failure.is_retried);
        let wrong = entries.wrong.iter().map(|(_, description)| description);
        wrong.chain(failed.map(|failure| &failure.description)).cloned().collect()
    }

    /// Returns the highest latency of the successful requests that were sent in `period`.
    pub fn max_latency(&self, period: impl RangeBounds<Instant>) -> Duration {
        self.samples(period).iter().map(Sample::latency).max().unwrap_or_default()
    }

    /// Returns the longest time between two consecutive successes in `period`, and when it began.
    pub fn longest_gap(&self, period: impl RangeBounds<Instant>) -> Option<(Duration, Instant)> {
        let mut ends: Vec<Instant> = self.lock().samples.iter().map(|sample| sample.ended).collect();
        ends.retain(|ended| period.contains(ended));
        // Concurrent clients may have taken the lock in another order.
        ends.sort_unstable();
        ends.windows(2).map(|pair| (pair[1] - pair[0], pair[0])).max()
    }
}

/// Shows only the counts, since a log may have millions of entries.
impl fmt::Debug for RequestLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entries { counts, failures, wrong, .. } = &*self.lock();
        write!(
            f,
            "successes: {counts:?}, failed attempts: {}, wrong results: {}",
            failures.len(),
            wrong.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_wrong_results_and_final_failures() {
        let log = RequestLog::default();
        let failure = FailedAttempt::new(Kind::Write, "d1", Instant::now(), "503");
        log.record_failure(FailedAttempt { is_retried: true, ..failure.clone() });
        assert_eq!((log.failures().len(), log.errors().len()), (1, 0));
        log.set_activity("restarting d1");
        log.record_failure(failure);
        log.record_wrong(Kind::Read, "stale");
        let errors = log.errors();
        assert_eq!(errors.len(), 2);
        assert!(errors[1].ends_with("Write at d1: 503 (restarting d1)"), "{errors:?}");
        assert!(log.wrong_results(&[Kind::Search]).is_empty());
    }

    #[test]
    fn latency_and_gap_cover_only_their_period() {
        let (log, start, ms) = (RequestLog::default(), Instant::now(), Duration::from_millis);
        for (sent, ended) in [(0, 50), (90, 95), (60, 80)] {
            log.record_success(Sample {
                ended: start + ms(ended),
                ..Sample::new(Kind::Read, start + ms(sent))
            });
        }
        assert_eq!((log.max_latency(..), log.max_latency(start + ms(1)..)), (ms(50), ms(20)));
        assert_eq!(log.longest_gap(..), Some((ms(30), start + ms(50))));
        assert_eq!(log.longest_gap(start + ms(51)..), Some((ms(15), start + ms(80))));
    }
}
