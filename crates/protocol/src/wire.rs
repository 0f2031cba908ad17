//! The JSON types of the API, shared by control nodes and clients.
//!
//! There is one type for each request and response of docs/reference/api.md. The types have no logic and do no I/O.
//!
//! The server rejects an operator's request that has an unknown field, and names the field. The server ignores unknown fields in
//! requests from data nodes, since a data node of a newer version may send additional fields.
//!
//! The project handles each subject through one `#[non_exhaustive]` type, which is where new fields go. Most of these types
//! flatten a released struct that can't grow. That struct stands alone only where a released signature or type names it.
//!
//! | subject | type | its frozen part |
//! |---|---|---|
//! | map | [`FullShardMap`] | [`ShardMap`] |
//! | shard | [`ShardDetails`] | [`Shard`] |
//! | route | [`RouteDetails`] | [`Route`] |
//! | routes of several keys | [`RouteBatch`] | [`RouteResponse`] |
//! | heartbeat | [`FullHeartbeat`] | |
//! | response to a heartbeat | [`FullHeartbeatResponse`] | [`HeartbeatResponse`] |
//! | assignments | [`FullAssignments`] | [`AssignmentsResponse`] |
//! | registration | [`FullRegistration`] | [`RegisterRequest`] |
//! | data node | [`operator::NodeDetails`] | [`Node`] |
//! | migration | [`MigrationDetails`] | [`Migration`] |
//! | hotspots | [`HotspotDetails`] | [`HotShard`], [`HotNode`] |
//! | event | [`operator::EventDetails`] | [`Event`] |
//!
//! Some response fields (*soft fields*) come from the leader's memory, and are not replicated. Their type is an `Option`, and
//! they are `null` while the responding control node has no value for them.

mod admin;
mod assignment;
mod awaited;
mod cluster;
mod collection;
mod disk;
mod displaced;
mod explain;
mod hotspots;
mod integrity;
mod lenient;
mod map_changes;
mod min_in_sync;
mod node;
pub mod operator;
mod partition;
mod problem;
mod resources;
mod route;
pub mod security;
mod serving;
pub(crate) mod settings;
mod shard;
mod slow;
mod space;
mod split;
mod start;
mod trouble;
mod verification;
mod watch;
mod what_if;

pub use admin::*;
pub use assignment::*;
pub use awaited::*;
pub use cluster::*;
pub use collection::*;
pub use disk::*;
pub use displaced::*;
pub use explain::*;
pub use hotspots::{HotNodeDetails, HotShardDetails, HotspotDetails};
pub use integrity::*;
pub use map_changes::*;
pub use min_in_sync::*;
pub use node::*;
pub use partition::*;
pub use problem::*;
pub use resources::{NodeResources, ResourceUse, Resources};
pub use route::*;
pub use serving::*;
pub use settings::*;
pub use shard::*;
pub use slow::*;
pub use space::*;
pub use split::*;
pub use start::*;
pub use trouble::*;
pub use verification::*;
pub use watch::*;
pub use what_if::*;

/// A timestamp, serialized as RFC 3339 in UTC.
pub type Time = chrono::DateTime<chrono::Utc>;
