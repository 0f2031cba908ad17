//! Tracks the progress of migrations, for their timeouts and their estimated remaining time.

use ruvector_cluster_protocol::wire::Phase;
use serde::{Deserialize, Serialize};

use super::LeaderView;
use crate::engine::metadata::Metadata;

/// The time constant of the copy rate's average: a report of this age has about a third of its weight. Nodes report every second,
/// so one slow or fast report has at most a sixth of its unsmoothed effect on the ETA.
const RATE_MS: u64 = 5_000;

/// The progress of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    /// The phase that this progress refers to.
    pub phase: Phase,
    /// The row's log time when this leader last saw it. A change of the row also counts as progress.
    pub updated_ms: u64,
    /// The bytes copied so far, once reported.
    pub bytes_done: Option<u64>,
    /// The total bytes to copy, once reported.
    pub bytes_total: Option<u64>,
    /// The average copy rate, or 0 while it is unknown.
    pub bytes_per_s: u64,
    /// The boot clock time at which any of these fields last changed.
    pub changed_boot_ms: u64,
    /// Whether it was already copying when this leader first saw it.
    pub is_inherited: bool,
}

impl Progress {
    /// Returns the estimated remaining copy time, once the size and rate are known.
    pub fn eta_ms(&self) -> Option<u64> {
        let left = self.bytes_total?.saturating_sub(self.bytes_done?);
        if left == 0 { Some(0) } else { left.saturating_mul(1_000).checked_div(self.bytes_per_s) }
    }

    /// Returns the time since the last progress.
    pub fn idle_ms(&self, boot_ms: u64) -> u64 {
        boot_ms.saturating_sub(self.changed_boot_ms)
    }

    /// Records the byte counts of a report that arrived at `boot_ms`.
    pub(super) fn observe_bytes(&mut self, bytes_done: u64, bytes_total: Option<u64>, boot_ms: u64) {
        let known = self.bytes_done.unwrap_or(0);
        // A lower count means that copying restarted, which says nothing about the rate.
        if bytes_done > known {
            let since_ms = boot_ms.saturating_sub(self.changed_boot_ms).max(1);
            let now = (bytes_done - known).saturating_mul(1_000) / since_ms;
            let weighted =
                self.bytes_per_s.saturating_mul(RATE_MS).saturating_add(now.saturating_mul(since_ms));
            let mean = weighted / RATE_MS.saturating_add(since_ms);
            self.bytes_per_s = if self.bytes_per_s == 0 { now } else { mean };
        }
        self.bytes_done = Some(bytes_done);
        self.bytes_total = bytes_total.or(self.bytes_total);
        self.changed_boot_ms = boot_ms;
    }
}

impl LeaderView {
    /// Forgets the migrations that have ended, and counts each change of a migration's row as progress.
    pub(super) fn observe_migrations(&mut self, metadata: &Metadata, boot_ms: u64) {
        self.progress.retain(|id, _| metadata.migration(*id).is_some_and(|row| !row.phase.is_ended()));
        for row in metadata.active_migrations() {
            let fresh = |known: Option<&Progress>| Progress {
                phase: row.phase,
                updated_ms: row.updated_ms,
                bytes_done: known.and_then(|known| known.bytes_done),
                bytes_total: known.and_then(|known| known.bytes_total),
                bytes_per_s: known.map_or(0, |known| known.bytes_per_s),
                changed_boot_ms: boot_ms,
                is_inherited: known.is_none() && row.phase == Phase::Copying,
            };
            let known = self.progress.get(&row.id);
            if known.is_none_or(|known| known.phase != row.phase || known.updated_ms != row.updated_ms) {
                self.progress.insert(row.id, fresh(known));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copying() -> Progress {
        Progress {
            phase: Phase::Copying,
            updated_ms: 0,
            bytes_done: None,
            bytes_total: None,
            bytes_per_s: 0,
            changed_boot_ms: 1_000,
            is_inherited: false,
        }
    }

    #[test]
    fn eta_falls_steadily_under_uneven_rates() {
        const TOTAL: u64 = 20_000_000;
        let (mut progress, mut done, mut last_ms) = (copying(), 0, u64::MAX);
        for second in 1..=20_u64 {
            // 1 MB/s on average, alternating between 1.5 and 0.5.
            done += if second % 2 == 1 { 1_500_000 } else { 500_000 };
            progress.observe_bytes(done, Some(TOTAL), 1_000 + 1_000 * second);
            let eta_ms = progress.eta_ms().unwrap();
            let fair_ms = (TOTAL - done) / 1_000;
            // Using only the last report, the ETA would swing between 12 s and 36 s.
            assert!(eta_ms <= last_ms.saturating_add(2_000), "second {second}: {last_ms} to {eta_ms}");
            if second > 5 {
                assert!(eta_ms * 10 >= fair_ms * 8 && eta_ms * 10 <= fair_ms * 12, "{eta_ms} of {fair_ms}");
            }
            last_ms = eta_ms;
        }
        assert_eq!(last_ms, 0);
    }

    #[test]
    fn restarted_copy_keeps_its_rate() {
        let mut progress = copying();
        assert_eq!(progress.eta_ms(), None);
        progress.observe_bytes(4_000_000, Some(10_000_000), 5_000);
        assert_eq!(progress.eta_ms(), Some(6_000));
        progress.observe_bytes(1_000_000, Some(10_000_000), 6_000);
        assert_eq!(progress.eta_ms(), Some(9_000));
    }

    #[test]
    fn empty_copy_has_zero_eta() {
        let mut progress = copying();
        progress.observe_bytes(0, Some(0), 1_000);
        assert_eq!(progress.eta_ms(), Some(0));
    }
}
