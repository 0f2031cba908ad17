//! Defines the calls between data nodes, and sends them over HTTP.
//!
//! There are two kinds of call: replication messages between the copies of a shard (crates/data-node/PROTOCOL.md), and client
//! requests that a node forwards to another copy. A request goes to that copy directly, or through one [`relay`] if the link is
//! bad. Every call has a timeout, and its caller decides what a failure means.
//!
//! A node's address may later pass to another node. So each call carries the target's cluster id and node name ([`Addressing`]).
//! If a different node has the address and rejects the call, the caller treats the target as unreachable. A replication message
//! times out when no bytes are transferred for a while, so a slow link alone doesn't cause a timeout.

mod addressing;
mod idle_timeout;
mod messenger;
pub(crate) mod name_fence;
pub(crate) mod peer_error;
pub(crate) mod reachability;
pub(crate) mod read_outcome;
pub(crate) mod relay;
mod write_call;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::hashing::{Partition, hash_of_key};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, Revision, ShardId};
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::wire::Node;

use crate::authority::{Authority, Caller};
use crate::copies::{Addressee, Outcome};
use crate::replica::fork::Fork;
use crate::replica::wire::{Request, Write};
use crate::replica::{Key, encoding};
use crate::store::NAMED_ONLY_LAYOUT;
use addressing::{Addressing, Prefix};
use http::{StatusCode, header};
use idle_timeout::IdleTimeout;
use name_fence::NameFence;
use peer_error::{Cause, PeerError};
use reachability::Reachability;
use read_outcome::ReadOutcome;
use ruvector_cluster_security::{Credentials, Https, NodeKind, PeerClient, ReceiveWindow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub(crate) use write_call::WriteCall;

/// The path prefix of other data nodes' requests.
pub const PEER_PATH: &str = "/peer/v1/";
/// The maximum size of a request body, in bytes. Other data nodes send chunks and write batches as JSON with base64 values.
pub const MAX_PEER_BODY_BYTES: usize = 64 << 20;
/// The path of a [`ConfirmCall`](crate::copies::ConfirmCall). Released builds respond with 404.
pub(crate) const CONFIRM_PATH: &str = "confirm";
/// The ends of the paths for repairs, scrubs and indexes. Released builds may respond with 404.
pub(crate) const BACKGROUND_CALLS: [&str; 6] =
    ["/rows", "/versions", "/missing", "/supply", "/index", "/index-part"];
/// Timeout for connecting, in milliseconds. It usually takes far less.
const CONNECT_TIMEOUT_MS: u64 = 500;
/// The timeout for looking up a node in the control cluster, in milliseconds. It is below the 1 s after which a primary drops an
/// unresponsive copy.
const LOOK_UP_TIMEOUT_MS: u64 = 500;

/// `POST /peer/v1/shards/{id}/messages`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The node that sends it.
    pub(crate) from: NodeId,
    /// The intended receiver; `None` from older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) to: Option<Addressee>,
    /// The layout of its databases; `None` from older builds.
    #[serde(default)]
    pub(crate) layout: Option<LayoutHash>,
    /// The sender understands placeholders in a chunk. Older builds would take them for deletes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) placeholders: bool,
    /// The forks of the primary's log, with `adopt`, `align` and `open`. 0.1.17 sends none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) forks: Vec<Fork>,
    /// The request to the copy.
    pub(crate) request: Request,
}

/// Outcomes of writes, in their order.
pub(crate) type WriteOutcomes = Vec<Outcome<Position>>;

/// Which copies may serve a read or a search. Released builds ignore this field, and serve only as the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Consistency {
    /// Only the primary, once the other copies have confirmed its epoch.
    #[default]
    Linearizable,
    /// Any in-sync copy.
    Stale,
}

impl Consistency {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// `POST /peer/v1/shards/{id}/reads`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadCall {
    /// The epoch that the read was routed by.
    pub(crate) epoch: Option<Epoch>,
    /// The key to read.
    pub(crate) key: Key,
    /// The name that the client used. Absent for `default`, unless that was an alias.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<NameFence>,
    /// Which copies may serve it.
    #[serde(default, skip_serializing_if = "Consistency::is_default")]
    pub(crate) consistency: Consistency,
    /// On whose authority the call runs. Absent in an open cluster, and from 0.1.17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authority: Option<Authority>,
}

/// `POST /peer/v1/search`, for shards that the called node can serve.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchCall<Q> {
    /// The query.
    pub(crate) query: Q,
    /// Limits the query to these keys. Older builds would ignore this field, but hold no partitioned shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partition: Option<Partition>,
    /// The shards, and the epochs that they were routed by.
    pub(crate) shards: Vec<(ShardId, Option<Epoch>)>,
    /// The number of cuts that the caller knows for each of these shards that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) cuts: BTreeMap<ShardId, usize>,
    /// Which copies may serve it.
    #[serde(default, skip_serializing_if = "Consistency::is_default")]
    pub(crate) consistency: Consistency,
    /// The shards that another copy can serve if this node's is cold. Older builds ignore this field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) if_warm: BTreeSet<ShardId>,
    /// The search doesn't wait long for a copy that can't serve yet. Older builds ignore this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) partial: bool,
    /// The result decides what a request writes, so only a shard that takes writes may respond. Older builds ignore this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) for_write: bool,
    /// The name that the client used. Absent for `default`, unless that was an alias.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<NameFence>,
    /// The database layout of the calling node; `None` from older builds.
    #[serde(default)]
    pub(crate) layout: Option<LayoutHash>,
    /// On whose authority the call runs. Absent in an open cluster, and from 0.1.17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authority: Option<Authority>,
}

/// The response to `POST /peer/v1/hello`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The node's name.
    pub(crate) node: NodeId,
    /// The layout of its databases, such as "vectors of 64 dimensions"; `None` from older builds.
    #[serde(default)]
    pub(crate) layout: Option<String>,
    /// The request's body, if that is a string. It makes the response as large as the request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) padding: String,
}

/// The hash of a layout. Nodes with different layouts accept no writes from each other, since their databases would refuse the
/// values.
pub(crate) type LayoutHash = u64;

/// The timeouts of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// Without progress.
    pub(crate) idle_ms: u64,
    /// For the whole call.
    pub(crate) total_ms: u64,
}

impl Timeouts {
    fn total(total_ms: u64) -> Self {
        Self { idle_ms: total_ms, total_ms }
    }
}

/// The client to other data nodes; cloning is cheap.
#[derive(Clone)]
pub(crate) struct Peers {
    http: PeerClient,
    tls: Option<Https>,
    /// Set in a secure cluster.
    pub(crate) credentials: Option<Credentials>,
    addressing: Arc<Addressing>,
    /// Set by [`Peers::follow`].
    cluster: Arc<OnceLock<(ControlClient, MapCache)>>,
    /// Set by [`Peers::send_forks`].
    forks: Arc<OnceLock<messenger::ForkSource>>,
    layout: Arc<str>,
    /// Set if calls may go through relays.
    relays: Option<Reachability>,
    /// A clone whose connections carry only the probes of round trips. It is created on first use.
    for_round_trips: Arc<OnceLock<Option<Self>>>,
}

impl Peers {
    /// Creates a client for a node with this database layout. It connects on first use, and detects dead connections.
    ///
    /// # Errors
    /// If HTTP can't be set up.
    pub(crate) fn new(layout: &str) -> Result<Self, reqwest::Error> {
        let (addressing, cluster) = Default::default();
        Ok(Self {
            http: Self::connections()?,
            tls: None,
            credentials: None,
            addressing,
            cluster,
            forks: Arc::default(),
            layout: layout.into(),
            relays: None,
            for_round_trips: Arc::default(),
        })
    }

    /// Gives this client and its clones the control cluster and its map, by which they recognize a downgraded node.
    pub(crate) fn follow(&self, control: ControlClient, map: MapCache) {
        self.cluster.get_or_init(|| (control, map));
    }

    fn map_revision(&self) -> Revision {
        let version = self.cluster.get().and_then(|(_, map)| map.version());
        version.map_or(Revision(0), |version| version.revision)
    }

    /// Whether the last attempt to update the map has failed.
    fn is_cut_off(&self) -> bool {
        self.cluster.get().is_some_and(|(_, map)| map.freshness().last_error.is_some())
    }

    async fn look_up(&self, node: &NodeId) -> Option<Node> {
        let (control, _) = self.cluster.get()?;
        let call = Call::get(format!("/v1/nodes/{node}")).query("consistency", "stale");
        let read = control.send(&call.within(LOOK_UP_TIMEOUT_MS, LOOK_UP_TIMEOUT_MS)).await;
        read.inspect_err(
            |error| tracing::debug!(%node, %error, "cannot look up the data node in the control cluster"),
        )
        .ok()
        .map(|answered| answered.body)
    }

    /// Returns a clone for clients' requests. It has a separate connection pool, and uses the relays of `reachability`.
    ///
    /// # Errors
    /// If HTTP can't be set up.
    pub(crate) fn for_clients(&self, reachability: Reachability) -> Result<Self, reqwest::Error> {
        Ok(Self {
            http: Self::connections()?,
            tls: self.tls.clone().map(Self::tls_connections),
            relays: Some(reachability),
            for_round_trips: Arc::default(),
            ..self.clone()
        })
    }

    /// Enables TLS, if there are credentials.
    pub(crate) fn secured(self, credentials: Option<&Credentials>) -> Self {
        let tls = credentials.map(|credentials| Https::new(credentials, NodeKind::Data));
        Self { tls: tls.map(Self::tls_connections), credentials: credentials.cloned(), ..self }
    }

    /// Returns the authority for a call on behalf of `caller`. Returns `None` in an open cluster.
    pub(crate) fn authority_of(&self, caller: &Caller) -> Option<Authority> {
        Some(caller.authority(self.credentials.as_ref()?))
    }

    fn tls_connections(tls: Https) -> Https {
        tls.between_nodes().connecting(
            ruvector_cluster_protocol::resolve::shared(),
            Duration::from_millis(CONNECT_TIMEOUT_MS),
        )
    }

    fn connections() -> Result<PeerClient, reqwest::Error> {
        let resolver = ruvector_cluster_protocol::resolve::shared();
        PeerClient::new(Some(resolver), Duration::from_millis(CONNECT_TIMEOUT_MS), ReceiveWindow::Adaptive)
    }

    /// Sets the cluster that this node belongs to. From then on all calls name it.
    pub(crate) fn set_cluster(&self, cluster_id: &str) {
        self.addressing.set_cluster(cluster_id);
    }

    /// Whether a call to `node` in `cluster_id` is addressed to this node, `own`.
    pub(crate) fn is_for(&self, own: &NodeId, cluster_id: &str, node: &str) -> bool {
        own.as_str() == node && self.cluster().is_some_and(|ours| *ours == *cluster_id)
    }

    /// Returns the cluster that this node belongs to, once it is known.
    pub(crate) fn cluster(&self) -> Option<Arc<str>> {
        self.addressing.cluster()
    }

    /// Returns the layout of this node's databases of `default`. Returns `None` if the node holds only named collections.
    pub(crate) fn layout(&self) -> Option<&str> {
        Some(&*self.layout).filter(|layout| *layout != NAMED_ONLY_LAYOUT)
    }

    /// Returns the hash of this node's layout.
    pub(crate) fn layout_hash(&self) -> Option<LayoutHash> {
        self.layout().map(hash_of_key)
    }

    /// Forwards writes to the primary.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(crate) async fn write(
        &self,
        to: &NodeId,
        addr: &str,
        shard: ShardId,
        call: &WriteCall,
        timeout_ms: u64,
    ) -> Result<WriteOutcomes, PeerError> {
        self.post(to, addr, &format!("shards/{shard}/writes"), call, Timeouts::total(timeout_ms)).await
    }

    /// Forwards a read.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(crate) async fn read(
        &self,
        to: &NodeId,
        addr: &str,
        shard: ShardId,
        call: &ReadCall,
        timeout_ms: u64,
    ) -> Result<Outcome<Write>, PeerError> {
        Ok(self.read_with_damage(to, addr, shard, call, timeout_ms).await?.into_parts().0)
    }

    /// Like [`Peers::read`], but also learns whether the row is damaged.
    pub(crate) async fn read_with_damage(
        &self,
        to: &NodeId,
        addr: &str,
        shard: ShardId,
        call: &ReadCall,
        timeout_ms: u64,
    ) -> Result<ReadOutcome<Write>, PeerError> {
        self.post(to, addr, &format!("shards/{shard}/reads"), call, Timeouts::total(timeout_ms)).await
    }

    /// Asks a node to search some of its shards. Returns their outcomes in order.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(crate) async fn search<Q: Serialize, F: DeserializeOwned>(
        &self,
        to: &NodeId,
        addr: &str,
        call: &SearchCall<Q>,
        timeout_ms: u64,
    ) -> Result<Vec<ReadOutcome<F>>, PeerError> {
        let body = serde_json::to_vec(call).map_err(|error| PeerError::NotReached(error.into()))?;
        self.post_json(to, addr, "search", body, Timeouts::total(timeout_ms)).await
    }

    /// Checks that the node responds at its address. 404 (an older build) and 429 (a busy node) count as success. Other error
    /// statuses may come from a proxy with no node behind it.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(crate) async fn probe(
        &self,
        to: &NodeId,
        addr: &str,
        padding_bytes: usize,
        timeout_ms: u64,
    ) -> Result<(), PeerError> {
        match self
            .post::<Hello>(to, addr, "hello", &" ".repeat(padding_bytes), Timeouts::total(timeout_ms))
            .await
        {
            Ok(Hello { node, .. }) if node != *to => Err(PeerError::NotReached(Cause::Misdirected)),
            Ok(Hello { layout: Some(theirs), .. }) if self.layout().is_some_and(|ours| ours != theirs) => {
                let ours = self.layout.clone();
                Err(PeerError::NotReached(Cause::OtherLayout { theirs, ours }))
            }
            Ok(_) | Err(PeerError::Status(StatusCode::NOT_FOUND | StatusCode::TOO_MANY_REQUESTS)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends one of this crate's calls to the node `to`, and reads its response.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        to: &NodeId,
        addr: &str,
        path: &str,
        body: &impl Serialize,
        timeouts: Timeouts,
    ) -> Result<T, PeerError> {
        let mut json = Vec::new();
        encoding::to_json(&mut json, body).map_err(|error| PeerError::NotReached(error.into()))?;
        self.post_json(to, addr, path, json, timeouts).await
    }

    async fn post_json<T: DeserializeOwned>(
        &self,
        to: &NodeId,
        addr: &str,
        path: &str,
        body: Vec<u8>,
        timeouts: Timeouts,
    ) -> Result<T, PeerError> {
        let response = match self.relays.as_ref().and_then(|relays| relays.relay_for(to, addr)) {
            // Boxed, so that this rare path doesn't enlarge the future of every call.
            Some(relay) => Box::pin(self.post_through(&relay, to, path, body.into(), timeouts)).await?,
            None => self.post_directly(to, addr, path, body.into(), timeouts).await?,
        };
        serde_json::from_slice(&response).map_err(|error| PeerError::NoAnswer(error.into()))
    }

    async fn post_directly(
        &self,
        to: &NodeId,
        addr: &str,
        path: &str,
        body: bytes::Bytes,
        timeouts: Timeouts,
    ) -> Result<bytes::Bytes, PeerError> {
        // A build that knows named calls may still lack these.
        let is_optional = path == CONFIRM_PATH
            || path.starts_with(relay::RELAY_PATH)
            || BACKGROUND_CALLS.iter().any(|call| path.ends_with(call));
        let response = async {
            let (mut prefix, revision) = (self.addressing.prefix_for(to, addr), self.map_revision());
            let mut answer = self.send(&prefix, addr, path, &body, timeouts).await?;
            if prefix != Prefix::Plain && answer.status() == StatusCode::NOT_FOUND && !is_optional {
                // The call had no effect: it went to an older build, or to another server at that address.
                let stays_older = self.is_cut_off() && self.addressing.stays_older(to, addr);
                if !stays_older && !self.addressing.is_older(to, addr, Box::pin(self.look_up(to))).await {
                    return Err(PeerError::NotReached(Cause::Misdirected));
                }
                prefix = Prefix::Plain;
                answer = self.send(&prefix, addr, path, &body, timeouts).await?;
            }
            match answer.status() {
                StatusCode::MISDIRECTED_REQUEST => Err(PeerError::NotReached(Cause::Misdirected)),
                status if status.is_success() => {
                    if prefix != Prefix::Plain {
                        self.addressing.answered_named(to, revision);
                    }
                    Ok(answer)
                }
                status => Err(PeerError::Status(status)),
            }
        };
        let failed = |error: Cause| PeerError::NoAnswer(error);
        let answered = async {
            let answer = response.await?;
            let idle_timeout = IdleTimeout::new(timeouts.idle_ms);
            idle_timeout.read(answer).await.map_err(failed)
        };
        let total = tokio::time::timeout(Duration::from_millis(timeouts.total_ms), answered).await;
        total.map_err(|_| failed(Cause::Idle))?
    }

    /// Sends a call once. Returns when the response headers have arrived.
    async fn send(
        &self,
        prefix: &Prefix,
        addr: &str,
        path: &str,
        body: &bytes::Bytes,
        timeouts: Timeouts,
    ) -> Result<reqwest::Response, PeerError> {
        let idle_timeout = IdleTimeout::new(timeouts.idle_ms);
        let request = self
            .http
            .post(format!("http://{addr}/peer/v1/{prefix}{path}"))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONTENT_LENGTH, body.len())
            .body(idle_timeout.body(body.clone()));
        match idle_timeout.wait_for(self.http.send(self.tls.as_ref(), request)).await {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(error)) if !error.may_be_delivered() => Err(PeerError::NotReached(error.into())),
            Some(Err(error)) => Err(PeerError::NoAnswer(error.into())),
            None => Err(PeerError::NoAnswer(Cause::Idle)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stale_reads_differ_from_those_of_released_builds() {
        let released = r#"{"epoch":3,"key":"a"}"#;
        let mut call: ReadCall = serde_json::from_str(released).unwrap();
        assert_eq!(call.consistency, Consistency::Linearizable);
        assert_eq!(serde_json::to_string(&call).unwrap(), released);
        call.consistency = Consistency::Stale;
        assert_eq!(serde_json::to_string(&call).unwrap(), r#"{"epoch":3,"key":"a","consistency":"stale"}"#);
    }
}
