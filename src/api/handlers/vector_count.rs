//! Provides the number of vectors for `GET /v1/status`. The leader counts them, and a follower fetches the result.
//!
//! Counting visits every copy, which is too slow to repeat for each health check and each metrics scrape. Health checks and
//! scrapes use a report that the leader builds, so that report omits the count (`health/leader_report.rs`). Counting runs on a
//! blocking thread, and concurrent requests share one result.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_protocol::wire::operator::VectorCount;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::response::{self, HandlerResult};
use crate::coordinator;
use crate::health::vectors;

/// A result is cached for this many times its computation time, so that counting takes at most 5% of a core.
const CACHE_FACTOR: u32 = 20;
/// Bounds the age of a result whose computation was slow.
const MAX_CACHED_FOR: Duration = Duration::from_secs(10);

/// The last count, and when it expires. Locked while a count is computed.
#[derive(Default)]
pub(crate) struct VectorCountCache(Arc<Mutex<Option<(VectorCount, Instant)>>>);

/// `POST /v1/vector-count`, from another control node.
pub(crate) async fn get(State(app): State<Arc<App>>) -> HandlerResult {
    let count = local(&app).await.ok_or_else(ApiError::not_leading_any_more)?;
    response::ok(app.published().revision(), &count)
}

/// Returns the leader's count, or `None` if the leader runs an older build, doesn't respond or no longer leads.
pub(crate) async fn from_leader(app: &App, leader: &Member) -> Option<VectorCount> {
    if leader.raft_id == app.node.raft_id() {
        return local(app).await;
    }
    app.peers().vector_count(leader.raft_id).await
}

/// Returns `None` on a follower.
async fn local(app: &App) -> Option<VectorCount> {
    let mut cached = app.vector_count.0.clone().lock_owned().await;
    let leader_view = app.leader_view()?;
    if let Some((count, expires)) = *cached
        && Instant::now() < expires
    {
        return Some(count);
    }
    let state = app.published();
    // The thread owns the lock, so that it caches its result even if the request is dropped.
    let count = move || {
        let started = Instant::now();
        let count = vectors::in_cluster(&state, &leader_view);
        *cached = Some((count, started + MAX_CACHED_FOR.min(started.elapsed() * CACHE_FACTOR)));
        count
    };
    coordinator::aside(count).await.ok()
}
