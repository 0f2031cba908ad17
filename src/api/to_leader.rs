//! The layer for routes that only the leader can serve: writes, and reads of the leader view.
//!
//! A follower forwards such a request once, with its headers and body. The leader runs it through the same router. Single-row
//! reads are instead batched and served locally ([`super::leader_reads`]). If there is no leader, the request waits briefly for
//! one.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{HeaderName, Method, Request, Uri, header};
use ruvector_cluster_raft::LeadershipState;
use tokio::time::Instant;
use tower::ServiceExt;

use super::app::App;
use super::error::{ApiError, Code};
use super::extract::read_body;
use super::forward::{Forwarded, pass_on};
use super::leader_reads;
use super::limits::Place;
use super::read_queue::{FromLeader, Row};

/// A request header that forbids forwarding.
pub(super) const X_NO_FORWARD: HeaderName = HeaderName::from_static("x-no-forward");

/// How long a request waits for a leader. This is longer than an election takes.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// The retry interval while no leadership change is signalled.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Runs the request locally on the leader, or forwards it.
pub(super) async fn to_leader(
    State((app, place)): State<(Arc<App>, Place)>,
    request: Request<Body>,
    next: Next,
) -> Response {
    if place == Place::LeaderRead && is_answered_here(request.uri()) {
        return next.run(request).await;
    }
    at_leader(&app, place, request, next).await.unwrap_or_else(ApiError::into_response)
}

/// Returns whether a read is served locally. Stale reads need no leader, and long polls wait locally before they query it.
fn is_answered_here(uri: &Uri) -> bool {
    let pairs = uri.query().unwrap_or_default().split('&');
    pairs.into_iter().any(|pair| pair == "consistency=stale" || pair.starts_with("wait_ms="))
}

async fn at_leader(
    app: &Arc<App>,
    place: Place,
    request: Request<Body>,
    next: Next,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    // Read the body first, so that a slow sender doesn't hold a permit.
    let mut room = place.room(&app.limits);
    let body = read_body(&parts.headers, body, place.body_limit(), &mut room).await?;
    let _place = place.take(&app.limits, app.leads())?;
    parts.headers.remove(header::CONTENT_ENCODING);
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.remove(header::TRANSFER_ENCODING);
    let forwarded = parts.extensions.get::<Forwarded>().is_some();
    let row = if place == Place::LeaderRead { Row::of(&parts.method, &parts.uri) } else { None };
    let stay = forwarded || (place != Place::LeaderRead && parts.headers.contains_key(X_NO_FORWARD));
    let mut leadership = app.node.leadership();
    let removed = app.node.removed();
    let deadline = Instant::now() + LEADER_WAIT;
    loop {
        if *removed.borrow() {
            return Err(ApiError::removed());
        }
        if let Some(refusal) = super::guard::refusal_by_now(&parts) {
            return Ok(refusal);
        }
        let state: LeadershipState = leadership.borrow_and_update().clone();
        if state.mine.is_some() {
            let local = Request::from_parts(parts.clone(), Body::from(body.clone()));
            let response = next.clone().run(local).await;
            // Leadership was lost before anything was appended.
            let lost = response.extensions().get::<ApiError>().is_some_and(|e| e.code == Code::NotLeader);
            if !lost || (stay && Instant::now() >= deadline) {
                return Ok(response);
            }
        } else if let Some(leader) = state.leader.filter(|leader| leader.raft_id != app.node.raft_id()) {
            if stay {
                return Err(ApiError {
                    leader_url: Some(leader.client_url),
                    ..ApiError::new(
                        Code::NotLeader,
                        format!("control node {} leads; nothing was done", leader.name),
                    )
                });
            }
            if let Some(row) = &row
                && let Some(known) = leader_reads::read(app, leader.raft_id, row.clone()).await?
                && row.is_brief(&app.published())
            {
                parts.extensions.insert(FromLeader(known));
                return Ok(next.run(Request::from_parts(parts, Body::from(body))).await);
            }
            if let Some(response) = pass_on(app, place, &leader, &parts, &body).await? {
                return Ok(response.map(Body::from));
            }
        }
        if Instant::now() >= deadline {
            return Err(ApiError::no_leader());
        }
        let changed = tokio::time::timeout(RETRY_PAUSE, leadership.changed()).await;
        // A node that has transferred leadership can still forward to the new leader while it stops.
        let has_leader = leadership.borrow().leader.as_ref().is_some_and(|l| l.raft_id != app.node.raft_id());
        if (app.shutdown.is_cancelled() && !has_leader) || matches!(changed, Ok(Err(_))) {
            // On 421, the forwarding node retries with the next leader.
            return Err(if forwarded { ApiError::not_leading_any_more() } else { ApiError::stopping() });
        }
    }
}

/// Sends an internal `GET` through the router, which forwards it to the leader.
///
/// # Errors
/// 500 if `uri` is invalid, which is a bug.
pub(super) async fn ask_leader(app: &Arc<App>, uri: &str) -> Result<Response, ApiError> {
    let refuse = |e: http::Error| ApiError::new(Code::Internal, e.to_string());
    let request = app.own_request().method(Method::GET).uri(uri).body(Body::empty()).map_err(refuse)?;
    match super::router(app.clone()).oneshot(request).await {
        Ok(response) => Ok(response),
        Err(never) => match never {},
    }
}
