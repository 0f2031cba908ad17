//! An HTTP proxy in front of each data node that holds attempts of writes, and delivers them late.
//!
//! A failed link of [`links`](crate::links) loses its data when either end closes the connection or restarts. This proxy owns the
//! whole request instead, as a load balancer does. It responds with 502, so the sender gives the attempt up and goes on. The
//! attempt then arrives on a new connection, whatever has happened to the sender, the node and the shard meanwhile.
//!
//! Only clients' writes and their forwards are held. Replication and reads pass.
//!
//! Invariant: each request reaches its node at most once.
//!
//! Caveats: the proxy can't serve TLS, and a dead node responds with 502 instead of refusing connections.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::serve::ListenerExt;
use ruvector_cluster_witness::SharedRng;
use ruvector_cluster_witness::trace::Trace;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The longest time before the sender of a harmed attempt gets its 502.
const GIVE_UP_MS: u64 = 100;
/// The longest holds, which are equally likely. The first lets an attempt race with its retry. The last outlasts a failover or
/// a restart.
const HOLD_MS: [u64; 3] = [300, 2_000, 10_000];
/// How long a late attempt waits for its node to restart or resume.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const RECONNECT_AFTER: Duration = Duration::from_millis(50);
/// A data node's own limit.
const MAX_BODY_BYTES: usize = 64 << 20;

/// What the proxies have done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LateCounts {
    /// Clients' attempts that were delivered late, and got a response.
    pub attempts: u64,
    /// The same for forwards between data nodes.
    pub forwards: u64,
    /// Writes that were delivered at once, and whose sender got 502 instead of the response.
    pub lost_responses: u64,
}

/// The proxies of all data nodes. Dropping this stops them, and discards what they hold.
pub struct LateWrites {
    shared: Arc<Shared>,
    _servers: JoinSet<std::io::Result<()>>,
}

struct Shared {
    http: reqwest::Client,
    rng: SharedRng,
    trace: Trace,
    state: Mutex<Holding>,
}

#[derive(Default)]
struct Holding {
    /// How many of 1,000 writes are held or lose their response.
    per_mille: u32,
    deliveries: JoinSet<()>,
    counts: LateCounts,
}

/// Who sent a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    Client,
    Gateway,
}

/// A request on its way to a node.
struct Attempt {
    node: SocketAddr,
    head: Parts,
    body: Bytes,
}

impl LateWrites {
    /// Starts a proxy for each pair of a listener and a node's address. They hold nothing until [`Self::hold`] is called.
    ///
    /// # Errors
    /// If the HTTP client can't be set up.
    pub fn serve(proxies: Vec<(TcpListener, SocketAddr)>, rng: SharedRng, trace: Trace) -> Result<Self> {
        let http =
            reqwest::Client::builder().no_proxy().http2_prior_knowledge().retry(reqwest::retry::never());
        let http = http.build().context("cannot set up the proxy's client")?;
        let shared = Arc::new(Shared { http, rng, trace, state: Mutex::default() });
        let mut servers = JoinSet::new();
        for (listener, node) in proxies {
            // This fails only for a connection that has already ended.
            let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
            let router = axum::Router::new().fallback(pass_on).with_state((shared.clone(), node));
            servers.spawn(axum::serve(listener, router).into_future());
        }
        Ok(Self { shared, _servers: servers })
    }

    /// From now on, harms this many of 1,000 writes. Three in four of those are held, and the others lose their response.
    pub fn hold(&self, per_mille: u32) {
        self.shared.state().per_mille = per_mille;
    }

    /// Stops harming writes. The future completes once every held attempt has been delivered or has timed out.
    pub fn finish(&self) -> impl Future<Output = ()> + use<> {
        let mut state = self.shared.state();
        state.per_mille = 0;
        let deliveries = std::mem::take(&mut state.deliveries);
        async move {
            deliveries.join_all().await;
        }
    }

    /// Returns what the proxies have done so far.
    #[must_use]
    pub fn counts(&self) -> LateCounts {
        self.shared.state().counts
    }
}

impl Drop for LateWrites {
    fn drop(&mut self) {
        // The deliveries refer to the state that owns them.
        self.shared.state().deliveries.abort_all();
    }
}

async fn pass_on(State((shared, node)): State<(Arc<Shared>, SocketAddr)>, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, MAX_BODY_BYTES).await else {
        return StatusCode::BAD_GATEWAY.into_response();
    };
    head.headers.remove(header::HOST);
    let attempt = Attempt { node, head, body };
    let per_mille = shared.state().per_mille;
    let sender = match sender_of_write(&attempt.head.method, attempt.head.uri.path()) {
        Some(sender) if shared.rng.per_mille(per_mille) => sender,
        Some(_) | None => return shared.relay(&attempt).await,
    };
    if shared.rng.per_mille(250) {
        shared.relay(&attempt).await;
        shared.state().counts.lost_responses += 1;
    } else {
        let mut state = shared.state();
        while state.deliveries.try_join_next().is_some() {}
        state.deliveries.spawn(shared.clone().deliver_late(attempt, sender));
    }
    shared.rng.wait_ms(0, GIVE_UP_MS).await;
    StatusCode::BAD_GATEWAY.into_response()
}

/// Returns `None` unless the request is a write.
fn sender_of_write(method: &Method, path: &str) -> Option<Sender> {
    match (method, path.rsplit('/').next()?) {
        (&Method::POST, "writes") => Some(Sender::Gateway),
        (&Method::POST, "vectors" | "rows" | "delete" | "update") if path.starts_with("/v1/") => {
            Some(Sender::Client)
        }
        _ => None,
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, Holding> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, Attempt { node, head, body }: &Attempt) -> reqwest::RequestBuilder {
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let request = self.http.request(head.method.clone(), format!("http://{node}{target}"));
        request.headers(head.headers.clone()).body(body.clone())
    }

    async fn relay(&self, attempt: &Attempt) -> Response {
        match self.request(attempt).send().await {
            Ok(response) => axum::http::Response::from(response).map(Body::new),
            Err(_) => StatusCode::BAD_GATEWAY.into_response(),
        }
    }

    async fn deliver_late(self: Arc<Self>, attempt: Attempt, sender: Sender) {
        let held_at = Instant::now();
        let longest_ms = self.rng.pick(&HOLD_MS).copied().unwrap_or_default();
        self.rng.wait_ms(0, longest_ms).await;
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let response = loop {
            match self.request(&attempt).timeout(DELIVERY_TIMEOUT).send().await {
                Ok(response) => break response,
                // The node is down, so it can't have seen the request.
                Err(error) if error.is_connect() && Instant::now() < deadline => sleep(RECONNECT_AFTER).await,
                Err(_) => return,
            }
        };
        let Attempt { node, head, body } = attempt;
        let body = String::from_utf8_lossy(&body);
        let held_for = held_at.elapsed();
        let path = head.uri.path();
        let status = response.status();
        self.trace.log(&format!("late by {held_for:.3?}: {node}{path} {body:.300} got {status}"));
        let mut state = self.state();
        match sender {
            Sender::Client => state.counts.attempts += 1,
            Sender::Gateway => state.counts.forwards += 1,
        }
    }
}

#[cfg(test)]
mod tests;
