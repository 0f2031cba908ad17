//! Spreads a kind of work over time, so that a burst of it leaves the CPU and the network to more urgent work.
//!
//! Each piece of work has a *cost*: the time that is set aside for it, which is a multiple of the time that it takes. Work starts
//! at once until the costs exceed an allowance, and then in the order of arrival.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::unstable::LeakyBucket;
use tokio::time::Instant;

/// The rate limit of one kind of work.
pub(crate) struct RateLimit {
    /// The costs that a burst may have without any delay.
    allowance: Duration,
    /// No work is delayed for longer, however much there is. That keeps the delay below the clients' timeouts.
    max_delay: Duration,
    /// The origin of the bucket's time.
    created: Instant,
    bucket: Mutex<LeakyBucket>,
}

impl RateLimit {
    pub(crate) fn new(allowance: Duration, max_delay: Duration) -> Self {
        Self { allowance, max_delay, created: Instant::now(), bucket: Mutex::default() }
    }

    fn bucket(&self) -> MutexGuard<'_, LeakyBucket> {
        self.bucket.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds `cost`, and returns how long that work should wait.
    pub(crate) fn charge(&self, cost: Duration) -> Duration {
        let level = self.bucket().add(self.created.elapsed(), cost, self.allowance + self.max_delay);
        level.saturating_sub(self.allowance)
    }

    /// Adds `cost` only if that work may start at once. Returns whether it may.
    pub(crate) fn try_charge(&self, cost: Duration) -> bool {
        self.bucket().try_add(self.created.elapsed(), cost, self.allowance)
    }

    /// Adds `cost`, and waits until that work may start.
    pub(crate) async fn wait(&self, cost: Duration) {
        let delay = self.charge(cost);
        // Even an expired timer would wait for the runtime's next tick.
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn burst_passes_and_the_rest_is_spread_within_the_longest_delay() {
        let ms = Duration::from_millis;
        let pace = RateLimit::new(ms(30), ms(25));
        let delays = || (0..7).map(|_| pace.charge(ms(10)).as_millis()).collect::<Vec<_>>();
        assert_eq!(delays(), [0, 0, 0, 10, 20, 25, 25]);
        tokio::time::advance(ms(55)).await;
        assert_eq!(delays(), [0, 0, 0, 10, 20, 25, 25]);
    }
}
