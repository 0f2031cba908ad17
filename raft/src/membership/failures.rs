//! Times the failures of voters, to decide when a spare replaces one. Reads no clock.
//!
//! A voter in a crash loop works for a moment after each start. So its timer resets only once it has worked for a while.

use std::collections::BTreeMap;

/// A voter's timer resets once it has worked for this long.
const RECOVERED_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, Default)]
struct Timer {
    /// The time that counts since the voter's first failure.
    total_ms: u64,
    /// The part of it in which the voter has failed.
    failed_ms: u64,
    /// The time since its latest failure. `None` while it fails.
    working_ms: Option<u64>,
}

/// The timers of the voters that have failed recently, by Raft id.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<u64, Timer>);

impl Failures {
    /// Records that `elapsed_ms` have passed, and whether each voter fails now. Without a spare, the timers stand still.
    pub(super) fn observe(&mut self, is_failing: &BTreeMap<u64, bool>, has_spare: bool, elapsed_ms: u64) {
        let counted_ms = if has_spare { elapsed_ms } else { 0 };
        self.0.retain(|voter, timer| {
            let Some(is_failing) = is_failing.get(voter) else { return false };
            timer.total_ms += counted_ms;
            if *is_failing {
                (timer.failed_ms, timer.working_ms) = (timer.failed_ms + counted_ms, None);
            } else {
                timer.working_ms = Some(timer.working_ms.unwrap_or(0) + elapsed_ms);
            }
            timer.working_ms < Some(RECOVERED_MS)
        });
        for (voter, _) in is_failing.iter().filter(|(_, is_failing)| **is_failing) {
            self.0.entry(*voter).or_default();
        }
    }

    /// Returns the voter to replace. Its timer has reached `after_ms`, and it fails now, or has for most of that time.
    pub(super) fn due(&self, after_ms: u64) -> Option<u64> {
        let is_due = |timer: &Timer| {
            timer.total_ms >= after_ms && (timer.working_ms.is_none() || 2 * timer.failed_ms > timer.total_ms)
        };
        let due = self.0.iter().filter(|(_, timer)| is_due(timer));
        due.max_by_key(|(_, timer)| (timer.working_ms.is_none(), timer.failed_ms)).map(|(voter, _)| *voter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which the voter is replaced, with a limit of 100 s.
    fn replaced_at(fails: impl Fn(u64) -> bool, has_spare: impl Fn(u64) -> bool) -> Option<u64> {
        let mut failures = Failures::default();
        (0..1_000).find(|second| {
            failures.observe(&BTreeMap::from([(2, false), (3, fails(*second))]), has_spare(*second), 1_000);
            failures.due(100_000).inspect(|voter| assert_eq!(*voter, 3)).is_some()
        })
    }

    #[test]
    fn voter_is_replaced_if_it_stays_down_or_keeps_crashing() {
        assert_eq!(replaced_at(|second| second >= 7, |_| true), Some(107));
        assert_eq!(replaced_at(|second| second % 10 != 0, |_| true), Some(101));
    }

    #[test]
    fn voter_that_mostly_works_is_replaced_only_while_it_fails() {
        assert_eq!(replaced_at(|second| second % 30 == 0, |_| true), Some(120));
        assert_eq!(replaced_at(|second| second < 20 || [45, 70, 95].contains(&second), |_| true), None);
    }

    #[test]
    fn timer_resets_after_a_recovery_and_stands_still_without_a_spare() {
        assert_eq!(replaced_at(|second| second % 120 < 60, |_| true), None);
        assert_eq!(replaced_at(|_| true, |second| !(50..250).contains(&second)), Some(300));
    }
}
