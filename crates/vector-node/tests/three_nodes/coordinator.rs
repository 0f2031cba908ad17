//! Serves the in-memory coordinator over HTTP, because the nodes in these tests know it only by its address.

use std::ops::Deref;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use ruvector_cluster_data_node::testing::{self, CoordinatorOptions};
use ruvector_cluster_protocol::control::Exchange;
use ruvector_cluster_protocol::wire::{AssignmentsResponse, HeartbeatRequest};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// The maximum request size, the same as on a control node.
const MAX_BODY_BYTES: usize = 16 << 20;

pub(crate) struct Coordinator {
    inner: testing::Coordinator,
    sources_at: Arc<Mutex<Option<String>>>,
    heartbeats: Arc<Mutex<Vec<HeartbeatRequest>>>,
    pub(crate) addr: String,
    _server: AbortOnDropHandle<()>,
}

impl Deref for Coordinator {
    type Target = testing::Coordinator;
    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl Coordinator {
    pub(crate) async fn start(options: CoordinatorOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let inner = testing::Coordinator::new(options);
        let (sources_at, heartbeats) = (Arc::default(), Arc::default());
        let front = Front {
            inner: inner.clone(),
            sources_at: Arc::clone(&sources_at),
            heartbeats: Arc::clone(&heartbeats),
        };
        let app = Router::new().fallback(pass_on).with_state(front);
        let server = tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        Self { inner, sources_at, heartbeats, addr, _server: AbortOnDropHandle::new(server) }
    }

    /// Returns the heartbeats that have arrived since the previous call.
    pub(crate) fn take_heartbeats(&self) -> Vec<HeartbeatRequest> {
        std::mem::take(&mut *self.heartbeats.lock().unwrap())
    }

    /// Rewrites the source address of all migrations in later assignments to `addr`.
    pub(crate) fn place_sources_at(&self, addr: String) {
        *self.sources_at.lock().unwrap() = Some(addr);
    }
}

#[derive(Clone)]
struct Front {
    inner: testing::Coordinator,
    sources_at: Arc<Mutex<Option<String>>>,
    heartbeats: Arc<Mutex<Vec<HeartbeatRequest>>>,
}

async fn pass_on(State(front): State<Front>, request: Request) -> Response {
    let (mut parts, body) = request.into_parts();
    let Ok(body) = axum::body::to_bytes(body, MAX_BODY_BYTES).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    if parts.uri.path().ends_with("/heartbeat") {
        let heartbeat = serde_json::from_slice(&body).unwrap();
        front.heartbeats.lock().unwrap().push(heartbeat);
    }
    let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    parts.uri = format!("http://{host}{}", parts.uri).parse::<Uri>().unwrap();
    let sources_at =
        front.sources_at.lock().unwrap().clone().filter(|_| parts.uri.path().ends_with("/assignments"));
    match front.inner.exchange(Request::from_parts(parts, body)).await {
        Ok(answer) if answer.status().is_success() && sources_at.is_some() => {
            let body = Body::from_stream(answer.into_body());
            let bytes = axum::body::to_bytes(body, MAX_BODY_BYTES).await.unwrap();
            let mut reported: AssignmentsResponse = serde_json::from_slice(&bytes).unwrap();
            let migrations = reported.assignments.iter_mut().filter_map(|held| held.migration.as_mut());
            for source in migrations.filter_map(|migration| migration.source.as_mut()) {
                source.addr = sources_at.clone().unwrap();
            }
            axum::Json(reported).into_response()
        }
        Ok(answer) => answer.map(Body::from_stream),
        Err(error) => (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
    }
}
