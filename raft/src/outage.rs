//! Tracks the outages of other control nodes. An outage starts when a node stops responding, and ends when the node responds
//! again. The start and the end are each logged once.

use std::time::Duration;

use tokio::time::Instant;

/// Shorter outages are not logged, because a busy member occasionally misses a heartbeat.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// A run of consecutive failed requests to a member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
    is_logged: bool,
}

impl Outage {
    /// Records a failed request. Returns the outage's duration if it should be logged now.
    pub(crate) fn record_failure(&mut self, now: Instant) -> Option<Duration> {
        let lasted = now - *self.since.get_or_insert(now);
        let is_due = lasted >= LOG_AFTER && !self.is_logged;
        self.is_logged |= is_due;
        is_due.then_some(lasted)
    }

    /// Records a response. Returns the outage's duration if its start was logged.
    pub(crate) fn record_response(&mut self, now: Instant) -> Option<Duration> {
        let Self { since, is_logged } = std::mem::take(self);
        since.filter(|_| is_logged).map(|since| now - since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logging every failed heartbeat would write thirty lines a second for each dead member.
    #[test]
    fn outage_start_and_end_are_logged_once() {
        let (begun, mut outage) = (Instant::now(), Outage::default());
        let at = |ms| begun + Duration::from_millis(ms);
        let logged: Vec<_> = (0..100).filter_map(|n| outage.record_failure(at(n * 30))).collect();
        assert_eq!(logged, [Duration::from_millis(1_020)]);
        assert_eq!(outage.record_response(at(3_000)), Some(Duration::from_millis(3_000)));
        let one_heartbeat = (outage.record_failure(at(3_030)), outage.record_response(at(3_060)));
        assert_eq!(one_heartbeat, (None, None));
    }
}
