//! The outermost layer. Assigns request ids, drains the bodies of rejected requests, renders errors, and records metrics and
//! logs.

pub(super) mod control_nodes;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, MatchedPath, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use ruvector_cluster_protocol::control::CONTROL_NODES;
use ruvector_cluster_security::Peer;

use super::answer::CLUSTER_REVISION;
use super::app::{ADDRESS, App};
use super::error::{ApiError, Code, PROBLEM_JSON};
use super::strangers::Own;
use super::unread::Unread;

/// The request id header. A valid id from the client is reused.
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The route of readiness probes.
pub(super) const READY_ROUTE: &str = "/readyz";

const HEARTBEAT_ROUTE: &str = "/v1/nodes/{id}/heartbeat";

const MAX_REQUEST_ID_BYTES: usize = 128;

/// Runs a request through the inner layers and completes its response.
pub(super) async fn observe(State(app): State<Arc<App>>, mut request: Request<Body>, next: Next) -> Response {
    let started = tokio::time::Instant::now();
    let id = sane_id(request.headers()).unwrap_or_else(|| app.next_request_id());
    let route = request.extensions().get::<MatchedPath>().map_or("unmatched", MatchedPath::as_str).to_owned();
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    // A request that another control node forwards keeps its id.
    if let Ok(value) = HeaderValue::from_str(&id) {
        request.headers_mut().insert(REQUEST_ID, value);
    }

    let unread = Unread::of(&mut request);
    let own = Own::of(&app.published(), request.headers());
    let hides_details = matches!(&*route, "/livez" | READY_ROUTE) && is_anonymous(&app, &request);
    let checked = app.strangers.check(request.headers(), own.as_ref(), || !is_anonymous(&app, &request));
    let address = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|from| from.ip().to_canonical());
    let mut response = match checked {
        Ok(()) => ADDRESS.scope(address, next.run(request)).await,
        Err(refused) => refused.response(&id),
    };
    if let Some(unread) = unread {
        unread.discard_after(response.status()).await;
    }
    write_problem(&mut response, &id);
    let is_heartbeat = route == HEARTBEAT_ROUTE && response.status().is_success();
    let headers = response.headers_mut();
    if is_heartbeat && let Some(urls) = app.control_nodes.header(&app.node) {
        headers.insert(CONTROL_NODES, urls);
    }
    if let Ok(value) = HeaderValue::from_str(&id) {
        headers.insert(REQUEST_ID, value);
    }
    if let Some(own) = own {
        own.name_in(headers);
    }
    if !headers.contains_key(CLUSTER_REVISION) {
        headers.insert(CLUSTER_REVISION, HeaderValue::from(app.published().revision().0));
    }

    if hides_details {
        let status = response.status();
        response = (status, status.canonical_reason().unwrap_or_default()).into_response();
    }

    let (status, elapsed) = (response.status(), started.elapsed());
    app.metrics.observe_request(&route, &method, status, elapsed);
    // Probes poll several times a second, and each cause of their 503 is logged elsewhere.
    if status.is_server_error() && route != READY_ROUTE {
        tracing::warn!(request_id = %id, %method, %path, status = status.as_u16(), elapsed_ms = elapsed.as_millis(), "request failed");
    } else {
        tracing::debug!(request_id = %id, %method, %path, status = status.as_u16(), elapsed_ms = elapsed.as_millis(), "request");
    }
    response
}

/// Returns whether security is enforced and the caller has neither a valid token nor a certificate of the cluster's CA.
fn is_anonymous(app: &App, request: &Request<Body>) -> bool {
    app.security.get().is_some_and(|security| {
        let (roster, proof) =
            (security.roster(&app.published()), Peer::proof(request.headers(), request.extensions()));
        roster.enforced
            && !matches!(proof.certificate, Some(Ok(_)))
            && roster.identify(&proof, security.now_ms()).is_err()
    })
}

/// Returns the id of a request that has passed this layer.
pub(super) fn request_id(headers: &HeaderMap) -> String {
    sane_id(headers).unwrap_or_default()
}

fn sane_id(headers: &HeaderMap) -> Option<String> {
    let id = headers.get(REQUEST_ID)?.to_str().ok()?;
    let sane = !id.is_empty() && id.len() <= MAX_REQUEST_ID_BYTES && id.bytes().all(|b| b.is_ascii_graphic());
    sane.then(|| id.to_owned())
}

/// Renders a handler's error, or one of axum's own, as a problem body.
fn write_problem(response: &mut Response, id: &str) {
    let status = response.status();
    if !status.is_client_error() && !status.is_server_error() {
        return;
    }
    let written = response.headers().get(header::CONTENT_TYPE).is_some_and(|v| v == PROBLEM_JSON);
    if written {
        return;
    }
    let error = response.extensions_mut().remove::<ApiError>().unwrap_or_else(|| match status {
        StatusCode::NOT_FOUND => ApiError::new(Code::NotFound, "there is no such path"),
        StatusCode::METHOD_NOT_ALLOWED => {
            ApiError::new(Code::MethodNotAllowed, "this path has other methods; see the `Allow` header")
        }
        StatusCode::SERVICE_UNAVAILABLE => ApiError::stopping(),
        status if status.is_client_error() => ApiError::malformed("the request is not understood"),
        _ => ApiError::new(Code::Internal, "this control node failed; its log says how"),
    });
    if let Ok(bytes) = serde_json::to_vec(&error.problem(id)) {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        *response.status_mut() = error.status();
        *response.body_mut() = Body::from(bytes);
    }
}
