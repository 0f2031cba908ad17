//! Provides the progress of drains, with the diagnosis of those that are stalled, and the prospects of full nodes. The health and
//! status endpoints show them.
//!
//! Both need the placement planner, so the results are cached and shared between requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::DrainProgress;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::local::stalls::Cached;
use crate::engine::health::drains;
use crate::engine::health::time_left::Outlook;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::Metadata;
use crate::engine::placement::{self, Excess};

/// A result is cached for this long, or for ten times its computation time if that is longer.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// How long a request waits for a fresh result before it uses the previous one.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the progress of all drains.
pub(crate) async fn drains(
    app: &Arc<App>,
    state: &Arc<Metadata>,
    leader_view: &Arc<LeaderView>,
) -> BTreeMap<NodeId, DrainProgress> {
    let (all, inputs, now) = (drains::all(state), (&**state, &**leader_view), app.now());
    if all.is_empty() {
        return BTreeMap::new();
    }
    let quiet = all.iter().filter(|(node, drain)| drain.is_quiet(inputs, node, now));
    let quiet: Vec<NodeId> = quiet.map(|(node, _)| (*node).clone()).collect();
    let mut blocked = BTreeMap::new();
    if !quiet.is_empty() {
        let (state, leader_view, quiet) = (state.clone(), leader_view.clone(), quiet.clone());
        blocked =
            cached(app, &app.stalls.blocked, move || drains::diagnose(&state, &leader_view, &quiet, now))
                .await;
    }
    let planned = app.coordinator.planned_transfers();
    let outlook = Outlook::of(state, leader_view, &planned, now);
    let progress = all.into_iter().map(|(node, drain)| {
        let blocked = blocked.remove(node).filter(|_| quiet.contains(node)).unwrap_or_default();
        (node.clone(), drain.progress(inputs, node, blocked, &outlook))
    });
    progress.collect()
}

/// Returns how far the nodes that are over a watermark stay above it.
pub(crate) async fn excesses(
    app: &Arc<App>,
    state: &Arc<Metadata>,
    leader_view: &Arc<LeaderView>,
) -> BTreeMap<NodeId, Excess> {
    let (state, leader_view) = (state.clone(), leader_view.clone());
    cached(app, &app.stalls.excesses, move || placement::excesses(&state, &leader_view)).await
}

/// Returns the cache's value, after `compute` has renewed it if it was old.
async fn cached<T: Clone + Send + Sync + 'static>(
    app: &Arc<App>,
    cache: &Cached<T>,
    compute: impl FnOnce() -> T + Send + 'static,
) -> T {
    let refresh = async {
        let mut fresh_until = cache.fresh_until.clone().lock_owned().await;
        let started = Instant::now();
        if fresh_until.is_some_and(|until| started < until) {
            return;
        }
        let (app, value) = (app.clone(), cache.value.clone());
        // A separate task, so that the computation continues after the request stops waiting.
        let task = app.node.clone().spawn(async move {
            if let Ok(computed) = app.plan(compute).await {
                value.send_replace(computed);
                *fresh_until = Some(started + FRESH_FOR.max(started.elapsed() * 10));
            }
        });
        task.await.unwrap_or_default();
    };
    tokio::time::timeout(REFRESH_TIMEOUT, refresh).await.unwrap_or_default();
    cache.value.borrow().clone()
}
