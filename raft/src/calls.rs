//! Small questions to another node as numbered messages of one conversation, instead of a request each.
//!
//! A request of its own costs HTTP/2's headers, a stream and several wake-ups on both sides; a message in an open conversation
//! costs its bytes, and those that are ready together are written at once. There are two conversations to each node, each on a
//! connection of its own: one for the layer above, one for what must not wait behind that (heartbeats, read indices). They are
//! opened when first used, and again after they broke or the node's address changed. They are answered in any order.
//!
//! What a call means does not change: [`TransportError::Unreachable`] and [`TransportError::Refused`] say that nothing was done,
//! anything else leaves it open. A conversation that breaks leaves open what was written to it. The other side is asked who it is,
//! and which cluster is meant, when a conversation is opened, and both are fixed for as long as it lives.
//!
//! Bounds: [`CALLS_AT_ONCE`] on both sides; a question of more than [`QUESTION_LIMIT_BYTES`] is a request of its own; answers are
//! sent in parts, among those of others. Where answers are owed and nothing comes, the other side is pinged, then given up.
//!
//! Caveat: a build that does not know such conversations refuses them, and is sent requests, as before. It is asked again after
//! [`UNKNOWN_FOR`], since it may have been replaced by a newer one.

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

/// Calls to, and from, one node that are under way at once in a conversation; more wait. The layer above has limits of its own
/// below this.
const CALLS_AT_ONCE: usize = 8_192;
/// Larger questions would hold up those behind them.
const QUESTION_LIMIT_BYTES: usize = 128 << 10;
/// How long a node that does not know conversations is not asked for one.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);

/// Which of the two conversations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// What is answered at once, and must be.
    Urgent,
    /// The layer above's; an answer may take seconds.
    App,
}

impl Lane {
    /// In which a message of that kind goes; None: in a request of its own.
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

    /// How long opening may take, however short the deadlines of the calls that wait for it: otherwise a busy node is never reached.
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

/// When a conversation was begun.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Begun {
    Now,
    Before,
}

/// The conversations of one node, by the other node and the lane.
pub(crate) struct Calls {
    transport: Arc<dyn Transport>,
    scope: Arc<Scope>,
    conversations: Mutex<BTreeMap<(u64, Lane), Arc<Conversation>>>,
    /// That of the transport when the conversations were opened.
    credentials_version: AtomicU64,
}

impl Calls {
    pub(crate) fn new(transport: Arc<dyn Transport>, scope: Arc<Scope>) -> Self {
        Self { transport, scope, conversations: Mutex::default(), credentials_version: AtomicU64::new(0) }
    }

    /// Asks the node `to`, which is at `peer_url`, as [`Transport::rpc`] does.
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
            // It was about to end when it was joined: what ended it says nothing of now, and it took nothing from here.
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
            // Nothing was done, and it did not say so of this very message.
        }
        self.transport.rpc(peer_url, kind, envelope, body, left()).await
    }

    /// The conversation with `to`, opened where there is none; None where it knows none.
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
        // Those that nobody asks again would stay.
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
