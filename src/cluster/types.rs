//! The node and shard types of the embedded API.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Utc};
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::resolve::Resolver;
use ruvector_cluster_protocol::wire::{self, Intent, NodeStatus, ShardStatus};

use tokio::time::timeout;

use crate::engine::metadata::{Metadata, view};

/// A node's name: 1 to 64 of `A-Z a-z 0-9 . _ -`.
pub type NodeId = String;

/// A data node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub id: NodeId,
    /// Its address. If it registered a host name that doesn't resolve yet, this is `0.0.0.0` with its port.
    pub addr: SocketAddr,
    /// Alive, suspect (its heartbeats are late, or other data nodes report it as failed) or down (its lease expired, and that is committed).
    pub status: NodeStatus,
    /// The shards, of all collections, of which it holds or is assigned a copy, in ascending order.
    pub shards: Vec<ShardId>,
    /// When the leader last received its heartbeat. If the current leader has received none, when it first registered.
    pub last_heartbeat: DateTime<Utc>,
    /// The `host:port` that it registered.
    pub address: String,
    /// The failure domain above racks.
    pub zone: Option<String>,
    /// The failure domain above nodes.
    pub rack: Option<String>,
    /// The operator's intent for it.
    pub intent: Intent,
}

/// A shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    /// Its number, from 0.
    pub id: ShardId,
    /// The node that takes its writes. Empty while the shard is unassigned.
    pub primary: NodeId,
    /// The other full copies, in order.
    pub replicas: Vec<NodeId>,
    /// The worst status that applies.
    pub status: ShardStatus,
    /// The last reported size of the primary's copy. 0 until it is reported.
    pub size_bytes: u64,
    /// Raised with every change of the primary.
    pub epoch: Epoch,
    /// The copies that have every acknowledged write, including the primary.
    pub in_sync: Vec<NodeId>,
}

/// The timeout for resolving a host name.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn node(row: wire::Node, known: Arc<Metadata>) -> Node {
    let joined = || known.node(&row.id).map_or(0, |row| row.joined_ms);
    Node {
        addr: resolved(&row.addr).await,
        last_heartbeat: row.last_heartbeat.unwrap_or_else(|| view::time(joined())),
        id: row.id.into(),
        status: row.status,
        shards: row.shards,
        address: row.addr,
        zone: row.zone,
        rack: row.rack,
        intent: row.intent,
    }
}

pub(super) fn shard(row: wire::Shard) -> Shard {
    let names =
        |ids: Vec<ruvector_cluster_protocol::ids::NodeId>| ids.into_iter().map(String::from).collect();
    Shard {
        id: row.id,
        primary: row.primary.map(String::from).unwrap_or_default(),
        replicas: names(row.replicas),
        status: row.status,
        size_bytes: row.size_bytes.unwrap_or(0),
        epoch: row.epoch,
        in_sync: names(row.in_sync),
    }
}

async fn resolved(address: &str) -> SocketAddr {
    if let Ok(addr) = address.parse() {
        return addr;
    }
    let resolver = Resolver::of_this_process();
    let found = timeout(RESOLVE_TIMEOUT, resolver.socket_addrs(address)).await.ok().and_then(Result::ok);
    let found = found.and_then(|found| found.first().copied());
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
    found.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))
}
