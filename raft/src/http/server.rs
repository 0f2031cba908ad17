//! The server side of the HTTP/2 transport between control nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ruvector_cluster_process::serving::{self, Bounds, Classes, Tls};
use ruvector_cluster_security::{Gate, Peer};
use tokio_util::sync::CancellationToken;

use super::{HEADER_CLUSTER, HEADER_FROM, HEADER_TO, HEADER_WIRE, MESSAGE_LIMIT_BYTES, framing};
use crate::transport::{Envelope, Listening, PeerHandler, Refusal, RpcKind, TransportError, WIRE_VERSION};

/// Allows four connections per peer, extra ones while a peer restarts or joins, and clients that connect by mistake.
const MAX_CONNECTIONS: usize = 256;
/// The maximum number of concurrent requests per connection. The peer queues further ones.
const MAX_STREAMS: u32 = 200;
/// The timeout for receiving a body. It allows for the largest message at a few MiB per second.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
const BIND_RETRY: Duration = Duration::from_millis(10);

#[derive(Clone)]
struct Server {
    handler: Arc<dyn PeerHandler>,
    gate: Gate,
    closed: CancellationToken,
}

/// Binds `addr` and serves until the returned value is dropped.
pub(super) async fn listen(
    addr: SocketAddr,
    tls: Option<Tls>,
    gate: Gate,
    handler: Arc<dyn PeerHandler>,
) -> std::io::Result<Listening> {
    let listener = bind(addr).await?;
    let addr = listener.local_addr()?;
    let closed = CancellationToken::new();
    let router = Router::new()
        .route("/peer/v1/{kind}", post(receive))
        .layer(DefaultBodyLimit::max(MESSAGE_LIMIT_BYTES))
        .with_state(Server { handler, gate, closed: closed.clone() });
    // Only control nodes use this port, so no request enters a class, and none is refused.
    let bounds = Bounds { classes: Classes::new(MAX_CONNECTIONS, usize::MAX), streams: MAX_STREAMS };
    tokio::spawn(serving::serve_with(listener, router, bounds, tls, closed.clone()));
    Ok(Listening::new(addr, closed.drop_guard()))
}

/// Binds with retries, because a listener just closed by this process or its predecessor may still hold the port.
async fn bind(addr: SocketAddr) -> std::io::Result<tokio::net::TcpListener> {
    let deadline = tokio::time::Instant::now() + BIND_TIMEOUT;
    loop {
        match tokio::net::TcpListener::bind(addr).await {
            Err(error)
                if error.kind() == std::io::ErrorKind::AddrInUse
                    && tokio::time::Instant::now() < deadline =>
            {
                tokio::time::sleep(BIND_RETRY).await;
            }
            bound => return bound,
        }
    }
}

async fn receive(State(server): State<Server>, Path(kind): Path<String>, request: Request) -> Response {
    // With TLS, the listener has already authenticated the caller as a control node.
    let proof = Peer::proof(request.headers(), request.extensions());
    if !proof.is_tls
        && let Some(Err(denied)) = proof.address.map(|caller| server.gate.check(caller))
    {
        return (denied.status(), denied.to_string()).into_response();
    }
    let closed = server.closed.clone();
    match closed.run_until_cancelled(handle(server, &kind, request)).await {
        Some(Ok(response)) => response,
        Some(Err(refusal)) => refused(&refusal),
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

fn refused(refusal: &Refusal) -> Response {
    match serde_json::to_vec(refusal) {
        Ok(body) => (StatusCode::CONFLICT, body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn handle(server: Server, kind: &str, request: Request) -> Result<Response, Refusal> {
    let kind = RpcKind::ALL.into_iter().find(|other| other.name() == kind);
    let kind = kind.ok_or_else(|| Refusal::Malformed("unknown message kind".to_owned()))?;
    let envelope = envelope(request.headers())?;
    if kind.is_conversation() {
        let bytes = request.into_body().into_data_stream();
        let peer = envelope.from.to_string();
        let bytes = bytes
            .map_err(move |error| TransportError::NoAnswer { peer: peer.clone(), why: error.to_string() });
        let messages = framing::messages(envelope.from.to_string(), bytes.boxed());
        let messages = messages.take_until(server.closed.clone().cancelled_owned()).boxed();
        let responses = server.handler.duplex(kind, envelope, messages).await?;
        let responses = responses.take_until(server.closed.cancelled_owned());
        return Ok(Body::from_stream(framing::frames(responses.boxed())).into_response());
    }
    let arriving = axum::body::to_bytes(request.into_body(), MESSAGE_LIMIT_BYTES);
    let arrived = tokio::time::timeout(BODY_TIMEOUT, arriving).await;
    let body = arrived.map_err(|_| Refusal::Malformed("timed out reading the request body".to_owned()))?;
    let body = body.map_err(|error| Refusal::Malformed(error.to_string()))?;
    let body: Bytes = server.handler.rpc(kind, envelope, body).await?;
    Ok(body.into_response())
}

/// Headers that identify a browser request. A page whose host name resolves to this address could set all other headers.
const BROWSER_HEADERS: [&str; 2] = ["origin", "sec-fetch-site"];

fn envelope(headers: &HeaderMap) -> Result<Envelope, Refusal> {
    if BROWSER_HEADERS.iter().any(|name| headers.contains_key(*name)) {
        return Err(Refusal::Malformed("the peer port serves only control nodes, not browsers".to_owned()));
    }
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let number = |name: &str| {
        let parse = |text: &str| {
            text.parse::<u64>().map_err(|_| Refusal::Malformed(format!("{name} must be a number")))
        };
        text(name).map(parse).transpose()
    };
    let theirs = number(HEADER_WIRE)?;
    if theirs != Some(u64::from(WIRE_VERSION)) {
        let theirs =
            theirs.map_or("none (is the sender a control node?)".to_owned(), |theirs| theirs.to_string());
        return Err(Refusal::WrongVersion(format!(
            "the receiver uses wire version {WIRE_VERSION}, but the message has version {theirs}; run builds with the \
             same wire version"
        )));
    }
    Ok(Envelope {
        from: number(HEADER_FROM)?.ok_or_else(|| Refusal::Malformed(format!("{HEADER_FROM} is missing")))?,
        to: number(HEADER_TO)?,
        cluster_id: text(HEADER_CLUSTER).map(str::to_owned),
    })
}
