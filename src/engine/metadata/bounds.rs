//! Retention limits of the replicated state: for events, cached request outcomes, and migrations that have ended.

/// Number of ended migrations retained, and of recent events.
pub(super) const MAX_HISTORY: usize = 10_000;

/// Number of older events retained per kind. There are about thirty kinds.
pub(super) const MAX_EVENTS_PER_KIND: usize = 500;

/// Number of outcomes cached for requests with an `Idempotency-Key`.
pub(super) const MAX_CACHED_OUTCOMES: usize = 100_000;
