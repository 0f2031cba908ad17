//! Caches the statuses that the leader has lowered, so that a route costs neither a message to the leader nor its lock.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::engine::leader_view::Lowered;

/// A result is cached for this many times the time that it took, so that refreshing takes at most 5% of a core.
const CACHE_FACTOR: u32 = 20;
/// A tenth of the default heartbeat interval, by which the leader's own knowledge lags.
const MIN_CACHED_FOR: Duration = Duration::from_millis(100);
/// Bounds the age of a result that was slow.
const MAX_CACHED_FOR: Duration = Duration::from_secs(5);
/// While a refresh is in flight, other requests use a result that has expired for up to this long, and don't wait.
const GRACE: Duration = Duration::from_secs(1);

/// The last result, and when it expires.
#[derive(Default)]
pub(crate) struct LoweredCache {
    last: Mutex<Option<(Arc<Lowered>, Instant)>>,
    refreshing: Arc<tokio::sync::Mutex<()>>,
}

/// The right to refresh the cache, which one task has at a time.
pub(crate) struct Turn {
    started: Instant,
    _guard: OwnedMutexGuard<()>,
}

impl LoweredCache {
    /// Returns the cached result, or else the turn to refresh it.
    pub(crate) async fn get(&self) -> Result<Arc<Lowered>, Turn> {
        if let Some(lowered) = self.cached(Duration::ZERO) {
            return Ok(lowered);
        }
        let guard = match Arc::clone(&self.refreshing).try_lock_owned() {
            Ok(guard) => guard,
            Err(_) => match self.cached(GRACE) {
                Some(lowered) => return Ok(lowered),
                None => Arc::clone(&self.refreshing).lock_owned().await,
            },
        };
        self.cached(Duration::ZERO).ok_or(Turn { started: Instant::now(), _guard: guard })
    }

    /// Stores the result of a refresh, and ends its turn.
    pub(crate) fn store(&self, turn: Turn, lowered: Lowered) -> Arc<Lowered> {
        let lowered = Arc::new(lowered);
        let cached_for = (turn.started.elapsed() * CACHE_FACTOR).clamp(MIN_CACHED_FOR, MAX_CACHED_FOR);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        *last = Some((Arc::clone(&lowered), Instant::now() + cached_for));
        lowered
    }

    fn cached(&self, grace: Duration) -> Option<Arc<Lowered>> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let (lowered, expires) = last.as_ref()?;
        (Instant::now() < *expires + grace).then(|| Arc::clone(lowered))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_one_refresh_and_wait_only_without_a_recent_result() {
        let cache = LoweredCache::default();
        let turn = cache.get().await.unwrap_err();
        assert!(cache.get().now_or_never().is_none());
        cache.store(turn, Lowered::default());
        assert!(cache.get().await.is_ok());

        advance(MIN_CACHED_FOR).await;
        let turn = cache.get().await.unwrap_err();
        assert!(cache.get().await.is_ok());
        advance(GRACE).await;
        assert!(cache.get().now_or_never().is_none());

        // That refresh was slow, so its result lasts longer.
        cache.store(turn, Lowered::default());
        advance(MAX_CACHED_FOR / 2).await;
        assert!(cache.get().await.is_ok());
    }
}
