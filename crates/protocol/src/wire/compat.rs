//! Two superseded forms of the heartbeat body. Each encodes a subset of [`FullHeartbeat`], which replaces both.

#![allow(deprecated, reason = "defines the deprecated types")]

use serde::{Deserialize, Serialize};

use super::{FullHeartbeat, HeldShard, Trouble};
use crate::ids::{Incarnation, Revision};

/// The request body of `POST /v1/nodes/{id}/heartbeat`.
#[deprecated(note = "use `FullHeartbeat`")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatRequest {
    /// The incarnation that the node received at registration.
    pub incarnation: Incarnation,
    /// The revision of the assignments that the node has installed.
    pub installed_revision: Revision,
    /// Whether `shards` lists only the copies that changed.
    #[serde(default)]
    pub partial: bool,
    /// The copies that the node stores, whether or not they are assigned to it.
    #[serde(default)]
    pub shards: Vec<HeldShard>,
    /// Free bytes of the data directory's file system.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
}

/// The request body of `POST /v1/nodes/{id}/heartbeat`, including the node's problems.
#[deprecated(note = "use `FullHeartbeat`")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// As in [`HeartbeatRequest`].
    pub incarnation: Incarnation,
    /// As in [`HeartbeatRequest`].
    pub installed_revision: Revision,
    /// As in [`HeartbeatRequest`].
    #[serde(default)]
    pub partial: bool,
    /// As in [`HeartbeatRequest`].
    #[serde(default)]
    pub shards: Vec<HeldShard>,
    /// As in [`HeartbeatRequest`].
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// All of the node's current problems.
    #[serde(default, skip_serializing_if = "Trouble::is_none")]
    pub trouble: Trouble,
}

impl Heartbeat {
    /// Combines a heartbeat with its sender's problems.
    #[must_use]
    pub fn new(request: HeartbeatRequest, trouble: Trouble) -> Self {
        let HeartbeatRequest { incarnation, installed_revision, partial, shards, disk_free_bytes } = request;
        Self { incarnation, installed_revision, partial, shards, disk_free_bytes, trouble }
    }

    /// Splits this into the heartbeat and the problems.
    #[must_use]
    pub fn split(self) -> (HeartbeatRequest, Trouble) {
        let Self { incarnation, installed_revision, partial, shards, disk_free_bytes, trouble } = self;
        (HeartbeatRequest { incarnation, installed_revision, partial, shards, disk_free_bytes }, trouble)
    }
}

impl From<&HeartbeatRequest> for FullHeartbeat {
    fn from(request: &HeartbeatRequest) -> Self {
        Heartbeat::new(request.clone(), Trouble::default()).into()
    }
}

impl From<Heartbeat> for FullHeartbeat {
    fn from(heartbeat: Heartbeat) -> Self {
        let Heartbeat { incarnation, installed_revision, partial, shards, disk_free_bytes, trouble } =
            heartbeat;
        Self {
            splits: None,
            collections: None,
            index_backlogs: None,
            index_sizes: Vec::new(),
            partial_index_sizes: false,
            index_version: None,
            version: None,
            disk: None,
            slow_peers: None,
            serving: None,
            integrity: None,
            memory: None,
            enforces_min_in_sync: false,
            shard_minimums: false,
            incarnation,
            installed_revision,
            partial,
            shards: Some(shards),
            disk_free_bytes,
            disk_total_bytes: None,
            disk_ratios: Vec::new(),
            search_times: None,
            stored_incarnation: None,
            fenced_by_copies: false,
            follows_lease: false,
            trouble,
        }
    }
}

impl From<FullHeartbeat> for Heartbeat {
    fn from(full: FullHeartbeat) -> Self {
        let FullHeartbeat {
            incarnation, installed_revision, partial, shards, disk_free_bytes, trouble, ..
        } = full;
        let shards = shards.unwrap_or_default();
        Self { incarnation, installed_revision, partial, shards, disk_free_bytes, trouble }
    }
}
