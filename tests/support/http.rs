//! The tests' names for the HTTP client of one node, and for its response.

pub use ruvector_cluster_witness::client::{NodeClient as Api, Response as Answer};
