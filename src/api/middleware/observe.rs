//! The first and last step of a request. Assigns the request id, renders errors, adds the common response headers, and records
//! metrics and logs.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use ruvector_cluster_protocol::control::{CONTROL_NODES, NO_LEADER};
use tokio::time::Instant;

use super::authorization::is_anonymous;
use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError, PROBLEM_JSON};
use crate::api::local::foreign_nodes::ClusterIdentity;
use crate::api::peers::messages::HEARTBEAT_ROUTE;
use crate::api::response::{CLUSTER_REVISION, REQUEST_ID, unindexed};

const READY_ROUTE: &str = "/readyz";

const MAX_REQUEST_ID_BYTES: usize = 128;

/// What is recorded when a request arrives, to complete its response later.
pub(super) struct Observation {
    pub(super) request_id: HeaderValue,
    /// `None` before the cluster is bootstrapped.
    pub(super) cluster: Option<ClusterIdentity>,
    /// The route's path pattern.
    route: &'static str,
    started: Instant,
    /// Set for a probe by an unauthenticated caller, which gets only the status.
    hides_details: bool,
}

impl Observation {
    pub(super) fn start(app: &App, route: &'static str, parts: &Parts) -> Self {
        let started = Instant::now();
        let request_id = client_request_id(&parts.headers).unwrap_or_else(|| {
            // A generated id is hexadecimal, so it is always a valid header value.
            HeaderValue::try_from(app.next_request_id()).unwrap_or(HeaderValue::from_static("none"))
        });
        let cluster = ClusterIdentity::of(&app.state.borrow(), &parts.headers, &app.cluster_id);
        let hides_details = matches!(route, "/livez" | READY_ROUTE) && is_anonymous(app, parts);
        Self { request_id, cluster, route, started, hides_details }
    }

    pub(super) fn finish(self, app: &App, parts: &Parts, response: &mut Response) {
        let id = self.request_id.to_str().unwrap_or_default();
        render_error(app, response, id);
        let (status, elapsed) = (response.status(), self.started.elapsed());
        let (method, path) = (&parts.method, parts.uri.path());
        app.metrics.observe_request(self.route.into(), method, status, elapsed);
        let has_leader = app.node.has_current_leader();
        // Probes poll several times a second, and so do routers while there is no leader. The causes are logged elsewhere.
        let is_expected =
            self.route == READY_ROUTE || (!has_leader && status == StatusCode::SERVICE_UNAVAILABLE);
        if status.is_server_error() && !is_expected {
            tracing::warn!(request_id = %id, %method, %path, status = status.as_u16(), elapsed_ms = elapsed.as_millis(), "request failed");
        } else {
            tracing::debug!(request_id = %id, %method, %path, status = status.as_u16(), elapsed_ms = elapsed.as_millis(), "request");
        }
        if self.hides_details {
            *response = (status, status.canonical_reason().unwrap_or_default()).into_response();
            return;
        }
        let headers = response.headers_mut();
        if self.route == HEARTBEAT_ROUTE
            && status.is_success()
            && let Some(urls) = app.control_nodes.header(&app.node)
        {
            headers.insert(CONTROL_NODES, urls);
        }
        if !has_leader {
            headers.insert(NO_LEADER, HeaderValue::from_static("1"));
        }
        headers.insert(REQUEST_ID, unindexed(self.request_id));
        // The node may have bootstrapped a cluster since the request arrived. A client of another one must reject this response.
        let current = || ClusterIdentity::of(&app.state.borrow(), &parts.headers, &app.cluster_id);
        if let Some(cluster) = self.cluster.or_else(current) {
            cluster.add_to(headers);
        }
        if !headers.contains_key(CLUSTER_REVISION) {
            headers.insert(CLUSTER_REVISION, HeaderValue::from(app.state.borrow().revision().0));
        }
    }
}

/// Returns the id that the client or a forwarding control node sent, if it is safe to log.
fn client_request_id(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_valid = |id: &&HeaderValue| {
        (1..=MAX_REQUEST_ID_BYTES).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic)
    };
    headers.get(REQUEST_ID).filter(is_valid).cloned()
}

/// Renders an error as a problem body, unless the leader has already done that.
fn render_error(app: &App, response: &mut Response, id: &str) {
    let status = response.status();
    if !status.is_client_error() && !status.is_server_error() {
        return;
    }
    if response.headers().get(header::CONTENT_TYPE).is_some_and(|v| v == PROBLEM_JSON) {
        return;
    }
    // A response without an error comes from axum itself.
    let mut error = response.extensions_mut().remove::<HttpError>().unwrap_or_else(|| match status {
        StatusCode::NOT_FOUND => HttpError::unknown_path(),
        StatusCode::SERVICE_UNAVAILABLE => HttpError::stopping(),
        status if status.is_client_error() => HttpError::malformed("the request is malformed"),
        _ => HttpError::new(ErrorCode::Internal, "internal error; see this control node's log"),
    });
    error.leader_url = error.leader_url.map(|url| app.url_for_clients(&url));
    *response.status_mut() = error.status();
    if let Ok(bytes) = serde_json::to_vec(&error.problem(id)) {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        *response.body_mut() = Body::from(bytes);
    }
}
