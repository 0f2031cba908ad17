//! An adaptive limit on concurrent writes, driven by proposal latency.
//!
//! A longer queue adds latency but no throughput. It also delays lease confirmations and linearizable reads, which share the
//! queue into Raft. So the limit uses additive increase and multiplicative decrease, as in RFC 5681. A slow proposal lowers it by
//! a third, at most once per `SLOW` interval. Each full window of fast proposals raises it by one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_raft::ProposeError;
use tokio::time::Instant;

/// The maximum limit.
pub(super) const MOST: usize = 1_024;
/// The initial limit, which even a slow machine can handle before its latency is known.
const AT_FIRST: usize = 512;
/// The minimum limit. This many writes share one fsync, and take milliseconds on any machine.
const FEWEST: usize = 32;
/// The latency from which a proposal counts as slow: a small fraction of a lease, and far above the latency of an idle cluster.
const SLOW: Duration = Duration::from_millis(500);

/// The adaptive limit on concurrent writes.
pub(super) struct Pace(Mutex<State>);

struct State {
    places: usize,
    /// The number of fast proposals since the limit last changed.
    quick: usize,
    lowered: Option<Instant>,
}

impl Default for Pace {
    fn default() -> Self {
        Self(Mutex::new(State { places: AT_FIRST, quick: 0, lowered: None }))
    }
}

impl Pace {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many writes may be in flight.
    pub(super) fn places(&self) -> usize {
        self.lock().places
    }

    /// Records the latency of a finished proposal. An unknown outcome always counts as slow. A proposal that failed before it was
    /// appended is ignored.
    pub(super) fn note_end(&self, error: Option<&ProposeError>, took: Duration, now: Instant) {
        match error {
            None => self.note(took, now),
            Some(ProposeError::Unknown) => self.note(took.max(SLOW), now),
            Some(_) => {}
        }
    }

    fn note(&self, took: Duration, now: Instant) {
        let mut state = self.lock();
        if took < SLOW {
            state.quick += 1;
            if state.quick >= state.places {
                state.quick = 0;
                state.places = (state.places + 1).min(MOST);
            }
        } else if state.lowered.is_none_or(|lowered| now.duration_since(lowered) >= SLOW) {
            state.quick = 0;
            state.places = (state.places * 2 / 3).max(FEWEST);
            state.lowered = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the limit would never fall while all proposals time out.
    #[test]
    fn unknown_outcomes_lower_the_limit() {
        let (pace, now) = (Pace::default(), Instant::now());
        pace.note_end(Some(&ProposeError::Overloaded), SLOW, now);
        assert_eq!(pace.places(), AT_FIRST);
        pace.note_end(Some(&ProposeError::Unknown), Duration::ZERO, now);
        assert_eq!(pace.places(), AT_FIRST * 2 / 3);
    }

    #[test]
    fn slow_proposals_lower_the_limit_and_fast_ones_raise_it() {
        let (pace, begun) = (Pace::default(), Instant::now());
        for _ in 0..100 {
            pace.note(SLOW, begun);
        }
        assert_eq!(pace.places(), AT_FIRST * 2 / 3, "those that waited together count once");
        for step in 1..100 {
            pace.note(SLOW, begun + SLOW * step);
        }
        assert_eq!(pace.places(), FEWEST);
        for _ in 0..FEWEST {
            pace.note(Duration::from_millis(1), begun);
        }
        assert_eq!(pace.places(), FEWEST + 1);
        for _ in 0..MOST * MOST {
            pace.note(Duration::from_millis(1), begun);
        }
        assert_eq!(pace.places(), MOST);
    }
}
