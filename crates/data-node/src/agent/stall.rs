//! Decides whether a data node's disk has stalled. This module does no I/O, and reads no clock.
//!
//! The disk is *slow* while a call has waited for [`SLOW_MS`], or the last probe took that long. It has *stalled* once it was slow
//! without a break for [`DiskReport::HUNG_MS`], and takes [`FAR_SLOWER`] times as long as the disks of the other nodes.
//!
//! That comparison is biased against a stall. The own figure is the current one, but the others' figure is their worst of the
//! last 10 s. And a node reports a slow disk at once, two seconds before any node may compare. So if all disks turn slow
//! together, or the whole cluster is overloaded, no node stalls.

use std::collections::VecDeque;

use ruvector_cluster_protocol::wire::DiskReport;

/// A healthy disk syncs a few KiB in far less time, even under load.
const SLOW_MS: u64 = 500;
const FAR_SLOWER: u64 = 5;
/// A hang of this length fails requests, whatever the other disks do.
const DEAD_MS: u64 = 10_000;
/// The period that [`DiskReport::slowest_ms`] covers.
const WINDOW_MS: u64 = 10_000;
/// The interval of heartbeats while the disk is slow.
const REPORT_MS: u64 = 400;
/// A stall ends once the disk was fast for this long. The time doubles with each relapse, since each costs handovers.
const MIN_RECOVERY_MS: u64 = 3_000;
const MAX_RECOVERY_MS: u64 = 60_000;
/// A stall counts as a relapse for this long after the previous one.
const RELAPSE_MS: u64 = 300_000;
/// The limit of [`DiskReport::detail`].
const MAX_DETAIL_BYTES: usize = 256;

/// What the node has observed at one tick.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// The time since the previous sample, without any pause of the process.
    pub(crate) elapsed_ms: u64,
    /// How long the slowest running call has waited.
    pub(crate) wait_ms: u64,
    /// What that call does.
    pub(crate) call: String,
    /// The duration of the last completed probe.
    pub(crate) probe_ms: u64,
    /// The cluster has no other data node, so only a hang is a stall.
    pub(crate) is_alone: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Detector {
    now_ms: u64,
    last: Sample,
    /// The candidates for the window's maximum, each with its time. The latencies descend.
    peaks: VecDeque<(u64, u64)>,
    slow_since_ms: Option<u64>,
    reported_ms: u64,
    /// The last slow call.
    slow_call: String,
    peers_ms: u64,
    stall: Option<CurrentStall>,
    /// When the last stall ended, and how long the disk had to be fast for that.
    last_recovery: Option<(u64, u64)>,
}

#[derive(Clone, Debug)]
struct CurrentStall {
    detail: String,
    recovery_ms: u64,
    fast_since_ms: Option<u64>,
}

impl Detector {
    fn latency_ms(&self) -> u64 {
        self.last.wait_ms.max(self.last.probe_ms)
    }

    /// Returns whether a heartbeat is due.
    pub(super) fn on_sample(&mut self, sample: Sample) -> bool {
        self.now_ms += sample.elapsed_ms;
        self.last = sample;
        let (now_ms, latency_ms) = (self.now_ms, self.latency_ms());
        while self.peaks.pop_back_if(|(_, ms)| *ms <= latency_ms).is_some() {}
        while self.peaks.pop_front_if(|(at_ms, _)| *at_ms + WINDOW_MS < now_ms).is_some() {}
        self.peaks.push_back((now_ms, latency_ms));

        let is_slow = self.last.wait_ms >= SLOW_MS || (self.last.probe_ms >= SLOW_MS && !self.last.is_alone);
        self.slow_since_ms = is_slow.then(|| self.slow_since_ms.unwrap_or(now_ms));
        if self.last.wait_ms >= SLOW_MS {
            self.slow_call.clone_from(&self.last.call);
        }
        if let Some(stall) = &mut self.stall {
            // The bounds are lower than those that start a stall, so that a disk near them does not flap.
            let is_fast = !is_slow && (latency_ms < SLOW_MS / 2 || self.last.is_alone)
                || latency_ms < 2 * self.peers_ms;
            stall.fast_since_ms = is_fast.then(|| stall.fast_since_ms.unwrap_or(now_ms));
            if stall.fast_since_ms.is_none_or(|since_ms| now_ms < since_ms + stall.recovery_ms) {
                return false;
            }
            (self.last_recovery, self.stall) = (Some((now_ms, stall.recovery_ms)), None);
            return true;
        }
        let is_due = is_slow && now_ms >= self.reported_ms + REPORT_MS;
        if is_due {
            self.reported_ms = now_ms;
        }
        is_due
    }

    /// Takes the leader's figure for the other disks. Only this starts a stall, since an older figure may predate a common fault.
    pub(super) fn on_response(&mut self, peers_ms: Option<u64>) {
        self.peers_ms = peers_ms.unwrap_or(0);
        let is_lasting =
            self.slow_since_ms.is_some_and(|since_ms| self.now_ms >= since_ms + DiskReport::HUNG_MS);
        // Every node that measures reports at least 1 ms. So 0 means that the others don't measure, unless there are none.
        let has_stalled = match peers_ms.filter(|ms| *ms > 0 || self.last.is_alone) {
            Some(peers_ms) => is_lasting && self.latency_ms() >= peers_ms.saturating_mul(FAR_SLOWER),
            // The leader is new, or has no figure.
            None => self.last.wait_ms >= DEAD_MS,
        };
        if has_stalled && self.stall.is_none() {
            let relapse = self.last_recovery.filter(|(at_ms, _)| self.now_ms < at_ms + RELAPSE_MS);
            let recovery_ms = relapse.map_or(MIN_RECOVERY_MS, |(_, ms)| (2 * ms).min(MAX_RECOVERY_MS));
            let detail = format!("waited {} ms for {}", self.latency_ms(), self.slow_call());
            self.stall = Some(CurrentStall { detail, recovery_ms, fast_since_ms: None });
        }
    }

    fn slow_call(&self) -> &str {
        if self.slow_call.is_empty() { "a probe of the disk" } else { &self.slow_call }
    }

    /// Returns what has stalled. The text stays the same until the stall ends.
    pub(super) fn stall(&self) -> Option<&str> {
        self.stall.as_ref().map(|stall| stall.detail.as_str())
    }

    pub(super) fn wait_ms(&self) -> u64 {
        self.last.wait_ms
    }

    /// Whether requests should avoid this node.
    pub(super) fn is_unusable(&self) -> bool {
        self.stall.is_some() || self.last.wait_ms >= DEAD_MS
    }

    /// Returns `None` until the first sample.
    pub(super) fn report(&self) -> Option<DiskReport> {
        let mut report = DiskReport::default();
        (report.slowest_ms, report.stalled) = (self.peaks.front()?.1.max(1), self.stall.is_some());
        if report.stalled || report.slowest_ms >= SLOW_MS {
            let call = self.slow_call();
            call[..call.floor_char_boundary(MAX_DETAIL_BYTES)].clone_into(&mut report.detail);
        }
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_MS: u64 = 100;

    /// A node whose only calls are probes.
    #[derive(Default)]
    struct Node {
        detector: Detector,
        /// When the running probe began, or the next one begins.
        probe_at_ms: u64,
        probe_ms: u64,
        /// What the leader knows.
        reported_ms: u64,
    }

    /// Runs nodes whose probes take `latency(node, time)`. A report takes effect up to `lag_ms` late. Returns the times at which each
    /// node's stalls begin and end.
    fn run(nodes: usize, lag_ms: u64, latency: impl Fn(usize, u64) -> u64) -> Vec<Vec<u64>> {
        let start = |at: usize| Node { probe_at_ms: at as u64 * 400, reported_ms: 1, ..Node::default() };
        let (mut all, mut changes) = ((0..nodes).map(start).collect::<Vec<_>>(), vec![Vec::new(); nodes]);
        let mut in_flight = VecDeque::new();
        for now_ms in (0..120_000_u64).step_by(TICK_MS as usize) {
            for at in 0..nodes {
                let mut others: Vec<_> =
                    (0..nodes).filter(|other| *other != at).map(|other| all[other].reported_ms).collect();
                others.sort_unstable();
                let node = &mut all[at];
                let mut wait_ms = now_ms.saturating_sub(node.probe_at_ms);
                if now_ms >= node.probe_at_ms && wait_ms >= latency(at, now_ms) {
                    node.probe_at_ms = now_ms + 1_000_u64.saturating_sub(2 * wait_ms);
                    (node.probe_ms, wait_ms) = (wait_ms, 0);
                }
                let sample = Sample {
                    elapsed_ms: TICK_MS,
                    wait_ms,
                    probe_ms: node.probe_ms,
                    is_alone: nodes == 1,
                    ..Sample::default()
                };
                if node.detector.on_sample(sample) || now_ms % 1_000 == 0 {
                    in_flight.push_back((now_ms + lag_ms, at, node.detector.report().unwrap().slowest_ms));
                    node.detector.on_response(Some(
                        others.get(others.len().saturating_sub(1) / 2).copied().unwrap_or(0),
                    ));
                }
                if node.detector.stall().is_some() == (changes[at].len() % 2 == 0) {
                    changes[at].push(now_ms);
                }
            }
            while let Some((_, at, ms)) = in_flight.pop_front_if(|(due_ms, ..)| *due_ms <= now_ms) {
                all[at].reported_ms = ms;
            }
        }
        changes
    }

    const FAULT: std::ops::Range<u64> = 10_000..40_000;

    #[test]
    fn disk_that_hangs_or_is_far_slower_stalls_until_it_is_fast_again() {
        for ms in [u64::MAX, 3_000, 700] {
            let changes = run(3, 0, |node, now_ms| if node == 1 && FAULT.contains(&now_ms) { ms } else { 0 });
            assert!(changes[0].is_empty() && changes[2].is_empty());
            assert!(matches!(changes[1][..], [12_500..=14_700, 43_000..=45_000]), "{ms} ms: {changes:?}");
        }
    }

    #[test]
    fn two_hung_disks_of_three_both_stall() {
        let changes =
            run(3, 0, |node, now_ms| if node > 0 && FAULT.contains(&now_ms) { u64::MAX } else { 0 });
        assert_eq!(changes.iter().map(Vec::len).collect::<Vec<_>>(), [0, 2, 2]);
    }

    #[test]
    fn nothing_stalls_if_all_disks_are_slow() {
        for (nodes, lag_ms, ms) in [(2, 0, u64::MAX), (3, 800, u64::MAX), (3, 800, 3_000), (3, 800, 700)] {
            let changes = run(nodes, lag_ms, |_, now_ms| if FAULT.contains(&now_ms) { ms } else { 0 });
            assert!(changes.iter().all(Vec::is_empty), "{nodes} nodes, {ms} ms: {changes:?}");
        }
    }

    #[test]
    fn single_hiccup_is_no_stall() {
        let changes =
            run(3, 0, |node, now_ms| if node == 0 && now_ms % 10_000 < 2_200 { u64::MAX } else { 0 });
        assert!(changes[0].is_empty(), "{changes:?}");
    }

    #[test]
    fn only_data_node_stalls_when_it_hangs_but_not_when_it_is_slow() {
        let with = |ms| run(1, 0, |_, now_ms| if FAULT.contains(&now_ms) { ms } else { 0 })[0].len();
        assert_eq!((with(1_000), with(u64::MAX)), (0, 2));
    }

    #[test]
    fn relapse_doubles_the_time_until_recovery() {
        let changes =
            run(3, 0, |node, now_ms| if node == 0 && now_ms % 40_000 < 10_000 { u64::MAX } else { 0 });
        let waits: Vec<_> =
            changes[0].iter().skip(1).step_by(2).map(|ms| (ms % 40_000 - 10_000) / 1_000).collect();
        assert_eq!(waits, [3, 6, 12]);
    }

    #[test]
    fn without_a_figure_for_the_others_only_a_long_hang_is_a_stall() {
        for peers_ms in [None, Some(0)] {
            let mut detector = Detector::default();
            for (wait_ms, is_stalled) in [(1_000, false), (9_000, false), (10_000, true)] {
                detector.on_sample(Sample { elapsed_ms: 5_000, wait_ms, ..Sample::default() });
                detector.on_response(peers_ms);
                assert_eq!(detector.stall().is_some(), is_stalled);
            }
        }
    }
}
