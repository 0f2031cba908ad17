//! Provides the clock for *log time*. The leader writes log time into the timestamps of log entries, and measures timeouts in log
//! time.
//!
//! These timeouts include retry backoffs, maintenance windows, the lifetime of idempotency keys, and the wait before a down
//! node's copies are rebuilt. If log time followed the jumps of a wall clock, they would expire too early or too late. So log
//! time advances from the last applied timestamp at the rate of the machine's monotonic clock. The replicated state stores the
//! offset between log time and wall-clock time (`metadata/wall_clock.rs`), and [`LogClock::judge`] decides when to correct that
//! offset. For display, log time is converted to wall-clock time.
//!
//! Log time stands still only while all control nodes are down. Afterwards, only the wall clock shows how long the outage was. A
//! wall clock may be wrong just after a machine boots, so it is trusted only after it has run without a jump for [`STEADY_MS`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::clock::Clock;
use tokio::sync::watch;

use crate::engine::metadata::{DayOffset, Metadata};

/// The wall clock is trusted once it has run this long without a jump.
const STEADY_MS: u64 = 10_000;

/// Tolerance for clock skew, and for the delay between stamping an entry and observing it here.
const TOLERANCE_MS: u64 = 2_000;

/// A clock whose `wall_ms` returns log time.
pub(crate) struct LogClock {
    inner: Arc<dyn Clock>,
    state: watch::Receiver<Arc<Metadata>>,
    course: Mutex<Course>,
}

/// The progress of log time, as observed by this process.
#[derive(Clone, Copy, Debug, Default)]
struct Course {
    /// Log time at boot clock reading `boot_ms`. 0 before the first timestamp.
    log_ms: u64,
    boot_ms: u64,
    /// The log time since which this process has seen it advance without a jump. A new offset applies from there on.
    even_since_ms: u64,
    /// Whether log time is up to date. If not, it is based on a timestamp that may predate an outage of all control nodes.
    is_current: bool,
    /// Whether all entries from before this process started are applied, so that further entries have fresh timestamps.
    has_caught_up: bool,
    /// The wall clock minus the boot clock, and since when that difference has been stable.
    day_over_boot_ms: i64,
    steady_since_boot_ms: u64,
}

impl Course {
    fn at(&self, boot_ms: u64) -> u64 {
        self.log_ms.saturating_add(boot_ms.saturating_sub(self.boot_ms))
    }

    /// Advances log time to the last applied timestamp, which must lie in the past.
    fn see_stamp(&mut self, state: &Metadata, boot_ms: u64, day_ms: u64) {
        let last_ms = state.log_time_ms();
        let gone_on_ms = self.at(boot_ms);
        if last_ms > gone_on_ms {
            let is_first = self.log_ms == 0;
            if is_first || last_ms - gone_on_ms > TOLERANCE_MS {
                self.even_since_ms = last_ms;
            }
            let is_of_now = state.day_ms(last_ms).abs_diff(day_ms) <= TOLERANCE_MS;
            self.is_current |= is_of_now || (self.has_caught_up && !is_first);
            (self.log_ms, self.boot_ms) = (last_ms, boot_ms);
        }
        // The timestamp may predate an outage. So new timestamps and offsets begin after it, and its entry keeps its time.
        if !self.has_caught_up && last_ms > 0 {
            let next_ms = last_ms.saturating_add(1);
            self.even_since_ms = self.even_since_ms.max(next_ms);
            self.log_ms = self.at(boot_ms).max(next_ms);
            self.boot_ms = boot_ms;
        }
    }

    /// Advances log time by the duration of an outage of all control nodes, which only the wall clock shows.
    fn count_outage(&mut self, state: &Metadata, boot_ms: u64, day_ms: u64) {
        let counted_ms = day_ms.saturating_add_signed(state.day_ahead_ms());
        let jump_ms = counted_ms.saturating_sub(self.at(boot_ms));
        // If the outage is counted already, the offset must still cover the entries since then.
        if jump_ms > TOLERANCE_MS {
            self.even_since_ms = counted_ms;
        }
        if jump_ms > 0 {
            self.log_ms = counted_ms;
            self.boot_ms = boot_ms;
        }
        self.is_current = true;
    }

    fn is_steady(&self, boot_ms: u64) -> bool {
        boot_ms.saturating_sub(self.steady_since_boot_ms) >= STEADY_MS
    }

    fn see_day(&mut self, boot_ms: u64, day_ms: u64) {
        let over_ms = signed_difference(day_ms, boot_ms);
        if over_ms.abs_diff(self.day_over_boot_ms) > TOLERANCE_MS {
            (self.day_over_boot_ms, self.steady_since_boot_ms) = (over_ms, boot_ms);
        }
    }
}

fn signed_difference(a: u64, b: u64) -> i64 {
    i64::try_from(i128::from(a) - i128::from(b)).unwrap_or(i64::MAX)
}

impl LogClock {
    /// Creates a log clock from the machine's clock and the published state.
    pub(crate) fn new(inner: Arc<dyn Clock>, state: watch::Receiver<Arc<Metadata>>) -> Self {
        Self { inner, state, course: Mutex::default() }
    }

    /// Updates the course, and returns it with the current boot clock and wall clock.
    fn look(&self, state: &Metadata) -> (MutexGuard<'_, Course>, u64, u64) {
        let (boot_ms, day_ms) = (self.inner.boot_ms(), self.inner.wall_ms());
        let mut course = self.course.lock().unwrap_or_else(PoisonError::into_inner);
        course.see_stamp(state, boot_ms, day_ms);
        course.see_day(boot_ms, day_ms);
        (course, boot_ms, day_ms)
    }

    /// Records when the last timestamp was observed. Call it for each published state, and periodically.
    pub(crate) fn observe(&self) {
        let state = self.state.borrow().clone();
        drop(self.look(&state));
    }

    /// Records that all entries committed before this process started are applied.
    pub(crate) fn note_caught_up(&self) {
        self.observe();
        self.course.lock().unwrap_or_else(PoisonError::into_inner).has_caught_up = true;
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.course.lock().unwrap_or_else(PoisonError::into_inner).has_caught_up
    }

    /// Returns the timestamp of a new entry. The API and the driver propose only while this node leads, and so after it has applied
    /// the entries of all earlier terms.
    pub(crate) fn stamp(&self) -> u64 {
        let state = self.state.borrow().clone();
        let (mut course, boot_ms, day_ms) = self.look(&state);
        course.has_caught_up = true;
        // There is no log time before the first command.
        if course.log_ms == 0 {
            return day_ms;
        }
        // Otherwise `judge` would count the outage after this entry, and no offset would correct its time.
        if !course.is_current && course.is_steady(boot_ms) {
            course.count_outage(&state, boot_ms, day_ms);
        }
        course.at(boot_ms)
    }

    /// Returns the wall-clock offset that the leader should commit, if the stored one is wrong. Also advances log time by the
    /// duration of an outage of all control nodes.
    pub(crate) fn judge(&self) -> Option<DayOffset> {
        let state = self.state.borrow().clone();
        let (mut course, boot_ms, day_ms) = self.look(&state);
        let is_steady = course.is_steady(boot_ms);
        let held = state.day_offset();
        let is_behind = !course.is_current || held.is_some_and(|held| held.uncounted);
        if is_behind && is_steady {
            course.count_outage(&state, boot_ms, day_ms);
        }
        let log_ms = course.at(boot_ms);
        let uncounted = is_behind && !is_steady;
        let ahead_ms = signed_difference(log_ms, day_ms);
        let shown_ahead_ms = signed_difference(log_ms, state.day_ms(log_ms));
        let is_off = ahead_ms.abs_diff(shown_ahead_ms) > TOLERANCE_MS;
        let is_over = held.is_some_and(|held| held.uncounted) && is_steady;
        let is_due = is_over || (is_off && (is_steady || uncounted));
        is_due.then_some(DayOffset { from_ms: course.even_since_ms, ahead_ms, uncounted })
    }
}

impl Clock for LogClock {
    fn boot_ms(&self) -> u64 {
        self.inner.boot_ms()
    }

    fn wall_ms(&self) -> u64 {
        let state = self.state.borrow().clone();
        let (course, boot_ms, day_ms) = self.look(&state);
        // There is no log time before the first command.
        if course.log_ms == 0 { day_ms } else { course.at(boot_ms) }
    }
}

#[cfg(test)]
mod tests;
