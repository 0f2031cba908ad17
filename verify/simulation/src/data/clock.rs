//! A simulated machine's clocks. They drift, start at an arbitrary offset, and the wall clock can jump.

use std::sync::atomic::{AtomicI64, Ordering};

use ruvector_cluster_protocol::clock::Clock;
use tokio::time::Instant;

/// The initial time of every wall clock: 2026-01-01 UTC.
const WALL_BEGIN_MS: u64 = 1_767_225_600_000;

/// One machine's clocks, driven by virtual time.
#[derive(Debug)]
pub struct SimClock {
    began: Instant,
    rate_per_mille: u64,
    offset_ms: u64,
    wall_jump_ms: AtomicI64,
}

impl SimClock {
    /// Creates clocks that advance `rate_per_mille` milliseconds per second. The boot clock starts at `offset_ms`. Leases
    /// tolerate 5 % of drift between any two clocks, so the rate must be from 976 to 1024.
    #[must_use]
    pub fn new(rate_per_mille: u64, offset_ms: u64) -> Self {
        Self { began: Instant::now(), rate_per_mille, offset_ms, wall_jump_ms: AtomicI64::new(0) }
    }

    /// Moves the wall clock forward or backward.
    pub fn jump_wall(&self, by_ms: i64) {
        self.wall_jump_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    fn passed_ms(&self) -> u64 {
        let us = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        us.saturating_mul(self.rate_per_mille) / 1_000_000
    }
}

impl Clock for SimClock {
    fn boot_ms(&self) -> u64 {
        self.offset_ms.saturating_add(self.passed_ms())
    }

    fn wall_ms(&self) -> u64 {
        let straight = WALL_BEGIN_MS.saturating_add(self.passed_ms());
        straight.saturating_add_signed(self.wall_jump_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clock_drifts_and_only_wall_time_jumps() {
        let (slow, exact) = (SimClock::new(976, 5_000), SimClock::new(1_000, 0));
        tokio::time::sleep(Duration::from_secs(100)).await;
        assert_eq!((slow.boot_ms(), exact.boot_ms()), (102_600, 100_000));
        exact.jump_wall(-3_600_000);
        assert_eq!((exact.boot_ms(), exact.wall_ms()), (100_000, WALL_BEGIN_MS - 3_500_000));
    }
}
