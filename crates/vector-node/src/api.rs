//! The HTTP API of `vector-node` (docs/vector-node/running.md): `/v1` for clients, `/peer/v1` for other data nodes.
//!
//! Handlers validate the request, pass it to the [`DataNode`], and map the result to a status. `openapi.json` describes them.

mod batch;
mod body;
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
pub(crate) mod vectors;
mod vocabulary;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_protocol::hashing::Separator;
use ruvector_cluster_server::http::{self, Operation, ResponseBudget};
use serde::Serialize;

use crate::store::{Metric, Points, Quantization, StoreOptions};
use service::Service;

const OPENAPI: &str = include_str!("../openapi.json");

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
            .route(&path("raw/pieces"), get(http::raw::list_pieces::<Service>))
            .route(&path("raw/read"), post(http::raw::read_piece::<Service>))
            .route(&path("raw/states"), post(http::raw::read_states::<Service>))
            .route(&path("raw/write-missing"), post(http::raw::write_missing::<Service>))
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

async fn info(service: Service) -> Json<Info> {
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

async fn ready(State(service): State<Service>) -> Response {
    http::readiness(&service.node, None)
}

async fn metrics(State(service): State<Service>, headers: HeaderMap) -> Response {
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
