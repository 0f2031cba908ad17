//! The types of `POST /v1/rebalance/what-if`, which plans for hypothetical changes of the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, Revision, ShardId, Thousandths};

/// The request body of `POST /v1/rebalance/what-if`. All changes happen together. A name that matches no data node gets 422.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(default, deny_unknown_fields)]
pub struct WhatIfRequest {
    /// Empty data nodes that join, at most 1,000 in total.
    pub add_nodes: Vec<NewNodes>,
    /// Data nodes that fail permanently.
    pub lose_nodes: Vec<NodeId>,
    /// Racks whose data nodes all fail. Write `ZONE/RACK` if several zones have a rack of that name.
    pub lose_racks: Vec<String>,
    /// Zones whose data nodes all fail.
    pub lose_zones: Vec<String>,
    /// The factor by which every shard grows, above 0 and at most 1,000,000.
    pub grow: Option<Thousandths>,
}

/// Hypothetical data nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct NewNodes {
    /// The data node whose memory, disk, capacity, labels, zone and rack they have.
    pub like: NodeId,
    /// How many join. The default is 1.
    pub count: Option<u16>,
    /// Another zone for them, which may be new.
    pub zone: Option<String>,
    /// Another rack for them, which may be new.
    pub rack: Option<String>,
}

impl NewNodes {
    /// Describes one node that equals `like`.
    pub fn like(like: NodeId) -> Self {
        Self { like, count: None, zone: None, rack: None }
    }
}

/// The response of `POST /v1/rebalance/what-if`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Forecast {
    /// The revision that it was computed from.
    pub base_revision: Revision,
    /// The shards that are left without an in-sync copy, and so stop serving.
    pub unavailable: AffectedShards,
    /// The shards that fall below `min_in_sync`, and refuse writes until their copies are rebuilt.
    pub read_only: AffectedShards,
    /// The shards that keep serving, but have a copy that no node can take.
    pub unplaced: AffectedShards,
    /// The causes of that: `too_few_nodes`, `no_room` or `spread_rule`.
    pub unplaced_codes: Vec<String>,
    /// Whether no shard is `unplaced`, and all nodes with copies end below their watermarks. It says nothing about the
    /// `unavailable` shards. Null if it is unknown, and `warnings` then says why.
    pub fits: Option<bool>,
    /// The number of copies that are moved or rebuilt.
    pub transfers: u64,
    /// The bytes of their keys and values.
    pub transfer_bytes: u64,
    /// The number of transfers for each reason. The reasons are the texts of a plan's moves.
    #[serde(default)]
    pub transfer_reasons: BTreeMap<String, u64>,
    /// The number of shards now.
    pub shards_before: u64,
    /// The number of shards after the automatic splits.
    pub shards_after: u64,
    /// The node that ends with the highest share of its memory or disk in use.
    pub fullest: Option<NodeId>,
    /// The existing data nodes, and then the added ones.
    pub nodes: Vec<NodeForecast>,
    /// What the forecast had to assume or leave out.
    pub warnings: Vec<String>,
}

/// Some of the shards that exist now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AffectedShards {
    /// How many there are.
    pub count: u64,
    /// The first 1,000.
    pub shards: Vec<ShardId>,
    /// The names of the collections of all of them.
    pub collections: Vec<String>,
}

/// A data node in a [`Forecast`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct NodeForecast {
    /// Its name. Added nodes are called `new-1`, `new-2` and so on.
    pub id: NodeId,
    /// Its zone.
    pub zone: Option<String>,
    /// Its rack.
    pub rack: Option<String>,
    /// What it holds now. Null for an added node.
    pub before: Option<NodeUsage>,
    /// What it holds after all moves. Null for a lost node.
    pub after: Option<NodeUsage>,
}

impl NodeForecast {
    /// Creates an entry that has only the name.
    pub fn new(id: NodeId) -> Self {
        Self { id, zone: None, rack: None, before: None, after: None }
    }
}

/// How full a data node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct NodeUsage {
    /// The number of its copies.
    pub copies: u64,
    /// The bytes of their keys and values.
    pub size_bytes: u64,
    /// The share of its memory that is in use, which may exceed 1. Null unless it reports what its copies take.
    pub memory: Option<Thousandths>,
    /// The share of its disk or of its `capacity_bytes`, whichever is higher. Null if it has neither.
    pub disk: Option<Thousandths>,
    /// Whether it has reached its memory watermark or its disk watermark.
    pub over_watermark: bool,
}
