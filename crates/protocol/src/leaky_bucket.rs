//! The arithmetic of rate limits: the generic cell rate algorithm. It reads no clock, so pure code can use it too.

use std::time::Duration;

/// Holds *costs*, which are durations, and drains in real time. Each `now` is the time since an origin that the owner chooses.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeakyBucket {
    empty_at: Duration,
}

impl LeakyBucket {
    /// Returns the costs that have not drained yet.
    pub fn level(&self, now: Duration) -> Duration {
        self.empty_at.saturating_sub(now)
    }

    /// Adds `cost`, and returns the new level. What exceeds `capacity` is dropped.
    pub fn add(&mut self, now: Duration, cost: Duration, capacity: Duration) -> Duration {
        let level = self.level(now).saturating_add(cost).min(capacity);
        self.empty_at = now.saturating_add(level);
        level
    }

    /// Adds `cost` only if all of it fits into `capacity`. Returns whether it did.
    pub fn try_add(&mut self, now: Duration, cost: Duration, capacity: Duration) -> bool {
        let fits = self.level(now).saturating_add(cost) <= capacity;
        if fits {
            self.add(now, cost, capacity);
        }
        fits
    }
}
