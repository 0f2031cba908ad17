//! Implements a data node, except for two parts. You supply a shard's database ([`ShardStore`]) and an HTTP server.
//!
//! ```text
//!   clients ---> your server ---> DataNode::try_write, try_read, ... -----.
//!   other nodes -> your server -> DataNode::answer_peer                   |
//!                                                                         v
//!   control nodes <--- agent ---> copies <--- gateway ---> primaries on other nodes
//!                                   |
//!                                journal ---> your ShardStore
//! ```
//!
//! The rest of the node consists of these components:
//! - The *agent* talks to the control nodes. It renews the lease, and passes assignments to the copies.
//! - The *gateway* routes each client request using the cached map. If this node is the shard's primary, the gateway executes the
//!   request on the local copy. Otherwise it forwards the request to the primary over HTTP/2. A stale read or search
//!   goes to any in-sync copy.
//! - The *copies* replicate writes. Each copy stores its data in a `Kept`, the type that puts a write-ahead journal in front of
//!   your `ShardStore`.
//!
//! [`DataNode::open`] opens the data directory and all copies in it. [`NodeTask::run`] registers the node and renews its lease
//! while your server runs. This crate does the rest: routing, replication, data transfer, fencing and reports.
//!
//! Your server must pass `POST /peer/v1/...` to [`DataNode::answer_peer`]. On those paths, the server must accept cleartext
//! HTTP/2 with prior knowledge (without an upgrade from HTTP/1.1), since nodes multiplex their messages over one connection.
//!
//! Invariant: every response from a copy goes through [`Copies`](crate::copies::Copies), the type that runs the node's copies.
//! There, the copy's replication state machine has to approve the response. For a linearizable read, the shard's other copies
//! must have confirmed that this node is still the primary.
//!
//! A node opened with [`DataNode::open`] authenticates nobody. It serves the same callers as its control nodes, which is only
//! loopback unless they have `--insecure-listen`. [`DataNode::open_secure`] adds TLS and role-based authorization
//! (docs/operating/security.md).

mod admission;
mod collection_handle;
pub(crate) mod collection_metrics;
pub(crate) mod handler_node;
mod host;
mod link_checks;
mod monitoring;
mod opening;
mod partition_names;
pub(crate) mod persisting_host;
pub(crate) mod raw_rows;
mod readiness;
mod serve;
mod shutdown;
mod starting;
mod task;
mod write_ids;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use prometheus_client::metrics::histogram::Histogram;
use ruvector_cluster_protocol::control::{ControlClient, ControlError};
use ruvector_cluster_protocol::gossip::{GossipConfig, Me, Reach};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId, Thousandths};
use ruvector_cluster_protocol::router::Router;
use ruvector_cluster_protocol::wire::RegisterRequest;
use ruvector_cluster_security::{Credentials, Gate, redact};

use crate::agent::{AgentError, HostError, LeaseWatch};
use crate::audience::NodeAudience;
pub use crate::authority::Caller;
use crate::copies::CopySize;
use crate::replica::input::ClientWrite;
use crate::replica::{Key, Status, Value};
use crate::security::NodeSecurity;
pub use crate::security::{CertificateFiles, SecurityConfig};

pub use crate::disk::sectors::read_around_bad_sectors;
use crate::gateway::Gateway;
use crate::gateway::fence::Scope;
pub use crate::gateway::limits::ReceivedBody;
pub use crate::gateway::request_error::{BatchError, GatewayError, Misdirected, RequestError};
pub use crate::gateway::{HOLD_MS, MAX_VALUE_BYTES, PointRead, SearchOptions, Searched};
use crate::peers::Peers;
pub use crate::peers::{MAX_PEER_BODY_BYTES, PEER_PATH};
pub use crate::storage::dir::{DataDir, DataDirError, Identity};
pub use crate::storage::journaled::Kept;
use crate::storage::node_store::NodeCopies;
pub use crate::storage::open_files::raise_open_files;
pub use crate::store::damage::Damage;
pub use crate::store::index::{IndexStatus, ShardIndex};
pub use crate::store::row::{Row, Space, Stamp, StoreFault};
pub use crate::store::search_fault::SearchFault;
pub use crate::store::{NAMED_ONLY_LAYOUT, ShardStore, View};
pub use crate::system_memory::set_memory_limit;
pub use opening::OpenError;
pub use task::NodeTask;

/// The configuration of a data node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name. The data directory is bound to it.
    pub node_id: NodeId,
    /// The `host:port` at which clients and other nodes reach it.
    pub addr: String,
    /// The `host:port` of control nodes. One reachable node is enough. With gossip, the address of any node of the cluster works.
    pub coordinators: Vec<String>,
    /// The directory of its shards. No other node may use it.
    pub data_dir: PathBuf,
    /// The node's zone: a failure domain that contains racks.
    pub zone: Option<String>,
    /// The node's rack: a failure domain that contains nodes.
    pub rack: Option<String>,
    /// The node's labels. A collection's placement rules select nodes by them.
    pub labels: BTreeMap<String, String>,
    /// Share of copies relative to other nodes; 1 by default.
    pub capacity: Option<Thousandths>,
    /// The bytes that the node may store. Defaults to the size of its disk.
    pub capacity_bytes: Option<u64>,
    /// Allows this directory to replace another directory of the same node, even if that loses copies.
    pub accept_data_loss: bool,
    /// The settings for gossip; `None` turns it off.
    pub gossip: Option<NodeGossip>,
    /// Serves all callers without authentication, unless security is enforced. By default, the node serves the same callers as
    /// its control nodes.
    pub insecure_listen: bool,
}

/// A data node's settings for gossip.
#[derive(Clone, Debug)]
pub struct NodeGossip {
    /// The UDP address to listen on. It uses the port of the node's HTTP server, so that one address serves both.
    pub listen: SocketAddr,
    /// The addresses that gossip may send to.
    pub reach: Reach,
}

impl NodeGossip {
    /// Creates settings that listen on this address and gossip with all other nodes.
    pub fn at(listen: SocketAddr) -> Self {
        Self { listen, reach: Reach::default() }
    }
}

impl NodeConfig {
    /// Creates a configuration with the defaults. If `addr` is an IP address and a port, the node also gossips there. Otherwise
    /// set [`NodeConfig::gossip`].
    pub fn new<C: Into<String>>(
        node_id: NodeId,
        addr: impl Into<String>,
        coordinators: impl IntoIterator<Item = C>,
        data_dir: impl Into<PathBuf>,
    ) -> Self {
        let addr = addr.into();
        let listen = addr.parse::<SocketAddr>().ok();
        let listen = listen.filter(|addr| !addr.ip().is_unspecified() && addr.port() != 0);
        Self {
            node_id,
            addr,
            coordinators: coordinators.into_iter().map(Into::into).collect(),
            data_dir: data_dir.into(),
            zone: None,
            rack: None,
            labels: BTreeMap::new(),
            capacity: None,
            capacity_bytes: None,
            accept_data_loss: false,
            gossip: listen.map(NodeGossip::at),
            insecure_listen: false,
        }
    }

    fn registration(self, store_id: String) -> RegisterRequest {
        let Self { addr, zone, rack, labels, capacity, capacity_bytes, accept_data_loss, .. } = self;
        RegisterRequest { addr, store_id, zone, rack, labels, capacity, capacity_bytes, accept_data_loss }
    }

    fn gossip_config(&self, store_id: &str, gate: Gate) -> Option<GossipConfig> {
        let NodeGossip { listen, reach } = self.gossip.clone()?;
        let me =
            Me::Data { node: self.node_id.clone(), addr: self.addr.clone(), store_id: store_id.to_owned() };
        let seeds = GossipConfig::seeds_of(self.coordinators.iter().map(String::as_str));
        Some(GossipConfig { me, listen, advertise: self.addr.clone(), seeds, reach, gate })
    }
}

/// Why a node failed to start, or has stopped.
#[derive(thiserror::Error)]
pub enum NodeError {
    /// The data directory can't be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The copies in the data directory can't be opened.
    #[error("cannot open the shard copies")]
    Copies(#[source] HostError),
    /// HTTP can't be set up.
    #[error("cannot create the HTTP client")]
    Http(#[source] reqwest::Error),
    /// The client to the control nodes can't be set up.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The server ended.
    #[error("the HTTP server stopped")]
    Serving(#[source] io::Error),
    /// The agent ended.
    #[error(transparent)]
    Agent(#[from] AgentError),
}

pub(crate) struct Inner<S: ShardStore> {
    node_id: NodeId,
    /// The host part of the node's address.
    host: String,
    pub(crate) copies: Arc<NodeCopies<S>>,
    pub(crate) gateway: Gateway<S>,
    router: Router,
    control: ControlClient,
    peers: Peers,
    security: Option<Arc<NodeSecurity>>,
    audience: Arc<NodeAudience>,
    pub(crate) for_agent: Arc<host::NodeHost<S>>,
    pub(crate) lease: LeaseWatch,
    readiness: Mutex<readiness::Readiness>,
    write_seconds: Histogram,
    /// The node's configuration as text.
    settings: String,
    store_options: Arc<S::Options>,
}

/// A handle to a data node, for its HTTP server. Cloning is cheap.
///
/// Its reads, writes and searches go to the collection `default`, unless the handle comes from [`DataNode::collection`].
pub struct DataNode<S: ShardStore> {
    pub(crate) inner: Arc<Inner<S>>,
    scope: Scope,
    /// The options of that collection.
    options: Arc<S::Options>,
}

impl<S: ShardStore> Clone for DataNode<S> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), scope: self.scope.clone(), options: self.options.clone() }
    }
}

/// One copy that the node holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldCopy {
    /// Its shard.
    pub shard: ShardId,
    /// Its status.
    pub status: Status,
    /// Its size.
    pub size: CopySize,
}

impl<S: ShardStore> DataNode<S> {
    /// Writes each key, or deletes it if it has no value. Returns once all writes are durable on every in-sync copy. `epoch` is
    /// the epoch that the client routed by, if any. If all keys belong to one shard, returns the epoch of the writes.
    ///
    /// # Errors
    /// [`RequestError`]. If the request was attempted, some of the writes may have taken effect.
    pub async fn try_write(
        &self,
        writes: Vec<(Key, Option<Value>)>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Epoch>, RequestError> {
        self.try_write_batch(writes, epoch).await.map_err(|failed| failed.error)
    }

    /// Like [`DataNode::try_write`], but the error shows which keys were written.
    ///
    /// # Errors
    /// [`BatchError`].
    pub async fn try_write_batch(
        &self,
        writes: Vec<(Key, Option<Value>)>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Epoch>, BatchError> {
        let begun = tokio::time::Instant::now();
        let writes = writes.into_iter().map(|(key, value)| ClientWrite::new(key, value));
        let written = self.inner.gateway.write(&self.scope, writes.collect(), epoch).await?;
        self.inner.write_seconds.observe(begun.elapsed().as_secs_f64());
        Ok(written.epoch)
    }

    /// Deletes each key, whether or not it exists. Equivalent to [`DataNode::try_write`] without values: the same limits and
    /// epochs apply, and the keys of a shard are journaled and replicated together.
    ///
    /// # Errors
    /// [`RequestError`]. If the request was attempted, some of the keys may have been deleted.
    pub async fn try_delete(
        &self,
        keys: Vec<Key>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Epoch>, RequestError> {
        self.try_write(keys.into_iter().map(|key| (key, None)).collect(), epoch).await
    }

    /// Deletes each key that still has the given stamp, which a search got from [`View::stamp`]. A key that was written since
    /// then is left alone.
    ///
    /// # Errors
    /// The same as for [`DataNode::try_delete`].
    pub async fn try_delete_unchanged(&self, keys: Vec<(Key, Position)>) -> Result<(), RequestError> {
        self.try_write_unchanged(keys.into_iter().map(|(key, stamp)| (key, stamp, None)).collect())
            .await
            .map(drop)
    }

    /// Like [`DataNode::try_delete_unchanged`], but gives each key a new value, or deletes it for `None`. Returns the keys that
    /// were left alone, in no particular order. Read those again, and repeat.
    ///
    /// # Errors
    /// The same as for [`DataNode::try_write`].
    pub async fn try_write_unchanged(
        &self,
        writes: Vec<(Key, Position, Option<Value>)>,
    ) -> Result<Vec<Key>, RequestError> {
        // No write has the default position, and on the wire it means that there is no condition.
        let (stamped, unstamped): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(|(_, stamp, _)| *stamp != Position::default());
        let writes = stamped
            .into_iter()
            .map(|(key, stamp, value)| ClientWrite { if_stamp: Some(stamp), ..ClientWrite::new(key, value) });
        let written = self
            .inner
            .gateway
            .write(&self.scope, writes.collect(), None)
            .await
            .map_err(|failed| failed.error)?;
        Ok(written.skipped.into_iter().chain(unstamped.into_iter().map(|(key, ..)| key)).collect())
    }

    /// Reads `key` at its shard's primary. Returns the epoch of the read, and the value.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn try_read(
        &self,
        key: &Key,
        epoch: Option<Epoch>,
    ) -> Result<(Epoch, Option<Value>), RequestError> {
        self.inner.gateway.read(&self.scope, key, epoch).await.map(|read| (read.epoch, read.value))
    }

    /// Like [`DataNode::try_read`], but the result also names the node that served the read.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn try_read_linearizable(
        &self,
        key: &Key,
        epoch: Option<Epoch>,
    ) -> Result<PointRead, RequestError> {
        self.inner.gateway.read(&self.scope, key, epoch).await
    }

    /// Reads `key` at any in-sync copy of its shard, preferably this node's. The read needs no primary, so it takes no epoch.
    ///
    /// The result may lack the latest writes, or show a write that is not acknowledged yet. A later read may return an older value.
    ///
    /// # Errors
    /// [`RequestError`], with [`GatewayError::Unavailable`] if no in-sync copy responded in time.
    pub async fn try_read_stale(&self, key: &Key) -> Result<PointRead, RequestError> {
        self.inner.gateway.read_stale(&self.scope, key).await
    }

    /// Searches all shards, and returns each shard's result. Never returns partial results.
    ///
    /// # Errors
    /// [`RequestError`], with [`GatewayError::Unavailable`] if a shard could not be searched in time, or has a lost row that
    /// the search would skip.
    pub async fn try_search(&self, query: S::Query) -> Result<Vec<S::Found>, RequestError> {
        Ok(self.try_search_with(query, &SearchOptions::default()).await?.into_complete()?)
    }

    /// Like [`DataNode::try_search`], but searches any in-sync copy of each shard, as [`DataNode::try_read_stale`] does.
    ///
    /// # Errors
    /// The same as for `try_search`.
    pub async fn try_search_stale(&self, query: S::Query) -> Result<Vec<S::Found>, RequestError> {
        let options = SearchOptions { stale: true, ..SearchOptions::default() };
        Ok(self.try_search_with(query, &options).await?.into_complete()?)
    }

    /// Like [`DataNode::try_search`], but `options` can select the shards, and allow stale or partial results.
    ///
    /// # Errors
    /// The same as for `try_search`, but lost rows are listed in [`Searched::lost`] instead. A partial search also lists the
    /// unavailable shards instead of failing.
    pub async fn try_search_with(
        &self,
        query: S::Query,
        options: &SearchOptions,
    ) -> Result<Searched<S::Found>, RequestError> {
        self.inner.gateway.search(&self.scope, query, options).await
    }

    /// Returns the node's TLS credentials, for its listener. Returns `None` in an open (unsecured) cluster.
    pub fn credentials(&self) -> Option<Credentials> {
        self.inner.security.as_ref().map(|security| security.credentials().clone())
    }

    /// Returns the addresses of the control nodes that this node knows, as `host:port`.
    pub fn coordinators(&self) -> Vec<String> {
        let control = &self.inner.control;
        let address = |url: String| {
            let url = redact(&url);
            url.split_once("://").map_or(&*url, |(_, rest)| rest).to_owned()
        };
        (0..control.coordinators()).map(|index| address(control.url_of(index))).collect()
    }

    /// Returns this node's readable copies of all collections, ordered by shard.
    pub fn held(&self) -> Vec<HeldCopy> {
        let copies = &self.inner.copies;
        let readable = |(shard, status)| Some(HeldCopy { shard, status, size: copies.size(shard)? });
        copies.statuses().into_iter().filter_map(readable).collect()
    }

    /// Returns the router, which holds the node's cached shard map.
    pub fn router(&self) -> &Router {
        &self.inner.router
    }
}
