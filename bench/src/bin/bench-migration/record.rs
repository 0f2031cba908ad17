//! Derives the benchmarks' figures and checks from a request log.

use std::collections::BTreeMap;

use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_witness::requests::{RequestLog, Sample};
use tokio::time::Instant;

/// Counts the failed requests that overlap the time from `from` to `to`.
pub(crate) fn count_failures(log: &RequestLog, from: Instant, to: Instant) -> usize {
    log.failures().iter().filter(|failure| failure.sent < to && failure.ended >= from).count()
}

/// Summarizes the requests' latencies, in milliseconds.
pub(crate) fn latency_spread<'a>(samples: impl Iterator<Item = &'a Sample>) -> Spread {
    Spread::of(samples.map(|sample| sample.latency().as_secs_f64() * 1e3).collect())
}

/// Finds requests that were served under a lower epoch than one that their shard had returned before they were sent.
pub(crate) fn under_old_epochs(samples: &[Sample]) -> Vec<String> {
    let mut points: Vec<(Instant, bool, &Sample)> = Vec::new();
    for sample in samples.iter().filter(|sample| sample.shard.is_some() && sample.epoch.is_some()) {
        points.push((sample.sent, false, sample));
        points.push((sample.ended, true, sample));
    }
    // At the same instant, order calls before returns: the return may have come later.
    points.sort_by_key(|(at, is_return, _)| (*at, *is_return));
    let mut first_seen: BTreeMap<(Option<ShardId>, Option<Epoch>), Instant> = BTreeMap::new();
    let mut highest: BTreeMap<Option<ShardId>, Option<Epoch>> = BTreeMap::new();
    let mut found = Vec::new();
    for (at, is_return, sample) in points {
        let high = highest.entry(sample.shard).or_default();
        if is_return {
            *high = sample.epoch.max(*high);
            first_seen.entry((sample.shard, sample.epoch)).or_insert(at);
        } else if sample.epoch < *high {
            let earlier = at - first_seen[&(sample.shard, *high)];
            found.push(format!("{high:?} was returned {earlier:?} before this request was sent: {sample:?}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::Duration;

    use ruvector_cluster_witness::requests::Kind;

    use super::*;

    fn sample(sent_ms: u64, ended_ms: u64, epoch: u64) -> Sample {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        let [sent, ended] = [sent_ms, ended_ms].map(|ms| *START + Duration::from_millis(ms));
        Sample { kind: Kind::Read, shard: Some(ShardId(1)), epoch: Some(Epoch(epoch)), sent, ended }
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
