//! Multiplexes small RPCs to a peer as numbered messages on one long-lived stream (a `Conversation`).
//!
//! A separate request costs HTTP/2 headers, a stream and several wake-ups on both sides. A message on an open stream costs only
//! its bytes, and messages that are ready together share one write. There are two streams to each peer, each on its own
//! connection: one for the application, and one for RPCs that must not queue behind it (heartbeats, read indices). A stream is
//! opened on first use, and reopened after a failure or an address change. Responses arrive in any order.
//!
//! Errors mean the same as for a separate request: [`TransportError::Unreachable`] and [`TransportError::Refused`] guarantee that
//! the call had no effect. After any other error the outcome is unknown, as it is for every call written to a stream that breaks.
//! The peer's identity and cluster are checked when the stream opens, and are fixed for its lifetime.
//!
//! Bounds: both sides allow [`CALLS_AT_ONCE`] calls in flight. A request larger than [`QUESTION_LIMIT_BYTES`] is sent separately.
//! Responses are split into parts and interleaved. If responses are outstanding and nothing arrives, the caller pings the peer,
//! and then closes the stream.
//!
//! Caveat: an older build refuses multiplexed streams, and gets separate requests. The caller tries a stream again after
//! [`UNKNOWN_FOR`], since the peer may have been upgraded.

mod conversation;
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
use conversation::{Conversation, Ending};
pub(crate) use serve::serve;

/// The maximum number of calls in flight on one stream, on either side. Further calls wait. The application's own limits are
/// lower.
const CALLS_AT_ONCE: usize = 8_192;
/// Larger requests would cause head-of-line blocking.
const QUESTION_LIMIT_BYTES: usize = 128 << 10;
/// How long to wait before trying a stream again with a peer that doesn't support them.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);

/// Selects one of the two streams to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Latency-sensitive RPCs, which the peer answers immediately.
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

    /// Returns the timeout for opening the stream. It ignores the deadlines of waiting calls, which may be too short to ever
    /// reach a busy node.
    fn open_timeout(self) -> Duration {
        match self {
            Self::Urgent => Duration::from_millis(500),
            Self::App => Duration::from_secs(2),
        }
    }

    fn conversation(self) -> RpcKind {
        match self {
            Self::Urgent => RpcKind::UrgentStream,
            Self::App => RpcKind::AppStream,
        }
    }
}

/// Whether a stream was opened for this call or already existed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Begun {
    Now,
    Before,
}

/// A node's multiplexed streams, by peer and lane.
pub(crate) struct Calls {
    transport: Arc<dyn Transport>,
    scope: Arc<Scope>,
    conversations: Mutex<BTreeMap<(u64, Lane), Arc<Conversation>>>,
    /// The transport's credentials version when the streams were opened.
    credentials_version: AtomicU64,
}

impl Calls {
    pub(crate) fn new(transport: Arc<dyn Transport>, scope: Arc<Scope>) -> Self {
        Self { transport, scope, conversations: Mutex::default(), credentials_version: AtomicU64::new(0) }
    }

    /// Sends a request to node `to` at `peer_url`, with the semantics of [`Transport::rpc`].
    pub(crate) async fn ask(
        &self,
        to: u64,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        let deadline = Instant::now() + timeout;
        let left = || deadline.saturating_duration_since(Instant::now());
        let lane = Lane::of(kind).filter(|_| body.len() <= QUESTION_LIMIT_BYTES);
        if let Some(lane) = lane
            && let Some((mut conversation, begun)) = self.with(to, lane, peer_url, &envelope)
        {
            let mut answered = conversation.ask(kind, body.clone(), timeout).await;
            // An existing stream may have been about to fail. Its error is stale and the request was not written, so retry once.
            if matches!(answered, Err(TransportError::Unreachable { .. }))
                && begun == Begun::Before
                && !left().is_zero()
                && let Some((another, _)) = self.with(to, lane, peer_url, &envelope)
            {
                conversation = another;
                answered = conversation.ask(kind, body.clone(), left()).await;
            }
            let is_unknown = matches!(answered, Err(TransportError::Refused { .. }))
                && conversation.over().is_some_and(|over| over.is_unknown());
            if !is_unknown {
                return answered;
            }
            // The peer refused the stream, not this message, so the call had no effect. Fall back to a separate request.
        }
        self.transport.rpc(peer_url, kind, envelope, body, left()).await
    }

    /// Returns the stream to `to`, opening it if needed. Returns `None` if the peer doesn't support streams.
    fn with(
        &self,
        to: u64,
        lane: Lane,
        peer_url: &str,
        envelope: &Envelope,
    ) -> Option<(Arc<Conversation>, Begun)> {
        let mut conversations = self.conversations.lock().unwrap_or_else(PoisonError::into_inner);
        let version = self.transport.credentials_version();
        if self.credentials_version.swap(version, Ordering::Relaxed) != version {
            std::mem::take(&mut *conversations).values().for_each(|known| known.retire());
        }
        if let Some(known) = conversations.get(&(to, lane)) {
            if known.peer_url == peer_url {
                match known.over() {
                    None => return Some((known.clone(), Begun::Before)),
                    Some(over) if over.is_unknown() && over.at.elapsed() < UNKNOWN_FOR => return None,
                    Some(_) => {}
                }
            } else {
                known.retire();
            }
        }
        let conversation = Conversation::new(peer_url, lane);
        // Evict closed streams, which would leak if their peer is never called again.
        conversations.retain(|_, known| known.over().is_none_or(|over| over.at.elapsed() < UNKNOWN_FOR));
        conversations.insert((to, lane), conversation.clone());
        let (ending, transport) = (Ending(conversation.clone()), self.transport.clone());
        let running = conversation::run(ending, transport, envelope.clone(), lane.open_timeout());
        drop(self.scope.spawn(running));
        Some((conversation, Begun::Now))
    }
}

#[cfg(test)]
mod tests;
