//! A transport that delays the messages of another one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::transport::{Envelope, Listening, Messages, PeerHandler, RpcKind, Transport, TransportError};

/// The round trip of each node's links, by peer URL. A link has the longer round trip of its two ends.
pub(super) type RoundTrips = Arc<Mutex<BTreeMap<String, Duration>>>;

#[derive(Clone)]
pub(super) struct Delayed {
    inner: Arc<dyn Transport>,
    own_url: String,
    round_trips: RoundTrips,
    connections: Arc<Mutex<BTreeSet<(String, &'static str)>>>,
}

impl Delayed {
    pub(super) fn new(inner: Arc<dyn Transport>, own_url: String, round_trips: RoundTrips) -> Self {
        Self { inner, own_url, round_trips, connections: Arc::default() }
    }

    fn one_way(&self, peer_url: &str) -> Duration {
        let round_trips = self.round_trips.lock().unwrap();
        round_trips.get(peer_url).max(round_trips.get(&self.own_url)).copied().unwrap_or_default() / 2
    }

    /// Delays a request and its response. The first request on a connection also waits for the TCP and TLS handshakes.
    async fn exchange<T>(
        &self,
        (peer_url, kind, timeout): (&str, RpcKind, Duration),
        request: impl Future<Output = Result<T, TransportError>>,
    ) -> Result<T, TransportError> {
        let pool = match kind {
            RpcKind::Vote | RpcKind::PreVote | RpcKind::TransferLeader | RpcKind::UrgentStream => "urgent",
            RpcKind::AppendStream | RpcKind::AppStream => kind.name(),
            _ => "bulk",
        };
        let connection = (peer_url.to_owned(), pool);
        let delayed = async {
            if !self.connections.lock().unwrap().contains(&connection) {
                sleep(self.one_way(peer_url) * 4).await;
                self.connections.lock().unwrap().insert(connection);
            }
            sleep(self.one_way(peer_url)).await;
            let response = request.await;
            sleep(self.one_way(peer_url)).await;
            response
        };
        let timed_out = TransportError::NoAnswer { peer: peer_url.to_owned(), why: "timed out".to_owned() };
        tokio::time::timeout(timeout, delayed).await.unwrap_or(Err(timed_out))
    }

    /// Delays each item, in order, and without limiting how many are in flight.
    fn stream<T: Send + 'static>(
        &self,
        peer_url: &str,
        mut items: BoxStream<'static, T>,
    ) -> BoxStream<'static, T> {
        let (send, in_flight) = tokio::sync::mpsc::unbounded_channel();
        let (this, peer_url) = (self.clone(), peer_url.to_owned());
        tokio::spawn(async move {
            while let Some(item) = tokio::select! { item = items.next() => item, () = send.closed() => None }
            {
                send.send((Instant::now() + this.one_way(&peer_url), item)).ok();
            }
        });
        let deliver = |(due, item)| async move {
            sleep_until(due).await;
            item
        };
        UnboundedReceiverStream::new(in_flight).then(deliver).boxed()
    }
}

#[async_trait]
impl Transport for Delayed {
    async fn rpc(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        self.exchange((peer_url, kind, timeout), self.inner.rpc(peer_url, kind, envelope, body, timeout))
            .await
    }

    async fn duplex(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        messages: BoxStream<'static, Bytes>,
        timeout: Duration,
    ) -> Result<Messages, TransportError> {
        let opening = self.inner.duplex(peer_url, kind, envelope, self.stream(peer_url, messages), timeout);
        let responses = self.exchange((peer_url, kind, timeout), opening).await?;
        Ok(self.stream(peer_url, responses))
    }

    async fn hello(&self, seed: &str, timeout: Duration) -> Result<Bytes, TransportError> {
        self.inner.hello(seed, timeout).await
    }

    async fn listen(&self, addr: SocketAddr, handler: Arc<dyn PeerHandler>) -> std::io::Result<Listening> {
        self.inner.listen(addr, handler).await
    }
}
