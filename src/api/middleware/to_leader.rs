//! Routes the requests that only the leader can serve: API writes, and reads of the leader view.
//!
//! A follower forwards such a request to the leader once, with the original headers and body. The leader runs the request through
//! its own router. If there is no leader, the request waits briefly for an election.
//!
//! A read of a single data node, shard or migration is not forwarded. Instead, the follower fetches the soft fields for many such
//! reads in one message, and builds the responses itself ([`batched_reads`]).

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{HeaderName, Uri};

use super::authorization::Authorization;
use super::body::RequestBody;
use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::Incoming;
use crate::api::limits::PermitKind;
use crate::api::local::read_queue::Row;
use crate::api::peers::Peers;
use crate::api::peers::batched_reads;
use crate::api::peers::leader_wait::{Leader, LeaderWait};
use crate::api::route::Route;

/// A request header that forbids forwarding.
const X_NO_FORWARD: HeaderName = HeaderName::from_static("x-no-forward");

/// A data node's request of up to this size is parsed within a millisecond.
const QUICK_BODY_BYTES: usize = 128 << 10;

/// Returns `false` for a read that is served locally. Stale reads need no leader, and long polls wait locally before they query
/// it.
pub(super) fn needs_leader(kind: PermitKind, uri: &Uri) -> bool {
    let is_local = |pair: &str| pair == "consistency=stale" || pair.starts_with("wait_ms=");
    kind != PermitKind::LeaderRead || !uri.query().unwrap_or_default().split('&').any(is_local)
}

/// Runs the request locally on the leader, or forwards it.
pub(super) async fn serve(
    route: &Route,
    request: &mut Incoming<'_>,
    body: &mut RequestBody,
    kind: PermitKind,
    recheck: Option<&Authorization>,
) -> Result<Response, HttpError> {
    let (app, parts) = (request.app, request.parts);
    // Read the body first, so that a slow sender doesn't hold a permit.
    let mut reservation = app.limits.body();
    request.body = body.read(&parts.headers, kind.body_limit(), &mut reservation).await?;
    let leads = app.leads();
    let _permit = kind.acquire(&app.limits, leads)?;
    let deadline = LeaderWait::deadline();
    let mut failed_attempt = None;
    if leads {
        if kind == PermitKind::NodeWrite && request.body.len() > QUICK_BODY_BYTES {
            Box::pin(wait_for_turn(app)).await;
        }
        check_admissible(request, recheck)?;
        let response = route.start(request)?.await;
        if !has_lost_leadership(&response) {
            return Ok(response);
        }
        failed_attempt = Some(Box::new(response));
    }
    let wait = LeaderWait::until(app, deadline);
    Box::pin(forward_or_retry(route, request, kind, recheck, wait, failed_attempt)).await
}

/// Lets other requests pass between the large heartbeats that a new leader gets from all nodes at once. Otherwise all would time
/// out together, and be repeated.
async fn wait_for_turn(app: &App) {
    let _turn = app.coordinator.turn_for_large_work().await;
    tokio::task::yield_now().await;
}

/// The slow path: this node is not the leader, or has just lost leadership during `failed_attempt`.
async fn forward_or_retry(
    route: &Route,
    request: &mut Incoming<'_>,
    kind: PermitKind,
    recheck: Option<&Authorization>,
    mut wait: LeaderWait<'_>,
    mut failed_attempt: Option<Box<Response>>,
) -> Result<Response, HttpError> {
    let (app, parts, is_forwarded) = (request.app, request.parts, request.is_forwarded());
    let is_read = kind == PermitKind::LeaderRead;
    let row = if is_read { Row::of(&parts.method, &parts.uri) } else { None };
    let may_forward = !is_forwarded && (is_read || !parts.headers.contains_key(X_NO_FORWARD));
    // On 421, the forwarding node retries with the next leader.
    let stopping = if is_forwarded { HttpError::not_leading_any_more } else { HttpError::stopping };
    loop {
        if let Some(response) = failed_attempt.take() {
            if !may_forward && wait.has_expired() {
                return Ok(*response);
            }
            wait.pause(stopping).await?;
        }
        check_admissible(request, recheck)?;
        match wait.leader() {
            Leader::ThisNode => {
                let response = route.start(request)?.await;
                if !has_lost_leadership(&response) {
                    return Ok(response);
                }
                failed_attempt = Some(Box::new(response));
                continue;
            }
            Leader::Other(leader) if !may_forward => {
                let detail = format!(
                    "this control node is not the leader: the leader is {}; nothing was done",
                    leader.name
                );
                let error = HttpError::new(ErrorCode::NotLeader, detail);
                return Ok(HttpError { leader_url: Some(leader.client_url), ..error }.into_response());
            }
            Leader::Other(leader) => {
                if let Some(row) = &row
                    && let Some(view) = batched_reads::read(app, row.clone()).await?
                    && row.is_covered_by_view(&app.published())
                {
                    request.row_view = Some(view);
                    return Ok(route.start(request)?.await);
                }
                if let Some(response) = Peers::new(app).forward(leader.raft_id, kind, request).await? {
                    return Ok(response.map(Body::from));
                }
            }
            Leader::Unknown => {}
        }
        wait.pause(stopping).await?;
    }
}

/// Checks what may have changed while the request waited for its body or for a leader.
fn check_admissible(request: &Incoming<'_>, recheck: Option<&Authorization>) -> Result<(), HttpError> {
    if request.app.is_removed() {
        return Err(HttpError::removed());
    }
    recheck.map_or(Ok(()), Authorization::recheck_write)
}

/// Returns whether leadership was lost before anything was appended, so that the request can be retried.
fn has_lost_leadership(response: &Response) -> bool {
    response.extensions().get::<HttpError>().is_some_and(|error| error.code == ErrorCode::NotLeader)
}
