//! Provides the statuses of shards to the views that every control node serves itself: routes, metrics and the dashboard.
//!
//! Only the leader knows which copies serve. It computes the statuses that are worse than the committed ones, and a follower
//! fetches them. Both cache the result briefly.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::ShardStatus;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::local::lowered::Known;
use crate::api::parameters::{Consistency, Params};
use crate::api::peers::Peers;
use crate::api::response::{self, HandlerResult};
use crate::driver::run_blocking;
use crate::engine::leader_view::{Lowered, Service};
use crate::engine::metadata::Metadata;

/// `GET /v1/statuses`, for the dashboard. Returns the ids of the shards of each status but `active`.
pub(crate) async fn list(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    let lowered = current(&app, params.consistency()?).await?;
    let encode = move || response::ok(state.revision(), &by_status(&state, &lowered));
    App::run_in_turn(app.limits.descriptions(), encode).await
}

fn by_status(state: &Metadata, lowered: &Lowered) -> BTreeMap<ShardStatus, Vec<ShardId>> {
    let is_default_unused = state.is_default_unused();
    let mut shards = BTreeMap::<_, Vec<_>>::new();
    for (shard, committed, collection) in state.shard_summaries_from(ShardId(0)) {
        let status = lowered.status(collection, shard, committed);
        if status != ShardStatus::Active && !(collection.is_default() && is_default_unused) {
            shards.entry(status).or_default().push(shard);
        }
    }
    shards
}

/// `POST /v1/lowered`, from another control node.
pub(crate) async fn for_follower(State(app): State<Arc<App>>) -> HandlerResult {
    if !app.leads() {
        return Err(HttpError::not_leading_any_more());
    }
    let lowered = current(&app, Consistency::Linearizable).await?;
    response::ok(app.published().revision(), &*lowered)
}

/// Returns the statuses that the leader has lowered, as far as this node knows.
pub(super) async fn lowered(app: &Arc<App>, consistency: Consistency) -> Arc<Lowered> {
    known(app, consistency).await.lowered
}

/// Like [`lowered`].
///
/// # Errors
/// 503 if the leader has not provided them just now.
async fn current(app: &Arc<App>, consistency: Consistency) -> Result<Arc<Lowered>, HttpError> {
    let known = known(app, consistency).await;
    if known.is_outdated {
        return Err(HttpError::new(ErrorCode::NoLeader, "the leader has not said which shards are served"));
    }
    Ok(known.lowered)
}

async fn known(app: &Arc<App>, consistency: Consistency) -> Known {
    // A follower's stale read has only the replicated state.
    if consistency == Consistency::Stale && !app.leads() {
        return Known::default();
    }
    let turn = match app.lowered.get().await {
        Ok(known) => return known,
        Err(turn) => turn,
    };
    // A task of its own caches the result even if this request is dropped.
    let shared = Arc::clone(app);
    let refresh = app.node.spawn(async move {
        let refreshed = fetch(&shared).await;
        shared.lowered.store(turn, refreshed)
    });
    // The task ends early only when this control node stops.
    refresh.await.unwrap_or_else(|_| Known { is_outdated: true, ..Known::default() })
}

async fn fetch(app: &App) -> Option<Lowered> {
    if let Some(view) = app.leader_view() {
        let state = app.published();
        return run_blocking(move || Service::new(&state, &view).lowered()).await.ok();
    }
    let leader = app.node.leadership().borrow().leader.as_ref().map(|leader| leader.raft_id)?;
    if leader == app.node.raft_id() {
        // This node has just been elected, and has no leader view yet.
        return None;
    }
    Peers::new(app).lowered(leader).await
}
