//! Implements the [`Transport`] between control nodes on HTTP/2. Connections start as HTTP/2 ("prior knowledge"), without an
//! upgrade from HTTP/1.1. The server uses axum, and the client is a [`PeerClient`].
//!
//! Every message is a POST to `/peer/v1/<kind>`. Headers carry the version of this protocol (the *wire version*), the sender, the
//! receiver and the cluster id. A two-way (*duplex*) stream is a single long-lived POST. The request body and the response body
//! of that POST are open at the same time, and both carry length-prefixed messages. A receiver that refuses a message responds
//! with 409, with the reason as JSON.
//!
//! Invariants:
//! - Heartbeats, votes and read-index requests have a connection of their own, the *urgent* one. So they never queue behind log
//!   entries, snapshots or application traffic.
//! - A task that serves an API client never uses the urgent connection. A connection stays on the tokio runtime that first used
//!   it. So if such a task opened the urgent connection, heartbeats would run on the runtime that serves API clients, where
//!   client load could delay them.
//! - If several messages for a stream are ready at the same time, they share one write.
//! - A message whose wire version differs from the receiver's is refused before its body is read.
//! - Body sizes are bounded.
//!
//! Caveat: closing the listener aborts the requests in flight, as a crash would.

mod framing;
mod server;

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use reqwest::dns::Resolve;
use reqwest::{RequestBuilder, Response, StatusCode};
use ruvector_cluster_process::serving::Tls;
use ruvector_cluster_security::unstable::with_causes;
use ruvector_cluster_security::{Credentials, Gate, Https, NodeKind, PeerClient, ReceiveWindow, SendError};

use crate::transport::{
    Envelope, Listening, Messages, PeerHandler, Refusal, RpcKind, Transport, TransportError, WIRE_VERSION,
};

/// The wire version's header.
const HEADER_WIRE: &str = "x-ruvector-wire";
/// The sender's Raft id.
const HEADER_FROM: &str = "x-ruvector-from";
/// The receiver's Raft id.
const HEADER_TO: &str = "x-ruvector-to";
/// The sender's cluster.
const HEADER_CLUSTER: &str = "x-ruvector-cluster";

/// The maximum message size. An append request holds at most a few MiB of entries, and a snapshot chunk is smaller.
const MESSAGE_LIMIT_BYTES: usize = 64 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The HTTP/2 transport.
pub struct HttpTransport {
    /// Never used for a request that a client caused.
    urgent: Pool,
    entries: Pool,
    calls: Pool,
    /// Carries large or rare messages, and requests caused by clients.
    bulk: Pool,
    credentials: Option<Credentials>,
    /// Admits the peers that connect without TLS.
    gate: Gate,
    /// Ensures that a seed's refusal of this node is logged only once.
    refused: Once,
}

/// One connection to each peer.
struct Pool {
    plain: PeerClient,
    tls: Option<Https>,
}

impl Pool {
    async fn send(&self, peer: &str, request: RequestBuilder) -> Result<Response, TransportError> {
        self.plain.send(self.tls.as_ref(), request).await.map_err(|error| failed(peer, error))
    }
}

impl HttpTransport {
    /// Creates a plaintext transport. Connections are opened on first use.
    ///
    /// # Errors
    /// When the HTTP client cannot be set up.
    pub fn new() -> Result<Self, reqwest::Error> {
        Self::over(None)
    }

    /// Creates a plaintext transport that resolves host names with `resolver`.
    ///
    /// # Errors
    /// As [`HttpTransport::new`].
    pub fn resolving(resolver: Arc<dyn Resolve>) -> Result<Self, reqwest::Error> {
        Self::over(Some(resolver))
    }

    /// Creates a TLS transport. Until security is enforced, it falls back to plaintext for nodes without TLS.
    ///
    /// # Errors
    /// As [`HttpTransport::new`].
    pub fn secure(resolver: Arc<dyn Resolve>, credentials: &Credentials) -> Result<Self, reqwest::Error> {
        let mut secure =
            Self { credentials: Some(credentials.clone()), ..Self::resolving(resolver.clone())? };
        for pool in [&mut secure.urgent, &mut secure.entries, &mut secure.calls, &mut secure.bulk] {
            let tls = Https::new(credentials, NodeKind::Control).between_nodes();
            pool.tls = Some(tls.connecting(resolver.clone(), CONNECT_TIMEOUT));
        }
        Ok(secure)
    }

    /// Accepts plaintext messages from the callers that `gate` admits, instead of only from loopback.
    #[must_use]
    pub fn behind(self, gate: Gate) -> Self {
        Self { gate, ..self }
    }

    fn over(resolver: Option<Arc<dyn Resolve>>) -> Result<Self, reqwest::Error> {
        let client = || {
            PeerClient::new(resolver.clone(), CONNECT_TIMEOUT, ReceiveWindow::Fixed)
                .map(|plain| Pool { plain, tls: None })
        };
        Ok(Self {
            urgent: client()?,
            entries: client()?,
            calls: client()?,
            bulk: client()?,
            credentials: None,
            gate: Gate::default(),
            refused: Once::new(),
        })
    }

    /// Sends a message, and returns once the peer has accepted it.
    async fn post(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: &Envelope,
        body: reqwest::Body,
    ) -> Result<Response, TransportError> {
        let pool = match kind {
            RpcKind::AppendStream => &self.entries,
            RpcKind::AppStream => &self.calls,
            RpcKind::Snapshot
            | RpcKind::App
            | RpcKind::Hello
            | RpcKind::Promise
            | RpcKind::Release
            | RpcKind::Join => &self.bulk,
            RpcKind::Append
            | RpcKind::Vote
            | RpcKind::PreVote
            | RpcKind::TransferLeader
            | RpcKind::ReadIndex
            | RpcKind::UrgentStream => &self.urgent,
        };
        let mut request = pool
            .plain
            .post(format!("{}/peer/v1/{}", peer_url.trim_end_matches('/'), kind.name()))
            .header(HEADER_WIRE, WIRE_VERSION)
            .header(HEADER_FROM, envelope.from);
        if let Some(to) = envelope.to {
            request = request.header(HEADER_TO, to);
        }
        if let Some(cluster_id) = &envelope.cluster_id {
            request = request.header(HEADER_CLUSTER, cluster_id);
        }
        accepted(peer_url, pool.send(peer_url, request.body(body)).await?).await
    }
}

fn failed(peer: &str, error: impl Into<SendError>) -> TransportError {
    let error = error.into();
    let why = with_causes(&error);
    let peer = peer.to_owned();
    if error.may_be_delivered() {
        TransportError::NoAnswer { peer, why }
    } else {
        TransportError::Unreachable { peer, why }
    }
}

/// A listener that closes during the handshake resets the connection.
fn is_refusal(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&cause| cause.source());
    let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset))
}

fn timed_out(peer: &str) -> TransportError {
    TransportError::NoAnswer { peer: peer.to_owned(), why: "the request timed out".to_owned() }
}

async fn accepted(peer: &str, response: Response) -> Result<Response, TransportError> {
    match response.status() {
        StatusCode::OK => Ok(response),
        StatusCode::CONFLICT => {
            let body = response.bytes().await.map_err(|error| failed(peer, error))?;
            let refusal = serde_json::from_slice(&body)
                .unwrap_or_else(|_| Refusal::Unable("cannot parse the reason in the response".to_owned()));
            Err(TransportError::Refused { peer: peer.to_owned(), refusal })
        }
        StatusCode::FORBIDDEN => {
            let why = response.text().await.map_err(|error| failed(peer, error))?;
            Err(TransportError::NoAnswer { peer: peer.to_owned(), why })
        }
        // Only a refusal guarantees that the request had no effect. A closing listener aborts requests that it has started.
        status => {
            Err(TransportError::NoAnswer { peer: peer.to_owned(), why: format!("HTTP status {status}") })
        }
    }
}

#[async_trait]
impl Transport for HttpTransport {
    async fn rpc(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        let exchange = async {
            let response = self.post(peer_url, kind, &envelope, body.into()).await?;
            response.bytes().await.map_err(|error| failed(peer_url, error))
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| timed_out(peer_url))?
    }

    async fn duplex(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        messages: BoxStream<'static, Bytes>,
        timeout: Duration,
    ) -> Result<Messages, TransportError> {
        let messages = messages.map(Ok::<_, std::convert::Infallible>).boxed();
        let body = reqwest::Body::wrap_stream(framing::frames(messages));
        let opening = self.post(peer_url, kind, &envelope, body);
        let response = tokio::time::timeout(timeout, opening).await.map_err(|_| timed_out(peer_url))??;
        let peer = peer_url.to_owned();
        let bytes = response.bytes_stream().map_err(move |error| failed(&peer, error));
        Ok(framing::messages(peer_url.to_owned(), bytes.boxed()))
    }

    async fn hello(&self, seed: &str, timeout: Duration) -> Result<Bytes, TransportError> {
        // The client listener also accepts HTTP/1.1, but HTTP/2 with prior knowledge works on both listeners.
        let exchange = async {
            let request = self.bulk.plain.get(format!("http://{seed}/v1/hello"));
            let response = self.bulk.send(seed, request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                let body = response.bytes().await.map_err(|error| failed(seed, error))?;
                let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                let why = problem["detail"].as_str().unwrap_or("no reason").to_owned();
                let remedy = "start this node with the cluster's current --security-dir or certificate, and check its clock";
                self.refused.call_once(|| {
                    tracing::warn!(seed, why, "a seed enforces security and rejected this node; {remedy}")
                });
                return Err(TransportError::NoAnswer { peer: seed.to_owned(), why });
            }
            if response.status() == StatusCode::FORBIDDEN {
                let remedy = "add this node to that seed's seeds, or set `insecure_listen` there if the network is trusted";
                self.refused
                    .call_once(|| tracing::warn!(seed, "a seed doesn't serve this node's address; {remedy}"));
            }
            if response.status() == StatusCode::NOT_FOUND {
                let refusal =
                    Refusal::Unable("GET /v1/hello returned 404, so this is not a control node".to_owned());
                return Err(TransportError::Refused { peer: seed.to_owned(), refusal });
            }
            accepted(seed, response).await?.bytes().await.map_err(|error| failed(seed, error))
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| timed_out(seed))?
    }

    async fn test_connection(&self, url: &str, timeout: Duration) -> Result<(), TransportError> {
        let connecting = tokio::time::timeout(timeout, self.bulk.plain.test_connection(url));
        connecting.await.map_err(|_| timed_out(url))?.map_err(|error| match &error {
            SendError::NotSent(cause) if is_refusal(cause.as_ref()) => failed(url, error),
            // A name that doesn't resolve, or a lack of file descriptors, says nothing about the listener.
            _ => TransportError::NoAnswer { peer: url.to_owned(), why: error.to_string() },
        })
    }

    async fn listen(&self, addr: SocketAddr, handler: Arc<dyn PeerHandler>) -> io::Result<Listening> {
        server::listen(addr, self.credentials.clone().map(Tls::ForControlNodes), self.gate.clone(), handler)
            .await
    }

    fn credentials_version(&self) -> u64 {
        self.credentials.as_ref().map_or(0, Credentials::version)
    }
}

#[cfg(test)]
mod tests;
