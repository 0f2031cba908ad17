//! Records the time and outcome of every request.
//!
//! Times are microseconds on this process's clock. The caller decides whether a read was correct. This module only stores the
//! result, with its time and the benchmark's current activity.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_witness::vectors::Kind;
use tokio::time::Instant;

/// Microseconds since the beginning.
pub(crate) type Micros = u64;

/// A successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) kind: Kind,
    /// `None` for a search.
    pub(crate) shard: Option<ShardId>,
    /// Before it was sent.
    pub(crate) called: Micros,
    /// After the response was read.
    pub(crate) returned: Micros,
    /// The epoch in the response.
    pub(crate) epoch: Option<Epoch>,
}

impl Sample {
    /// Returns the latency.
    pub(crate) fn took(&self) -> Micros {
        self.returned - self.called
    }
}

/// A request that failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// Before it was sent.
    pub(crate) called: Micros,
    /// When the failure was detected.
    pub(crate) returned: Micros,
    /// A description, including the benchmark's activity at the time.
    pub(crate) what: String,
}

#[derive(Default)]
struct Held {
    samples: Vec<Sample>,
    failures: Vec<Failure>,
    stale: Vec<String>,
    wrong_searches: Vec<String>,
    activity: String,
}

/// The record of all requests. Clones share it.
#[derive(Clone)]
pub(crate) struct Records {
    began: Instant,
    held: Arc<Mutex<Held>>,
}

impl Records {
    /// Creates an empty record, and starts its clock.
    pub(crate) fn start() -> Self {
        Self { began: Instant::now(), held: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> Micros {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Sets the description of the current activity, which is attached to failures.
    pub(crate) fn set_activity(&self, what: impl Into<String>) {
        self.lock().activity = what.into();
    }

    /// Records a successful request.
    pub(crate) fn answered(&self, sample: Sample) {
        self.lock().samples.push(sample);
    }

    /// Records the failure of a request that was sent at `called`.
    pub(crate) fn failed(&self, kind: Kind, shard: Option<ShardId>, called: Micros, why: &str) {
        let returned = self.now();
        let mut held = self.lock();
        let of = shard.map_or_else(String::new, |shard| format!(" of shard {shard}"));
        let what = format!(
            "{:.3} s to {:.3} s: {kind:?}{of}: {why} ({})",
            called as f64 / 1e6,
            returned as f64 / 1e6,
            held.activity
        );
        held.failures.push(Failure { called, returned, what });
    }

    /// Records a read that returned a stale or foreign value.
    pub(crate) fn stale(&self, what: String) {
        let what = self.with_context(&what);
        self.lock().stale.push(what);
    }

    /// Records a search with a wrong or duplicate result.
    pub(crate) fn wrong_search(&self, what: String) {
        let what = self.with_context(&what);
        self.lock().wrong_searches.push(what);
    }

    fn with_context(&self, what: &str) -> String {
        format!("{:.3} s: {what} ({})", self.now() as f64 / 1e6, self.lock().activity)
    }

    /// Returns the successful requests that were sent in this interval.
    pub(crate) fn samples(&self, from: Micros, to: Micros) -> Vec<Sample> {
        let is_in = |sample: &&Sample| (from..to).contains(&sample.called);
        self.lock().samples.iter().filter(is_in).copied().collect()
    }

    /// Returns the failed requests that overlap this interval.
    pub(crate) fn failures(&self, from: Micros, to: Micros) -> Vec<Failure> {
        let overlaps = |failure: &&Failure| failure.called < to && failure.returned >= from;
        self.lock().failures.iter().filter(overlaps).cloned().collect()
    }

    /// All stale reads, and all wrong searches.
    pub(crate) fn wrong_results(&self) -> (Vec<String>, Vec<String>) {
        let held = self.lock();
        (held.stale.clone(), held.wrong_searches.clone())
    }
}

/// Summarizes the requests' latencies, in milliseconds.
pub(crate) fn latency_spread<'a>(samples: impl Iterator<Item = &'a Sample>) -> Spread {
    Spread::of(samples.map(|sample| sample.took() as f64 / 1e3).collect())
}

/// Finds requests that were served under a lower epoch than one that their shard had returned before they were sent.
pub(crate) fn under_old_epochs(samples: &[Sample]) -> Vec<String> {
    let mut points: Vec<(Micros, bool, &Sample)> = Vec::new();
    for sample in samples.iter().filter(|sample| sample.shard.is_some() && sample.epoch.is_some()) {
        points.push((sample.called, false, sample));
        points.push((sample.returned, true, sample));
    }
    // Within one microsecond, order calls before returns: the return may have come later.
    points.sort_by_key(|(at, is_return, _)| (*at, *is_return));
    let mut first_seen: std::collections::BTreeMap<(Option<ShardId>, Option<Epoch>), Micros> =
        std::collections::BTreeMap::new();
    let mut highest: std::collections::BTreeMap<Option<ShardId>, Option<Epoch>> =
        std::collections::BTreeMap::new();
    let mut found = Vec::new();
    for (at, is_return, sample) in points {
        let high = highest.entry(sample.shard).or_default();
        if is_return {
            *high = sample.epoch.max(*high);
            first_seen.entry((sample.shard, sample.epoch)).or_insert(at);
        } else if sample.epoch < *high {
            let since = first_seen.get(&(sample.shard, *high)).copied().unwrap_or(0);
            found.push(format!(
                "{high:?} was returned at {since} us, before this request was sent: {sample:?}"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(called: Micros, returned: Micros, epoch: u64) -> Sample {
        let (shard, epoch) = (Some(ShardId(1)), Some(Epoch(epoch)));
        Sample { kind: Kind::Read, shard, called, returned, epoch }
    }

    #[test]
    fn response_under_outdated_epoch_is_detected() {
        // The request was sent before the newer epoch was returned, which is allowed.
        assert!(under_old_epochs(&[sample(0, 100, 1), sample(10, 20, 2)]).is_empty());
        assert_eq!(under_old_epochs(&[sample(10, 20, 2), sample(21, 30, 1)]).len(), 1);
        let mut other = sample(21, 30, 1);
        other.shard = Some(ShardId(2));
        assert!(under_old_epochs(&[sample(10, 20, 2), other]).is_empty());
    }
}
