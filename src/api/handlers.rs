//! The request handlers, one module per resource.
//!
//! A handler is an async function whose arguments implement [`Extract`](super::extract::Extract). Before a handler runs, the
//! middleware has authorized the request and read its body. If the route needs the leader, the middleware has also made sure that
//! this node is the leader.

pub(crate) mod assignments;
pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod cluster_file;
pub(crate) mod collections;
pub(crate) mod dashboard;
pub(crate) mod data_backups;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod external_ca;
pub(crate) mod health;
pub(crate) mod hotspots;
pub(crate) mod map;
pub(crate) mod members;
pub(crate) mod migrations;
mod new_leader;
pub(crate) mod node_sets;
pub(crate) mod nodes;
pub(crate) mod probes;
pub(crate) mod rebalance;
pub(crate) mod reports;
pub(crate) mod resources;
pub(crate) mod resume;
pub(crate) mod row_views;
mod rows;
pub(crate) mod scrape;
pub(crate) mod security;
pub(crate) mod settings;
pub(crate) mod shards;
pub(crate) mod splits;
pub(crate) mod status;
pub(crate) mod statuses;
pub(crate) mod tokens;
pub(crate) mod upgrade;
pub(crate) mod vector_count;
pub(crate) mod verifications;
pub(crate) mod watch;
