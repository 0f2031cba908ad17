//! Adapts the limit on concurrent API writes to the latency of Raft proposals.
//!
//! A longer queue of proposals adds latency but no throughput. A longer queue also delays lease renewals and linearizable reads,
//! which enter Raft through the same queue. So the limit uses additive increase and multiplicative decrease, as in RFC 5681:
//!
//! - A proposal that takes `SLOW` (500 ms) or longer sets `limit = limit * 2 / 3`. The limit is lowered at most once per 500 ms.
//! - A proposal that takes less than `SLOW` counts as fast. When the number of fast proposals since the last adjustment reaches
//!   the limit, the limit rises by one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_raft::ProposeError;
use tokio::time::Instant;

/// The maximum limit.
pub(crate) const MAX: usize = 1_024;
/// The initial limit, which even a slow machine can handle before its latency is known.
const INITIAL: usize = 512;
/// The minimum limit. This many writes share one fsync, and take milliseconds on any machine.
const MIN: usize = 32;
/// The latency from which a proposal counts as slow: a small fraction of a lease, and far above the latency of an idle cluster.
const SLOW: Duration = Duration::from_millis(500);

/// The adaptive limit on concurrent writes.
pub(crate) struct AdaptiveLimit(Mutex<State>);

struct State {
    limit: usize,
    /// The number of fast proposals since the limit last changed.
    fast: usize,
    lowered: Option<Instant>,
}

impl Default for AdaptiveLimit {
    fn default() -> Self {
        Self(Mutex::new(State { limit: INITIAL, fast: 0, lowered: None }))
    }
}

impl AdaptiveLimit {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many writes may be in flight.
    pub(crate) fn limit(&self) -> usize {
        self.lock().limit
    }

    /// Records the latency of a finished proposal. An unknown outcome always counts as slow. A proposal that failed before it was
    /// appended is ignored.
    pub(crate) fn observe_proposal(&self, error: Option<&ProposeError>, latency: Duration, now: Instant) {
        match error {
            None => self.observe(latency, now),
            Some(ProposeError::Unknown) => self.observe(latency.max(SLOW), now),
            Some(_) => {}
        }
    }

    fn observe(&self, latency: Duration, now: Instant) {
        let mut state = self.lock();
        if latency < SLOW {
            state.fast += 1;
            if state.fast >= state.limit {
                state.fast = 0;
                state.limit = (state.limit + 1).min(MAX);
            }
        } else if state.lowered.is_none_or(|lowered| now.duration_since(lowered) >= SLOW) {
            state.fast = 0;
            state.limit = (state.limit * 2 / 3).max(MIN);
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
        let (adaptive, now) = (AdaptiveLimit::default(), Instant::now());
        adaptive.observe_proposal(Some(&ProposeError::Overloaded), SLOW, now);
        assert_eq!(adaptive.limit(), INITIAL);
        adaptive.observe_proposal(Some(&ProposeError::Unknown), Duration::ZERO, now);
        assert_eq!(adaptive.limit(), INITIAL * 2 / 3);
    }

    #[test]
    fn slow_proposals_lower_the_limit_and_fast_ones_raise_it() {
        let (adaptive, started) = (AdaptiveLimit::default(), Instant::now());
        for _ in 0..100 {
            adaptive.observe(SLOW, started);
        }
        assert_eq!(adaptive.limit(), INITIAL * 2 / 3, "concurrent slow proposals count once");
        for step in 1..100 {
            adaptive.observe(SLOW, started + SLOW * step);
        }
        assert_eq!(adaptive.limit(), MIN);
        for _ in 0..MIN {
            adaptive.observe(Duration::from_millis(1), started);
        }
        assert_eq!(adaptive.limit(), MIN + 1);
        for _ in 0..MAX * MAX {
            adaptive.observe(Duration::from_millis(1), started);
        }
        assert_eq!(adaptive.limit(), MAX);
    }
}
