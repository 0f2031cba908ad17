//! Wire types for routes with the health of their shards.

use serde::{Deserialize, Serialize};

use super::{Route, ShardStatus};
use crate::ids::{NodeId, Revision};

/// Whether the nodes of a route can serve its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RouteHealth {
    /// The shard's status. Control nodes before 0.1.16 send neither this nor `down` and `out_of_sync`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ShardStatus>,
    /// The route's nodes that are declared down. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<NodeId>,
    /// The route's nodes whose copies may lack acknowledged writes. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub out_of_sync: Vec<NodeId>,
}

/// The response of `GET /v1/route`: the shard and the nodes for a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Route"))]
#[non_exhaustive]
pub struct RouteDetails {
    /// The shard and its nodes, including those that are down.
    #[serde(flatten)]
    pub route: Route,
    /// The state of the shard and of those nodes.
    #[serde(flatten)]
    pub health: RouteHealth,
}

impl RouteDetails {
    /// Creates a response.
    pub fn new(route: Route, health: RouteHealth) -> Self {
        Self { route, health }
    }
}

/// The response of `POST /v1/route`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "RouteResponse"))]
#[non_exhaustive]
pub struct RouteBatch {
    /// The revision of the shard map.
    pub revision: Revision,
    /// One route per key, in request order.
    pub routes: Vec<RouteDetails>,
}

impl RouteBatch {
    /// Creates a response.
    pub fn new(revision: Revision, routes: Vec<RouteDetails>) -> Self {
        Self { revision, routes }
    }
}
