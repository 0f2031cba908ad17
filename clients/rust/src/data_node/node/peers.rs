//! The calls between data nodes, and the HTTP client for them.
//!
//! There are two kinds: messages between the copies of a shard (docs/protocol.md), and clients' requests that are passed on to
//! the primary, with one hop. Every call has a timeout, and its caller decides what a failure means.
//!
//! Each call names the cluster and the node that it is meant for, since addresses outlive nodes ([`Addressing`]). If another node
//! refuses it, the node counts as not reached. A message is given up when it makes no progress for a while, but not because a
//! link is slow.

use std::sync::Arc;
use std::time::Duration;

use super::addressing::{Addressing, Way};
use super::moving::Moving;
use super::peer_error::{Cause, PeerError};
use crate::copies::{Messenger, Outcome};
use crate::hashing::hash_of_key;
use crate::ids::{Epoch, NodeId, Position, ShardId};
use crate::replica::Key;
use crate::replica::wire::{Answer, Request, Write};
use crate::wire::NodeAddr;
use async_trait::async_trait;
use http::{StatusCode, header};
use ruvector_cluster_security::{Credentials, Https, NodeKind, send};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A message to a copy is given up after this time without progress, in milliseconds. It is longer than the 1 s after which a
/// primary gives up on a copy, so that few messages are sent twice at a time.
const MESSAGE_IDLE_MS: u64 = 3_000;
/// Timeout of a message, even with progress, in milliseconds. A piece of 1 MiB takes so long at 17 kB/s.
const MESSAGE_TIMEOUT_MS: u64 = 60_000;
/// Timeout for connecting, in milliseconds. It usually takes far less.
const CONNECT_TIMEOUT_MS: u64 = 500;

/// `POST /peer/v1/shards/{id}/messages`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Message {
    /// The node that sends it.
    pub(super) from: NodeId,
    /// The layout of its databases; `None` from older builds.
    #[serde(default)]
    pub(super) layout: Option<LayoutHash>,
    /// The request to the copy.
    pub(super) request: Request,
}

/// `POST /peer/v1/shards/{id}/writes`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WriteCall {
    /// The layout of the databases of the node that passes the writes on; `None` from older builds.
    #[serde(default)]
    pub(super) layout: Option<LayoutHash>,
    /// The epoch that the writes were routed by.
    pub(super) epoch: Option<Epoch>,
    /// The writes, in order. Their positions are ignored.
    pub(super) writes: Vec<Write>,
}

/// Outcomes of writes, in their order.
pub(super) type WriteOutcomes = Vec<Outcome<Position>>;

/// `POST /peer/v1/shards/{id}/reads`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReadCall {
    /// The epoch that the read was routed by.
    pub(super) epoch: Option<Epoch>,
    /// The key to read.
    pub(super) key: Key,
}

/// `POST /peer/v1/search`, for shards whose primary is the called node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SearchCall<Q> {
    /// The query.
    pub(super) query: Q,
    /// The shards, and the epochs that they were routed by.
    pub(super) shards: Vec<(ShardId, Option<Epoch>)>,
}

/// The answer to `POST /peer/v1/hello`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The node's name.
    pub(super) node: NodeId,
    /// The layout of its databases, such as "vectors of 64 dimensions"; `None` from older builds.
    #[serde(default)]
    pub(super) layout: Option<String>,
}

/// The hash of a layout. Nodes with different layouts accept no writes from each other, since their databases would refuse the
/// values.
pub(super) type LayoutHash = u64;

/// The timeouts of a call.
#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// Without progress.
    idle_ms: u64,
    /// For the whole call.
    total_ms: u64,
}

impl Timeouts {
    fn total(total_ms: u64) -> Self {
        Self { idle_ms: total_ms, total_ms }
    }
}

/// The client to other data nodes; cloning is cheap.
#[derive(Clone, Debug)]
pub(super) struct Peers {
    http: reqwest::Client,
    tls: Option<Https>,
    addressing: Arc<Addressing>,
    layout: Arc<str>,
}

impl Peers {
    /// A client for a node with databases of this layout. It connects on first use, and detects dead connections.
    ///
    /// # Errors
    /// If HTTP can't be set up.
    pub(super) fn new(layout: &str) -> Result<Self, reqwest::Error> {
        Ok(Self { http: Self::connections()?, tls: None, addressing: Arc::default(), layout: layout.into() })
    }

    /// The same client with connections of its own.
    ///
    /// # Errors
    /// If HTTP can't be set up.
    pub(super) fn with_own_connections(&self) -> Result<Self, reqwest::Error> {
        Ok(Self {
            http: Self::connections()?,
            tls: self.tls.clone().map(Self::tls_connections),
            ..self.clone()
        })
    }

    /// The same over TLS, if there are credentials.
    pub(super) fn secured(self, credentials: Option<&Credentials>) -> Self {
        let tls = credentials.map(|credentials| Https::new(credentials, NodeKind::Data));
        Self { tls: tls.map(Self::tls_connections), ..self }
    }

    fn tls_connections(tls: Https) -> Https {
        tls.between_nodes().connecting(crate::resolve::shared(), Duration::from_millis(CONNECT_TIMEOUT_MS))
    }

    fn connections() -> Result<reqwest::Client, reqwest::Error> {
        reqwest::Client::builder()
            .no_proxy()
            .dns_resolver(crate::resolve::shared())
            .http2_prior_knowledge()
            .http2_keep_alive_interval(Duration::from_secs(2))
            .http2_keep_alive_timeout(Duration::from_secs(2))
            .http2_adaptive_window(true)
            .connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS))
            .build()
    }

    /// Sets the cluster that this node belongs to. From then on all calls name it.
    pub(super) fn belong_to(&self, cluster_id: &str) {
        self.addressing.belong_to(cluster_id);
    }

    /// Whether a call for `node` of `cluster_id` is meant for this node, `own`.
    pub(super) fn is_for(&self, own: &NodeId, cluster_id: &str, node: &str) -> bool {
        own.as_str() == node && self.cluster().is_some_and(|ours| *ours == *cluster_id)
    }

    /// The cluster that this node belongs to, once it is known.
    pub(super) fn cluster(&self) -> Option<Arc<str>> {
        self.addressing.cluster()
    }

    /// The layout of this node's databases.
    pub(super) fn layout(&self) -> &str {
        &self.layout
    }

    /// The hash of that layout.
    pub(super) fn layout_hash(&self) -> LayoutHash {
        hash_of_key(&self.layout)
    }

    /// Passes writes on to the primary.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(super) async fn write(
        &self,
        to: &NodeId,
        addr: &str,
        shard: ShardId,
        call: &WriteCall,
        timeout_ms: u64,
    ) -> Result<WriteOutcomes, PeerError> {
        self.post(to, addr, &format!("shards/{shard}/writes"), call, Timeouts::total(timeout_ms)).await
    }

    /// Passes a read on to the primary.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(super) async fn read(
        &self,
        to: &NodeId,
        addr: &str,
        shard: ShardId,
        call: &ReadCall,
        timeout_ms: u64,
    ) -> Result<Outcome<Write>, PeerError> {
        self.post(to, addr, &format!("shards/{shard}/reads"), call, Timeouts::total(timeout_ms)).await
    }

    /// Has the primary of some shards search them. Returns their outcomes in order.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(super) async fn search<Q: Serialize, F: DeserializeOwned>(
        &self,
        to: &NodeId,
        addr: &str,
        call: &SearchCall<Q>,
        timeout_ms: u64,
    ) -> Result<Vec<Outcome<F>>, PeerError> {
        self.post(to, addr, "search", call, Timeouts::total(timeout_ms)).await
    }

    /// Checks that the node answers at its address. One of an older build answers 404, and a busy one may answer 429. Other
    /// statuses may be a proxy's, with no node behind it.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(super) async fn greet(&self, to: &NodeId, addr: &str, timeout_ms: u64) -> Result<(), PeerError> {
        match self.post::<Hello>(to, addr, "hello", &(), Timeouts::total(timeout_ms)).await {
            Ok(Hello { node, .. }) if node != *to => Err(PeerError::NotReached(Cause::Misdirected)),
            Ok(Hello { layout: Some(theirs), .. }) if *theirs != *self.layout => {
                let ours = self.layout.clone();
                Err(PeerError::NotReached(Cause::OtherLayout { theirs, ours }))
            }
            Ok(_) | Err(PeerError::Status(StatusCode::NOT_FOUND | StatusCode::TOO_MANY_REQUESTS)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends a call to the node `to`, and reads its answer.
    async fn post<T: DeserializeOwned>(
        &self,
        to: &NodeId,
        addr: &str,
        path: &str,
        body: &impl Serialize,
        timeouts: Timeouts,
    ) -> Result<T, PeerError> {
        let body = serde_json::to_vec(body).map_err(|error| PeerError::NotReached(error.into()))?;
        let body = bytes::Bytes::from(body);
        let response = async {
            let way = self.addressing.way_to(to, addr);
            let mut answer = self.send(&way, addr, path, &body, timeouts).await?;
            if let (Way::Named(_), StatusCode::NOT_FOUND) = (&way, answer.status()) {
                // The call had no effect: it went to an older build, or to another server at that address.
                if !self.addressing.is_older(to, addr) {
                    return Err(PeerError::NotReached(Cause::Misdirected));
                }
                answer = self.send(&Way::Plain, addr, path, &body, timeouts).await?;
            }
            match answer.status() {
                StatusCode::MISDIRECTED_REQUEST => Err(PeerError::NotReached(Cause::Misdirected)),
                status if status.is_success() => {
                    if let Way::Named(_) = way {
                        self.addressing.has_proved(to, addr);
                    }
                    Ok(answer)
                }
                status => Err(PeerError::Status(status)),
            }
        };
        let failed = |error: Cause| PeerError::NoAnswer(error);
        let answered = async {
            let answer = response.await?;
            let moving = Moving::new(timeouts.idle_ms);
            moving.read(answer).await.map_err(failed)
        };
        let total = tokio::time::timeout(Duration::from_millis(timeouts.total_ms), answered).await;
        let body = total.map_err(|_| failed(Cause::Idle))??;
        serde_json::from_slice(&body).map_err(|error| failed(error.into()))
    }

    /// Sends a call once. Returns when the answer's headers have arrived.
    async fn send(
        &self,
        way: &Way,
        addr: &str,
        path: &str,
        body: &bytes::Bytes,
        timeouts: Timeouts,
    ) -> Result<reqwest::Response, PeerError> {
        let moving = Moving::new(timeouts.idle_ms);
        let request = self
            .http
            .post(format!("http://{addr}/peer/v1/{way}{path}"))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONTENT_LENGTH, body.len())
            .body(moving.body(body.clone()));
        match moving.wait_for(send(self.tls.as_ref(), request)).await {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(error)) if !error.may_be_delivered() => Err(PeerError::NotReached(error.into())),
            Some(Err(error)) => Err(PeerError::NoAnswer(error.into())),
            None => Err(PeerError::NoAnswer(Cause::Idle)),
        }
    }
}

#[async_trait]
impl Messenger for Peers {
    async fn message(
        &self,
        to: &NodeAddr,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer> {
        let message = Message { from: from.clone(), layout: Some(self.layout_hash()), request };
        let path = format!("shards/{shard}/messages");
        let timeouts = Timeouts { idle_ms: MESSAGE_IDLE_MS, total_ms: MESSAGE_TIMEOUT_MS };
        let answer = self.post(&to.node, &to.addr, &path, &message, timeouts).await;
        answer
            .inspect_err(|error: &PeerError| {
                tracing::debug!(%shard, to = %to.node, %error, "a message came to nothing");
            })
            .ok()
    }
}
