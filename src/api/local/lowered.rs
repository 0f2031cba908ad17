//! Caches the statuses that the leader has lowered, so that a route costs neither a message to the leader nor its lock.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::engine::leader_view::Lowered;

/// A result is cached for this many times the time that it took, so that refreshing takes about a tenth of a core.
const CACHE_FACTOR: u32 = 10;
/// A tenth of the default heartbeat interval, by which the leader's own knowledge lags.
const MIN_CACHED_FOR: Duration = Duration::from_millis(100);
/// Bounds the age of a result that was slow.
const MAX_CACHED_FOR: Duration = Duration::from_secs(2);
/// While a refresh is in flight, other requests use a result that has expired for up to this long, and don't wait. It outlasts
/// the timeout of a call to the leader.
const GRACE: Duration = Duration::from_millis(1_500);

/// The last known statuses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    pub(crate) lowered: Arc<Lowered>,
    /// The last refresh has failed, so `lowered` is from an earlier one.
    pub(crate) is_outdated: bool,
}

/// The last result, and when it expires.
#[derive(Default)]
pub(crate) struct LoweredCache {
    last: Mutex<Option<(Known, Instant)>>,
    refreshing: Arc<tokio::sync::Mutex<()>>,
}

/// The right to refresh the cache, which one task has at a time.
pub(crate) struct Turn {
    started: Instant,
    _guard: OwnedMutexGuard<()>,
}

impl LoweredCache {
    /// Returns the cached result, or else the turn to refresh it.
    pub(crate) async fn get(&self) -> Result<Known, Turn> {
        if let Some(known) = self.cached(Duration::ZERO) {
            return Ok(known);
        }
        let guard = match Arc::clone(&self.refreshing).try_lock_owned() {
            Ok(guard) => guard,
            Err(_) => match self.cached(GRACE) {
                Some(known) => return Ok(known),
                None => Arc::clone(&self.refreshing).lock_owned().await,
            },
        };
        self.cached(Duration::ZERO).ok_or(Turn { started: Instant::now(), _guard: guard })
    }

    /// Stores the result of a refresh, and ends its turn. A failure is no sign that a shard serves again, so it retains the last
    /// statuses.
    pub(crate) fn store(&self, turn: Turn, refreshed: Option<Lowered>) -> Known {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = last.take().map(|(known, _)| known).unwrap_or_default();
        let mut cached_for = MIN_CACHED_FOR;
        known.is_outdated = refreshed.is_none();
        if let Some(lowered) = refreshed {
            known.lowered = Arc::new(lowered);
            cached_for = (turn.started.elapsed() * CACHE_FACTOR).clamp(MIN_CACHED_FOR, MAX_CACHED_FOR);
        }
        *last = Some((known.clone(), Instant::now() + cached_for));
        known
    }

    fn cached(&self, grace: Duration) -> Option<Known> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let (known, expires) = last.as_ref()?;
        (Instant::now() < *expires + grace).then(|| known.clone())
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
        cache.store(turn, Some(Lowered::default()));
        assert!(cache.get().await.is_ok());

        advance(MIN_CACHED_FOR).await;
        let turn = cache.get().await.unwrap_err();
        assert!(cache.get().await.is_ok());
        advance(GRACE).await;
        assert!(cache.get().now_or_never().is_none());

        // That refresh was slow, so its result lasts longer.
        cache.store(turn, Some(Lowered::default()));
        advance(MAX_CACHED_FOR / 2).await;
        assert!(cache.get().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn failed_refresh_retains_the_last_statuses_and_is_soon_repeated() {
        let cache = LoweredCache::default();
        let lowered = serde_json::from_str(r#"{"shards":{"0":{"3":"unavailable"}}}"#).unwrap();
        let known = cache.store(cache.get().await.unwrap_err(), Some(lowered));
        assert!(!known.is_outdated);

        advance(MIN_CACHED_FOR).await;
        let turn = cache.get().await.unwrap_err();
        advance(Duration::from_secs(1)).await;
        let known = cache.store(turn, None);
        assert!(known.is_outdated && !known.lowered.is_empty());
        advance(MIN_CACHED_FOR).await;
        assert!(cache.get().await.is_err());
    }
}
