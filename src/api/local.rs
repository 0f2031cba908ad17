//! What the API retains between requests: caches, and recent observations of data nodes.
//!
//! All of it is local to this control node, and is lost when the process stops. [`App`](super::App) owns one value of each
//! type, so these modules must not know `App`.

pub(crate) mod arrivals;
pub(crate) mod assignment_polls;
pub(crate) mod batches;
pub(crate) mod control_nodes;
pub(crate) mod foreign_nodes;
pub(crate) mod health_checks;
pub(crate) mod history;
pub(crate) mod lowered;
pub(crate) mod map_cache;
pub(crate) mod map_feed;
pub(crate) mod nodes_ahead;
pub(crate) mod pace;
pub(crate) mod read_queue;
pub(crate) mod settlements;
pub(crate) mod stalls;
pub(crate) mod vector_count;
