//! The transport interface between control nodes. One implementation uses HTTP/2, and the other works in memory.
//!
//! A [`Transport`] moves opaque bodies, and the receiving [`PeerHandler`] decides which messages to accept. Every message carries
//! the Raft id of its intended receiver, and a handler refuses messages for other ids. The address alone doesn't identify the
//! receiver: a node may restart at its old address with a new data directory, and so with a new Raft id.
//!
//! Caveats: calls of the method `rpc` may be reordered. The method `duplex` opens a two-way stream, whose messages are never
//! reordered. [`TransportError::Unreachable`] guarantees that the message was not delivered. After any other error, the message
//! may have been delivered.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

/// The version of the protocol between control nodes. Increment it when an older node could misunderstand a newer one.
pub const WIRE_VERSION: u32 = 1;

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RpcKind {
    /// Requests a node's identity.
    Hello,
    /// Requests a promise to join a proposed initial membership.
    Promise,
    /// Asks a proposer to release the sender from its promise.
    Release,
    /// Asks to become a member.
    Join,
    /// A single `AppendEntries` request: a heartbeat, or entries.
    Append,
    /// A stream of `AppendEntries` requests, answered in order.
    AppendStream,
    /// Requests a vote.
    Vote,
    /// Requests a pre-vote.
    PreVote,
    /// Sends a snapshot: one metadata message, then the file in chunks. Gets one response.
    Snapshot,
    /// Transfers leadership.
    TransferLeader,
    /// Requests the index that a linearizable read must wait for.
    ReadIndex,
    /// An application message.
    App,
    /// A multiplexed stream of application messages, answered in any order (see `calls.rs`).
    AppStream,
    /// A multiplexed stream of heartbeats and read-index requests, answered in any order.
    UrgentStream,
}

impl RpcKind {
    /// All kinds.
    pub const ALL: [Self; 14] = [
        Self::Hello,
        Self::Promise,
        Self::Release,
        Self::Join,
        Self::Append,
        Self::AppendStream,
        Self::Vote,
        Self::PreVote,
        Self::Snapshot,
        Self::TransferLeader,
        Self::ReadIndex,
        Self::App,
        Self::AppStream,
        Self::UrgentStream,
    ];

    /// Returns the name on the wire.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Hello => "hello",
            Self::Promise => "promise",
            Self::Release => "release",
            Self::Join => "join",
            Self::Append => "append",
            Self::AppendStream => "append-stream",
            Self::Vote => "vote",
            Self::PreVote => "pre-vote",
            Self::Snapshot => "snapshot",
            Self::TransferLeader => "transfer-leader",
            Self::ReadIndex => "read-index",
            Self::App => "app",
            Self::AppStream => "app-stream",
            Self::UrgentStream => "urgent-stream",
        }
    }

    /// Returns whether this kind is a duplex stream rather than a single request and response.
    #[must_use]
    pub fn is_conversation(self) -> bool {
        matches!(self, Self::AppendStream | Self::Snapshot | Self::AppStream | Self::UrgentStream)
    }
}

/// The sender and the receiver of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's Raft id.
    pub from: u64,
    /// The receiver's Raft id. `None` addresses whichever control node is listening.
    pub to: Option<u64>,
    /// The sender's cluster id, once it belongs to a cluster.
    pub cluster_id: Option<String>,
}

/// Why a request got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransportError {
    /// The message was certainly not delivered.
    #[error("{peer} cannot be reached: {why}")]
    Unreachable {
        /// The peer.
        peer: String,
        /// A description of the cause.
        why: String,
    },
    /// The request timed out or the connection broke. The message may have been delivered.
    #[error("{peer} did not respond: {why}")]
    NoAnswer {
        /// The peer.
        peer: String,
        /// A description of the cause.
        why: String,
    },
    /// The peer received the message and refused to process it.
    #[error("{peer} rejected the request: {refusal}")]
    Refused {
        /// The peer.
        peer: String,
        /// The reason.
        refusal: Refusal,
    },
}

/// Why a handler refuses a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[serde(tag = "code", content = "detail", rename_all = "snake_case")]
pub enum Refusal {
    /// The message is for another Raft id.
    #[error("the message is addressed to a raft id other than the receiving node's")]
    WrongNode,
    /// The sender belongs to another cluster.
    #[error("the calling node and the called node are not in the same cluster")]
    WrongCluster,
    /// The wire versions are incompatible. The text names both.
    #[error("{0}")]
    WrongVersion(String),
    /// The receiver can't decode the message.
    #[error("invalid message: {0}")]
    Malformed(String),
    /// The receiver can't process the message, for the given reason, which may be temporary.
    #[error("{0}")]
    Unable(String),
}

/// An ordered stream of messages. An error ends it.
pub type Messages = BoxStream<'static, Result<Bytes, TransportError>>;

/// Moves messages between control nodes.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sends one message and returns the response. `peer_url` is a base URL such as `http://10.0.0.1:8001`.
    ///
    /// # Errors
    /// See [`TransportError`]. Returns [`TransportError::NoAnswer`] after `timeout`.
    async fn rpc(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError>;

    /// Opens a duplex stream. Each direction is ordered, and doesn't wait for the other to end. `timeout` applies only to
    /// opening. Dropping the returned stream closes it.
    ///
    /// # Errors
    /// See [`TransportError`].
    async fn duplex(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        messages: BoxStream<'static, Bytes>,
        timeout: Duration,
    ) -> Result<Messages, TransportError>;

    /// Returns the body of `GET /v1/hello` from a seed, which is a control node's *client* address (`host:port`).
    ///
    /// # Errors
    /// See [`TransportError`].
    async fn hello(&self, seed: &str, timeout: Duration) -> Result<Bytes, TransportError>;

    /// Opens a new connection to the listener at the base URL `url`, and closes it. By default, this always succeeds.
    ///
    /// # Errors
    /// [`TransportError`], if there is no connection within `timeout`. [`TransportError::Unreachable`] means that the host
    /// has refused it, which counts as evidence that the process is gone.
    async fn test_connection(&self, _url: &str, _timeout: Duration) -> Result<(), TransportError> {
        Ok(())
    }

    /// Listens, and passes the messages that arrive to `handler`, until the returned value is dropped.
    ///
    /// # Errors
    /// When the address cannot be bound.
    async fn listen(&self, addr: SocketAddr, handler: Arc<dyn PeerHandler>) -> std::io::Result<Listening>;

    /// Returns a number that changes when the certificate is replaced. Callers then reopen their streams.
    fn credentials_version(&self) -> u64 {
        0
    }
}

/// An open listener. Dropping it closes it and drops the requests in flight.
pub struct Listening {
    /// The bound address, with the requested port or the one that the system chose.
    pub addr: SocketAddr,
    /// Closes the listener when dropped.
    _close: tokio_util::sync::DropGuard,
}

impl Listening {
    /// Creates the handle of a listener on `addr`, which dropping `close` shuts down.
    #[must_use]
    pub fn new(addr: SocketAddr, close: tokio_util::sync::DropGuard) -> Self {
        Self { addr, _close: close }
    }
}

/// Handles messages from other control nodes.
#[async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Handles one request, and returns the response.
    ///
    /// # Errors
    /// The refusal that the sender gets.
    async fn rpc(&self, kind: RpcKind, envelope: Envelope, body: Bytes) -> Result<Bytes, Refusal>;

    /// Accepts a duplex stream, and returns the stream of responses.
    ///
    /// # Errors
    /// The refusal that the sender gets.
    async fn duplex(
        &self,
        kind: RpcKind,
        envelope: Envelope,
        messages: Messages,
    ) -> Result<Messages, Refusal>;
}
