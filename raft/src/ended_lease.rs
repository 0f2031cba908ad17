//! Stands in for openraft's leader lease after a false alarm. The module is pure.
//!
//! A follower that believes its leader dead ends that leader's lease. openraft then keeps the lease off for the rest of the term,
//! even if the leader lives. Two false alarms at different followers, days apart, could so depose a healthy leader. Therefore this
//! node neither requests nor grants a pre-vote in that term while the leader's messages arrive.

use std::time::Duration;

use tokio::time::Instant;

/// The latest lease that this node has ended.
#[derive(Debug, Default)]
pub(crate) struct EndedLease {
    /// The term of that lease.
    term: Option<u64>,
    /// The latest message from a leader since then.
    last_message: Option<Instant>,
}

impl EndedLease {
    /// Records evidence that the leader of `term` is dead.
    pub(crate) fn end(&mut self, term: u64) {
        *self = Self { term: Some(term), last_message: None };
    }

    pub(crate) fn observe_message(&mut self, now: Instant) {
        self.last_message = Some(now);
    }

    /// Returns whether the lease of `term` was ended, and its leader has sent a message since, at most `within` ago.
    pub(crate) fn is_renewed(&self, term: u64, within: Duration, now: Instant) -> bool {
        self.term == Some(term) && self.last_message.is_some_and(|at| now - at <= within)
    }
}
