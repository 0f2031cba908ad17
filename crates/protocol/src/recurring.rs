//! Rate-limits the logging of a recurring error. The log gets one line when the error first occurs, one line per minute with a
//! count, and one line when the error stops.
//!
//! Otherwise an error that occurs in a loop, or on every request, would fill the disk with the same line.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Minimum interval between two logged occurrences, in milliseconds, even if the error ended in between.
const QUIET_MS: u64 = 60_000;

/// The rate limiter for one kind of error at one call site.
#[derive(Debug, Default)]
pub struct Recurring(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// When the error was last logged.
    logged_ms: Option<u64>,
    /// Occurrences since then.
    unlogged: u64,
    /// Occurrences since the start of the error was logged, or `None` if there is no end to log.
    lasting: Option<u64>,
}

impl Recurring {
    /// Records an occurrence at the monotonic time `now_ms`. If the caller should log it, returns the number of occurrences since
    /// the last line, including this one.
    pub fn came(&self, now_ms: u64) -> Option<u64> {
        let mut counts = self.counts();
        counts.unlogged += 1;
        counts.lasting = counts.lasting.map(|times| times + 1);
        if counts.logged_ms.is_some_and(|logged_ms| now_ms.saturating_sub(logged_ms) < QUIET_MS) {
            return None;
        }
        counts.logged_ms = Some(now_ms);
        let times = std::mem::take(&mut counts.unlogged);
        counts.lasting.get_or_insert(times);
        Some(times)
    }

    /// Records that the error has ended. If the caller should log that, returns the total number of occurrences.
    pub fn passed(&self) -> Option<u64> {
        self.counts().lasting.take()
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without the limit, a search that retries a shard on a full disk logs the same line 19 times per second.
    #[test]
    fn lasting_error_is_logged_at_start_each_minute_and_at_end() {
        let fault = Recurring::default();
        assert_eq!(fault.passed(), None);
        let logged: Vec<u64> = (0..=2_500).filter_map(|n| fault.came(n * 50)).collect();
        assert_eq!(logged, [1, 1_200, 1_200]);
        assert_eq!(fault.passed(), Some(2_501));
        assert_eq!(fault.passed(), None);
    }

    #[test]
    fn flapping_error_is_rate_limited() {
        let fault = Recurring::default();
        let logged = (0..1_000).filter(|n| fault.came(n * 50).is_some() | fault.passed().is_some());
        assert_eq!(logged.count(), 1);
        assert_eq!(fault.came(60_000), Some(1_000));
    }
}
