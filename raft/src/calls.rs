//! Multiplexes small RPCs to another control node on one long-lived stream. Each RPC (a *call*) travels as numbered messages on
//! that stream, a `CallStream`.
//!
//! A separate HTTP request costs HTTP/2 headers, a stream and several wake-ups on both sides. A message on an open stream costs
//! only its bytes, and messages that are ready together share one write. Responses arrive in any order.
//!
//! There are two streams to each peer, each on its own connection. One stream carries the messages of the application, that is,
//! of the server that uses this crate. The other stream carries Raft heartbeats and read-index requests, which must not queue
//! behind the application's messages. A stream is opened on first use, and reopened after a failure or an address change.
//!
//! A call's errors have the same meaning as the errors of a separate HTTP request: [`TransportError::Unreachable`] and
//! [`TransportError::Refused`] guarantee that the call had no effect. After any other error the outcome is unknown. In
//! particular, if a stream breaks, the outcome is unknown for every call that was written to the stream and has no response yet.
//! The peer's identity and cluster are checked when the stream opens, and are fixed for the stream's lifetime.
//!
//! Votes, snapshots and requests larger than [`REQUEST_LIMIT_BYTES`] (128 KiB) each take a separate HTTP request.
//!
//! Bounds: both sides allow [`MAX_CALLS_IN_FLIGHT`] calls in flight. Responses are split into parts and interleaved, so that a
//! large response doesn't block small ones. If responses are outstanding and nothing arrives, the caller pings the peer. If the
//! pings go unanswered too, the caller closes the stream.

mod client;
mod message;
mod serve;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::runtime::Scope;
use crate::transport::{Envelope, RpcKind, Transport, TransportError};
use client::{CallStream, CloseGuard};
pub(crate) use serve::serve;

/// The maximum number of calls in flight on one stream, on either side. Further calls wait. The application's own limits are
/// lower.
const MAX_CALLS_IN_FLIGHT: usize = 8_192;
/// Larger requests would cause head-of-line blocking.
const REQUEST_LIMIT_BYTES: usize = 128 << 10;

/// Selects one of the two streams to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Latency-sensitive RPCs, which the peer handles immediately.
    Urgent,
    /// Application RPCs, whose responses may take seconds.
    App,
}

impl Lane {
    /// Returns the lane for this kind of message, or `None` if it is sent as a separate request.
    pub(crate) fn of(kind: RpcKind) -> Option<Self> {
        match kind {
            RpcKind::Append | RpcKind::ReadIndex => Some(Self::Urgent),
            RpcKind::App => Some(Self::App),
            RpcKind::Hello
            | RpcKind::Promise
            | RpcKind::Release
            | RpcKind::Join
            | RpcKind::AppendStream
            | RpcKind::Vote
            | RpcKind::PreVote
            | RpcKind::Snapshot
            | RpcKind::TransferLeader
            | RpcKind::AppStream
            | RpcKind::UrgentStream => None,
        }
    }

    /// Returns the timeout for opening the stream. It has a minimum, since the first call's timeout may be too short to ever reach
    /// a busy node.
    fn open_timeout(self, call_timeout: Duration) -> Duration {
        match self {
            // These calls' timeouts follow the round trip, of which a TLS connection takes three.
            Self::Urgent => call_timeout.clamp(Duration::from_millis(500), Duration::from_secs(2)),
            Self::App => Duration::from_secs(2),
        }
    }

    fn stream_kind(self) -> RpcKind {
        match self {
            Self::Urgent => RpcKind::UrgentStream,
            Self::App => RpcKind::AppStream,
        }
    }
}

/// Whether a stream was opened for this call or already existed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    New,
    Reused,
}

/// A node's multiplexed streams, by peer and lane.
pub(crate) struct Calls {
    transport: Arc<dyn Transport>,
    scope: Arc<Scope>,
    streams: Mutex<BTreeMap<(u64, Lane), Arc<CallStream>>>,
    /// The transport's credentials version when the streams were opened.
    credentials_version: AtomicU64,
}

impl Calls {
    pub(crate) fn new(transport: Arc<dyn Transport>, scope: Arc<Scope>) -> Self {
        Self { transport, scope, streams: Mutex::default(), credentials_version: AtomicU64::new(0) }
    }

    /// Sends a request to node `to` at `peer_url`, with the semantics of [`Transport::rpc`].
    pub(crate) async fn call(
        &self,
        to: u64,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        let lane = match Lane::of(kind) {
            Some(lane) if body.len() <= REQUEST_LIMIT_BYTES => lane,
            _ => return self.transport.rpc(peer_url, kind, envelope, body, timeout).await,
        };
        let deadline = Instant::now() + timeout;
        let (stream, origin) = self.get_or_open(to, lane, peer_url, &envelope, timeout);
        let result = stream.call(kind, body.clone(), timeout).await;
        let remaining = deadline.saturating_duration_since(Instant::now());
        // An existing stream may have been about to fail. Its error is stale and the request was not written, so retry once.
        if matches!(result, Err(TransportError::Unreachable { .. }))
            && origin == Origin::Reused
            && !remaining.is_zero()
        {
            let (another, _) = self.get_or_open(to, lane, peer_url, &envelope, timeout);
            return another.call(kind, body, remaining).await;
        }
        result
    }

    /// Returns the stream to `to`, opening it if needed.
    fn get_or_open(
        &self,
        to: u64,
        lane: Lane,
        peer_url: &str,
        envelope: &Envelope,
        call_timeout: Duration,
    ) -> (Arc<CallStream>, Origin) {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let version = self.transport.credentials_version();
        if self.credentials_version.swap(version, Ordering::Relaxed) != version {
            std::mem::take(&mut *streams).values().for_each(|existing| existing.retire());
        }
        if let Some(existing) = streams.get(&(to, lane)) {
            if existing.peer_url != peer_url {
                existing.retire();
            } else if existing.close_reason().is_none() {
                return (existing.clone(), Origin::Reused);
            }
        }
        let stream = CallStream::new(peer_url, lane);
        // Evict closed streams, which would leak if their peer is never called again.
        streams.retain(|_, existing| existing.close_reason().is_none());
        streams.insert((to, lane), stream.clone());
        let (guard, transport) = (CloseGuard(stream.clone()), self.transport.clone());
        let running = client::run(guard, transport, envelope.clone(), lane.open_timeout(call_timeout));
        drop(self.scope.spawn(running));
        (stream, Origin::New)
    }
}

#[cfg(test)]
mod tests;
