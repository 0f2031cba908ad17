//! Retention limits for the history in the state.

/// Number of ended migrations retained, and of recent events.
pub(super) const KEPT_ENDED: usize = 10_000;

/// Number of older events retained per kind. There are about thirty kinds.
pub(super) const KEPT_OF_A_KIND: usize = 500;

/// Number of outcomes cached for requests with an `Idempotency-Key`.
pub(super) const KEPT_ANSWERS: usize = 100_000;
