//! The clock that openraft sees, which can run slower than real time.
//!
//! openraft fixes its election timeout at startup, and derives its other deadlines from it: the leader lease, without which a
//! leader accepts no write, the wait for a read index, and the expiry of a leadership transfer. Slowing its clock lengthens all
//! of them in proportion, including those that are already running. [`crate::timeouts`] chooses the rate.
//!
//! Invariants:
//! - The clock never goes back. Its rate doesn't matter for safety, since reads use a read index and never the leader lease.
//! - The clock stays ahead of real time, which is what code outside the node's tasks reads. If such code ever timestamped a
//!   request, the response would look old. A timestamp in the future would confirm the leadership for later reads.
//! - The clock never runs faster than real time.
//!
//! Caveat: only instants are affected. A sleep for a duration, such as a retry's backoff, takes real time.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::SCOPE;

/// The stretch at which the clock keeps real time.
const REAL_TIME_PERCENT: u32 = 100;
/// More than a process can lose by running slowly: 100 years.
const HEAD_START: Duration = Duration::from_secs(100 * 365 * 86_400);

/// One node's clock.
#[derive(Debug)]
pub(crate) struct Clock(Mutex<Segment>);

/// The period since the rate last changed.
#[derive(Debug)]
struct Segment {
    real_start: Instant,
    start: RaftInstant,
    stretch_percent: u32,
}

impl Segment {
    fn at(&self, real: Instant) -> RaftInstant {
        self.start + (real - self.real_start) * REAL_TIME_PERCENT / self.stretch_percent
    }
}

impl Clock {
    pub(super) fn new() -> Self {
        let real_start = Instant::now();
        Self(Mutex::new(Segment {
            real_start,
            start: RaftInstant(real_start + HEAD_START),
            stretch_percent: REAL_TIME_PERCENT,
        }))
    }

    fn now(&self) -> RaftInstant {
        // Read the real time under the lock, so that it can't precede the segment's start.
        let segment = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        segment.at(Instant::now())
    }

    /// From now on, `nominal` on this clock takes `real` time.
    pub(crate) fn stretch(&self, nominal: Duration, real: Duration) {
        let percent = (real * REAL_TIME_PERCENT).as_nanos() / nominal.as_nanos().max(1);
        let stretch_percent = u32::try_from(percent).unwrap_or(u32::MAX).max(REAL_TIME_PERCENT);
        let mut segment = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let real_start = Instant::now();
        *segment = Segment { real_start, start: segment.at(real_start), stretch_percent };
    }
}

/// A reading of the current node's clock. Outside a node's tasks, it is the real time, and not comparable with theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftInstant(Instant);

/// Waits until the current node's clock reaches `deadline`.
pub(super) async fn sleep_until(deadline: RaftInstant) {
    loop {
        let remaining = deadline - <RaftInstant as openraft::Instant>::now();
        if remaining.is_zero() {
            return;
        }
        // This never oversleeps, however the rate changes meanwhile.
        tokio::time::sleep(remaining).await;
    }
}

impl openraft::Instant for RaftInstant {
    fn now() -> Self {
        SCOPE.try_with(|scope| scope.clock.now()).unwrap_or_else(|_| Self(Instant::now()))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Scope;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn rate_change_keeps_the_reading_and_never_exceeds_real_time() {
        let clock = Clock::new();
        let start = clock.now();
        for (real_ms, expected_ms) in [(400, 25), (100, 125), (10, 225), (200, 275)] {
            let before = clock.now();
            clock.stretch(100 * MS, real_ms * MS);
            assert_eq!(clock.now(), before);
            tokio::time::sleep(100 * MS).await;
            assert_eq!(clock.now() - start, expected_ms * MS);
            assert!(
                <RaftInstant as openraft::Instant>::now() < start,
                "a reading outside the node looks old"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn running_sleep_follows_rate_changes() {
        let (scope, start) = (Scope::new(Some(1)), Instant::now());
        let sleeping = scope.spawn(sleep_until(scope.clock.now() + 100 * MS));
        tokio::time::sleep(20 * MS).await;
        scope.clock.stretch(MS, 10 * MS);
        tokio::time::sleep(300 * MS).await;
        scope.clock.stretch(MS, MS);
        sleeping.await.unwrap();
        assert_eq!(start.elapsed(), (20 + 300 + 50) * MS);
    }
}
