//! Serves a data node's shard assignments, by long poll or as a stream.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::response::sse::Event;
use futures::Stream;
use http::{HeaderMap, header};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::AssignmentsResponse;
use tokio::sync::watch;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::local::assignment_polls::has_update;
use crate::api::parameters::{Consistency, Params, node_id};
use crate::api::response;
use crate::engine::metadata::{Metadata, view};

/// A response with up to this many assignments takes about as long as a heartbeat.
const QUICK_ASSIGNMENTS: usize = 16;

/// `GET /v1/nodes/{id}/assignments`.
pub(crate) async fn assignments(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    params: Params,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    let subscription = Subscription {
        node: node_id(&id)?,
        delta: params.switch("delta")?,
        consistency: params.consistency()?,
    };
    let since = Revision(params.integer("since")?.unwrap_or(0));
    let wait = params.wait()?;
    let state = app.read(&params).await?;
    // A stale read may lack the state merely because this control node lags.
    let seen =
        params.given("state_id").filter(|_| matches!(params.consistency(), Ok(Consistency::Linearizable)));
    if seen.is_some_and(|state_id| state.lost_revision(state_id).is_some()) {
        return Err(HttpError::rolled_back());
    }
    let has_update = has_update(&state, &subscription.node, since);
    if wants_stream(&headers) || !has_update {
        // An unknown node and a compacted revision fail at once.
        subscription.build(&state, since)?;
    }
    // A waiting request must not pin a state.
    drop(state);
    if wants_stream(&headers) {
        return Ok(stream(app, subscription, since));
    }
    if !wait.is_zero() && since > Revision(0) {
        let mut waiting = Waiting { app: app.clone(), node: Some(subscription.node.clone()) };
        let update = app.assignment_polls.wait(&subscription.node, since, &app.shutdown);
        let update = app.shutdown.run_until_cancelled(tokio::time::timeout(wait, update));
        let waited = app.long_poll(subscription.consistency, update).await;
        waiting.node = None;
        waited?;
    }
    subscription.respond_in_turn(&app, since).await
}

/// A data node that waits for assignments. The server drops a request whose connection breaks, and that is a sign that the node
/// has failed.
struct Waiting {
    app: Arc<App>,
    /// `None` once the wait is over.
    node: Option<NodeId>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(node) = &self.node {
            self.app.coordinator.observe_broken_poll(node);
        }
    }
}

fn wants_stream(headers: &HeaderMap) -> bool {
    let accepts = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok());
    accepts.is_some_and(|accepts| accepts.contains("text/event-stream"))
}

struct Subscription {
    node: NodeId,
    delta: bool,
    consistency: Consistency,
}

impl Subscription {
    /// Builds and encodes the latest assignments. If a thousand nodes ask at once, heartbeats pass between their responses, and a
    /// request that is given up meanwhile costs nothing.
    async fn respond_in_turn(&self, app: &App, since: Revision) -> Result<Response, HttpError> {
        let _turn = app.coordinator.turn_for_large_work().await;
        let body = self.build(&app.published(), since)?;
        let response = response::ok(body.revision, &body);
        if body.assignments.len() > QUICK_ASSIGNMENTS {
            tokio::task::yield_now().await;
        }
        response
    }

    fn build(&self, state: &Metadata, since: Revision) -> Result<AssignmentsResponse, HttpError> {
        let unknown = || {
            HttpError::new(ErrorCode::NotFound, format!("there is no data node {}: register it", self.node))
        };
        let delta = self.delta && since > Revision(0) && since <= state.revision();
        if !delta {
            return view::full_assignments(state, &self.node).ok_or_else(unknown);
        }
        match view::changed_assignments(state, &self.node, since) {
            Ok(body) => body.ok_or_else(unknown),
            Err(compacted) => Err(HttpError::new(
                ErrorCode::Compacted,
                format!("{compacted}: request all assignments, without `delta`"),
            )),
        }
    }
}

struct Updates {
    app: Arc<App>,
    subscription: Subscription,
    wakeups: watch::Receiver<()>,
    sent: Revision,
    first: bool,
}

fn stream(app: Arc<App>, subscription: Subscription, since: Revision) -> Response {
    let wakeups = app.news.clone();
    let updates = Updates { app, subscription, wakeups, sent: since, first: true };
    response::stream(events(updates))
}

fn events(updates: Updates) -> impl Stream<Item = Result<Event, Infallible>> {
    futures::stream::unfold(updates, |mut updates| async move {
        let body = updates.next().await?;
        let event = Event::default().event("assignments").id(body.revision.to_string());
        let event = event.json_data(&body).ok()?;
        Some((Ok(event), updates))
    })
}

impl Updates {
    /// Waits for the next update. Returns `None` if the data node was deleted, its changes were compacted, or this node stops or
    /// has no current leader.
    async fn next(&mut self) -> Option<AssignmentsResponse> {
        loop {
            self.wakeups.mark_unchanged();
            let state = self.app.published();
            let behind = state.revision() < self.sent;
            if !behind && (self.first || has_update(&state, &self.subscription.node, self.sent)) {
                // A stream takes no turn, since a stalled reader would keep it.
                let body = self.subscription.build(&state, self.sent).ok()?;
                self.first = false;
                self.sent = body.revision;
                return Some(body);
            }
            tokio::select! {
                changed = self.app.long_poll(self.subscription.consistency, self.wakeups.changed()) => changed.ok()?.ok()?,
                () = self.app.shutdown.cancelled() => return None,
            }
        }
    }
}
