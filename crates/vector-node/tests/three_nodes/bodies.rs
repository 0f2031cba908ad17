//! The bodies of requests and responses, as a client in Rust would declare them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vector_node::unstable::Found;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct IdPoint {
    pub(crate) id: String,
    pub(crate) vector: Vec<f32>,
    #[serde(default)]
    pub(crate) metadata: Option<BTreeMap<String, serde_json::Value>>,
}

/// `POST /v1/vectors`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct WriteRequest {
    pub(crate) points: Vec<IdPoint>,
}

/// `POST /v1/search`, without its optional fields.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SearchRequest {
    pub(crate) vector: Vec<f32>,
    pub(crate) k: usize,
}

#[derive(Debug, Deserialize)]
pub(crate) struct SearchResponse {
    pub(crate) results: Vec<Found>,
    pub(crate) shards_searched: u32,
}
