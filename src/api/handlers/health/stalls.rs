//! Provides the progress of drains, with the diagnosis of those that are stalled. The health and status endpoints show it.
//!
//! A diagnosis runs the placement planner several times, so the result is cached and shared between requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::DrainProgress;
use tokio::time::Instant;

use crate::api::app::App;
use crate::health::drains;
use crate::leader_view::LeaderView;
use crate::metadata::Metadata;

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
    let quiet = all.iter().filter(|(node, drain)| drain.is_quiet(inputs, node, now));
    let quiet: Vec<NodeId> = quiet.map(|(node, _)| (*node).clone()).collect();
    if !quiet.is_empty() {
        let refreshed = refresh(app.clone(), state.clone(), leader_view.clone(), quiet.clone());
        tokio::time::timeout(REFRESH_TIMEOUT, refreshed).await.unwrap_or_default();
    }
    let mut blocked = app.stalls.blocked.borrow().clone();
    let progress = all.into_iter().map(|(node, drain)| {
        let blocked = blocked.remove(node).filter(|_| quiet.contains(node)).unwrap_or_default();
        (node.clone(), drain.progress(inputs, node, blocked, now))
    });
    progress.collect()
}

async fn refresh(app: Arc<App>, state: Arc<Metadata>, leader_view: Arc<LeaderView>, quiet: Vec<NodeId>) {
    let mut fresh_until = app.stalls.fresh_until.clone().lock_owned().await;
    let (started, now) = (Instant::now(), app.now());
    if fresh_until.is_some_and(|until| started < until) {
        return;
    }
    let explain = move || drains::diagnose(&state, &leader_view, &quiet, now);
    // A separate task, so that the computation continues after the request stops waiting.
    let task = app.node.clone().spawn(async move {
        if let Ok(blocked) = app.plan(explain).await {
            app.stalls.blocked.send_replace(blocked);
            *fresh_until = Some(started + FRESH_FOR.max(started.elapsed() * 10));
        }
    });
    task.await.unwrap_or_default();
}
