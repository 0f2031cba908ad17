//! The HTTP API of `vector-node` (docs/vector-node/running.md): `/v1` for clients, `/peer/v1` for other data nodes.
//!
//! Handlers validate the request, pass it to the [`DataNode`], and map the result to a status. `openapi.json` describes them.

mod batch;
mod body;
mod compat;
mod contention;
mod delete;
mod effect;
mod points;
mod raw;
mod scopes;
mod search;
mod selection;
mod service;
mod shards;
mod update;
mod vector;
mod vectors;
mod vocabulary;

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_protocol::hashing::Separator;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::Role;
use ruvector_cluster_server::http::{self, Operation, ResponseBudget};
use serde::{Deserialize, Serialize};

use crate::store::{Found, Metric, Points, Quantization, StoreOptions};
use service::Service;
use shards::Store;

pub use compat::ApiError;
#[expect(deprecated, reason = "the released paths")]
pub use compat::{App, router};

/// The header with the shard's epoch. In a request, it is the epoch that the client routed by.
pub const SHARD_EPOCH: &str = http::SHARD_EPOCH;
/// The response header that names the node whose copy served a point read.
pub const SERVED_BY: &str = http::SERVED_BY;
const OPENAPI: &str = include_str!("../openapi.json");

/// A point with its id, for clients in Rust. The node itself keeps the metadata as text.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IdPoint {
    /// 1 to 512 bytes.
    pub id: String,
    /// As many components as the node's dimensions.
    pub vector: Vec<f32>,
    /// Arbitrary JSON fields.
    #[serde(default)]
    pub metadata: Option<BTreeMap<String, serde_json::Value>>,
}

/// `POST /v1/vectors`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteRequest {
    /// If several points have the same id, the last one wins.
    pub points: Vec<IdPoint>,
}

/// The response to `POST /v1/vectors`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteResponse {
    /// The number of points in the request.
    pub written: usize,
}

/// `POST /v1/delete`, by id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteRequest {
    /// Each has 1 to 512 bytes. An id that does not exist is not an error.
    pub ids: Vec<String>,
}

/// The response to `POST /v1/delete`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteResponse {
    /// The number of ids in the request. None of them exists any more.
    pub deleted: usize,
    /// For a delete by filter: the first 100 points that it has kept, because no copy has their metadata intact.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

/// `POST /v1/search`, without its optional fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchRequest {
    /// The query.
    pub vector: Vec<f32>,
    /// The number of neighbours to return.
    pub k: usize,
}

/// The response to `POST /v1/search`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SearchResponse {
    /// Ascending by score.
    pub results: Vec<Found>,
    /// The number of shards searched: all of them, unless the search is partial.
    pub shards_searched: u32,
    /// The first 100 points that were skipped, because no copy has them intact.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

/// One copy in `GET /v1/stats`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStats {
    /// The shard.
    pub id: ShardId,
    /// The assigned role. Null for a copy that is on disk but not assigned.
    pub role: Option<Role>,
    /// The highest epoch known.
    pub epoch: Epoch,
    /// Vectors held.
    pub vectors: u64,
    /// Bytes of ids, vectors and metadata.
    pub size_bytes: u64,
}

/// `GET /v1/stats`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The copies on this node, in shard order.
    pub shards: Vec<ShardStats>,
}

/// `GET /v1/info`.
#[derive(Serialize)]
struct Info {
    version: &'static str,
    capabilities: &'static [&'static str],
    dimensions: usize,
    metric: Metric,
    index: &'static str,
    indexed: u64,
    index_backlog: u64,
    quantization: Quantization,
    instructions: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_separator: Option<Separator>,
}

/// Builds the router with all routes. `options` must be those that `node` was opened with.
pub fn routes(node: DataNode<Points>, options: StoreOptions) -> Router {
    routes_for(node, options)
}

fn routes_for<S: Store>(node: DataNode<S>, options: StoreOptions) -> Router {
    let service = Service {
        node: node.clone(),
        options,
        responses: ResponseBudget::new("send fewer `ids` or a lower `k`"),
    };
    let operations = |prefix: &str| {
        let path = |operation: &str| format!("{prefix}/{operation}");
        Router::new()
            .route(&path("vectors"), post(vectors::write_points))
            .route(&path("vectors/{id}"), get(vectors::read_point).delete(delete::one))
            .route(&path("delete"), post(delete::many))
            .route(&path("update"), post(update::update))
            .route(&path("get"), post(points::get))
            .route(&path("count"), post(points::count))
            .route(&path("scroll"), post(points::scroll))
            .route(&path("search"), post(search::search))
            .route(&path("search/batch"), post(search::search_batch))
            .route(&path("info"), get(info))
            .route(&path("raw/pieces"), get(http::raw::list_pieces::<Service<S>>))
            .route(&path("raw/read"), post(http::raw::read_piece::<Service<S>>))
            .route(&path("raw/states"), post(http::raw::read_states::<Service<S>>))
            .route(&path("raw/write-missing"), post(http::raw::write_missing::<Service<S>>))
            .with_state(service.clone())
    };
    let monitoring = Router::new()
        .route("/metrics", get(metrics))
        .route("/readyz", get(ready))
        .with_state(service.clone());
    http::router(node, operations, classify, monitoring, OPENAPI)
}

fn classify(operation: &str) -> Operation {
    match operation {
        "search" | "search/batch" => Operation::Search,
        "get" | "count" | "scroll" => Operation::Read,
        "delete" | "update" => Operation::Selection,
        _ => Operation::Other,
    }
}

async fn info<S: Store>(service: Service<S>) -> Json<Info> {
    let StoreOptions { dimensions, metric, quantization, .. } = service.options;
    let index = if service.options.indexer().is_some() { "hnsw" } else { "flat" };
    let (indexed, index_backlog) =
        service.options.indexer().map_or((0, 0), |_| service.options.index_counts());
    let (version, instructions) = (env!("CARGO_PKG_VERSION"), ruvector_cluster_matrix::instructions());
    Json(Info {
        version,
        capabilities: &[ruvector_cluster_server::raw::CAPABILITY],
        dimensions,
        metric,
        index,
        indexed,
        index_backlog,
        quantization,
        instructions,
        partition_separator: service.node.partition_separator(),
    })
}

async fn ready<S: Store>(State(service): State<Service<S>>) -> Response {
    http::readiness(&service.node, None)
}

async fn metrics<S: Store>(State(service): State<Service<S>>, headers: HeaderMap) -> Response {
    let (indexed, backlog) = service.options.index_counts();
    let response = service.node.metrics_with(&headers, |scrape| {
        scrape.gauge("node_indexed_vectors", "Vectors in this data node's search indexes", indexed);
        scrape.gauge(
            "node_index_backlog",
            "Vectors that wait to be indexed, and that searches scan",
            backlog,
        );
    });
    response.map(Body::from)
}
