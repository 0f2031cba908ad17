//! Caches the number of vectors in the cluster. Counting runs on a blocking thread, and concurrent requests share one result.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::wire::operator::VectorCount;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::driver::run_blocking;
use crate::engine::health::vectors;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::Metadata;

/// A result is cached for this many times its computation time, so that counting takes at most 5% of a core.
const CACHE_FACTOR: u32 = 20;
/// Bounds the age of a result whose computation was slow.
const MAX_CACHED_FOR: Duration = Duration::from_secs(10);

/// The last count, and when it expires. Locked while a count is computed.
#[derive(Default)]
pub(crate) struct VectorCountCache(Arc<Mutex<Option<(VectorCount, Instant)>>>);

impl VectorCountCache {
    /// Returns the cached count, or counts again. `inputs` is called once no other count is in flight, and returns `None` on a
    /// follower.
    pub(crate) async fn get(
        &self,
        inputs: impl FnOnce() -> Option<(Arc<LeaderView>, Arc<Metadata>)>,
    ) -> Option<VectorCount> {
        let mut cached = self.0.clone().lock_owned().await;
        let (leader_view, state) = inputs()?;
        if let Some((count, expires)) = *cached
            && Instant::now() < expires
        {
            return Some(count);
        }
        // The thread owns the lock, so that it caches its result even if the request is dropped.
        let count = move || {
            let started = Instant::now();
            let count = vectors::in_cluster(&state, &leader_view);
            *cached = Some((count, started + MAX_CACHED_FOR.min(started.elapsed() * CACHE_FACTOR)));
            count
        };
        run_blocking(count).await.ok()
    }
}
