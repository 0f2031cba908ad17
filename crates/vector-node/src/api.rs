//! The HTTP API of `vector-node` (docs/operating/data-nodes.md): `/v1` for clients, `/peer/v1` for other data nodes.
//!
//! Handlers validate the request, pass it to the [`DataNode`], and map the result to a status. `openapi.json` describes them.

mod batch;
mod body;
mod collections;
mod delete;
mod list;
mod narrowing;
mod parsing;
mod points;
mod problem;
mod response;
mod search;
mod selection;
mod shards;
mod update;
mod vector;

use std::collections::BTreeMap;

use axum::body::{Body, Bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use ruvector_cluster_data_node::node::{DataNode, PointRead, SearchOptions};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_process::log::last_lines;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::Role;
use serde::{Deserialize, Serialize};

use crate::store::{Found, Metric, Points, Quantization, StoreOptions};
use batch::{Batch, RawWriteRequest};
use body::{Changed, parse_change};
use narrowing::Effect;
use points::{PointJson, WHOLE};
use shards::Shards;

#[expect(deprecated, reason = "the released paths")]
pub use crate::compat::{App, router};
pub use problem::ApiError;
pub(crate) use shards::Store;

/// The header with the shard's epoch. In a request, it is the epoch that the client routed by.
pub const SHARD_EPOCH: &str = "x-shard-epoch";
/// The response header that names the node whose copy served a point read.
pub const SERVED_BY: &str = "x-served-by";
/// Maximum length of an id.
const MAX_ID_BYTES: usize = 512;
const OPENAPI: &str = include_str!("../openapi.json");

/// Shared state of the handlers. As an extractor, its `node` and `options` are those of the request's collection.
struct Service<S: Store> {
    node: DataNode<S>,
    options: StoreOptions,
    queries: parsing::Budget,
    forwarded_queries: parsing::Budget,
    responses: response::Budget,
}

impl<S: Store> Clone for Service<S> {
    fn clone(&self) -> Self {
        Self {
            node: self.node.clone(),
            options: self.options.clone(),
            queries: self.queries.clone(),
            forwarded_queries: self.forwarded_queries.clone(),
            responses: self.responses.clone(),
        }
    }
}

impl<S: Store> Service<S> {
    /// Returns the shards, to be queried with the consistency that the request asks for.
    fn shards(&self, uri: &Uri) -> Result<Shards<'_, S>, ApiError> {
        let mut shards = self.primaries();
        shards.options.stale = matches!(requested_consistency(uri)?, Consistency::Stale);
        Ok(shards)
    }

    fn primaries(&self) -> Shards<'_, S> {
        Shards {
            node: &self.node,
            options: SearchOptions::default(),
            reservation: self.responses.reservation(),
        }
    }
}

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteResponse {
    /// The number of ids in the request. None of them exists any more.
    pub deleted: usize,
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
    dimensions: usize,
    metric: Metric,
    index: &'static str,
    indexed: u64,
    index_backlog: u64,
    quantization: Quantization,
    instructions: &'static str,
}

/// The path parameter of a point.
#[derive(Deserialize)]
struct PointPath {
    id: String,
}

/// The query parameters of reads and searches.
#[derive(Deserialize)]
struct ReadParameters {
    consistency: Option<String>,
}

/// Which copies may serve a read or a search.
enum Consistency {
    /// Only the primary.
    Linearizable,
    /// Any in-sync copy.
    Stale,
}

/// Builds the router with all routes. `options` must be those that `node` was opened with.
pub fn routes(node: DataNode<Points>, options: StoreOptions) -> Router {
    routes_for(node, options)
}

pub(crate) fn routes_for<S: Store>(node: DataNode<S>, options: StoreOptions) -> Router {
    let (queries, forwarded_queries, responses) = Default::default();
    let service = Service { node, options, queries, forwarded_queries, responses };
    Router::new()
        .route("/v1/vectors", post(write_points))
        .route("/v1/vectors/{id}", get(read_point).delete(delete::one))
        .route("/v1/delete", post(delete::many))
        .route("/v1/update", post(update::update))
        .route("/v1/get", post(points::get))
        .route("/v1/count", post(points::count))
        .route("/v1/scroll", post(points::scroll))
        .route("/v1/search", post(search::search))
        .route("/v1/search/batch", post(search::search_batch))
        .route("/v1/info", get(info))
        .route("/v1/coordinators", get(coordinators))
        .route("/v1/stats", get(stats))
        .route("/v1/debug", get(debug))
        .route("/v1/openapi.json", get(async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI)))
        .route("/metrics", get(metrics))
        .route("/readyz", get(ready))
        .route("/livez", get(|| async { "ok" }))
        .route("/peer/v1/{*path}", post(answer_peer))
        .merge(collections::routes(&service))
        .fallback(async || ApiError::not_found("such path"))
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn_with_state(service.clone(), body::receive::<S>))
        .with_state(service)
}

async fn info<S: Store>(service: Service<S>) -> Json<Info> {
    let StoreOptions { dimensions, metric, quantization, .. } = service.options;
    let index = if service.options.indexer().is_some() { "hnsw" } else { "flat" };
    let (indexed, index_backlog) =
        service.options.indexer().map_or((0, 0), |_| service.options.index_counts());
    let (version, instructions) = (env!("CARGO_PKG_VERSION"), ruvector_cluster_matrix::instructions());
    Json(Info { version, dimensions, metric, index, indexed, index_backlog, quantization, instructions })
}

/// Lets a client that was given this node's address find the control nodes.
async fn coordinators<S: Store>(State(service): State<Service<S>>) -> Response {
    Json(serde_json::json!({"coordinators": service.node.coordinators()})).into_response()
}

async fn debug<S: Store>(State(service): State<Service<S>>) -> Response {
    Json(service.node.debug_report(last_lines())).into_response()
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

/// Serves `/readyz`. The CLI recognizes a data node by the response text.
async fn ready<S: Store>(State(service): State<Service<S>>) -> (StatusCode, &'static str) {
    match service.node.is_ready() {
        true => (StatusCode::OK, "data node: ready"),
        false => (
            StatusCode::SERVICE_UNAVAILABLE,
            "data node: not serving without a lease, cut off from other data nodes, or a copy is catching up or failing",
        ),
    }
}

async fn answer_peer<S: Store>(State(service): State<Service<S>>, head: Parts, body: Bytes) -> Response {
    service.node.answer_peer(&head, &body).await.map(Body::from)
}

async fn write_points<S: Store>(
    service: Service<S>,
    effect: Effect,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let options = service.options.clone();
    let take = move |body: RawWriteRequest| Ok((effect.and(body.dry_run), Batch::of_points(body, &options)?));
    let ((effect, batch), ignored) = parse_change(&headers, body, take).await?;
    if let Some(indexer) = service.options.indexer().filter(|_| effect == Effect::Real) {
        let copies = collections::replication_factor(&service.node);
        if !indexer.admit(batch.len() as u64 * u64::from(copies)).await {
            return Err(ApiError::index_behind(indexer.backlog()));
        }
    }
    let (written, epoch) = batch.write(&service.node, requested_epoch(&headers)?, effect).await?;
    Ok(with_epoch(epoch, Json(Changed::new(WriteResponse { written }, ignored, effect))))
}

async fn read_point<S: Store>(
    service: Service<S>,
    path: Result<Path<PointPath>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Path(PointPath { id }) = path?;
    check_id(&id)?;
    let (key, epoch) = (Key::from(id.as_str()), requested_epoch(&headers)?);
    let read = match requested_consistency(&uri)? {
        Consistency::Linearizable => service.node.try_read_linearizable(&key, epoch).await?,
        // The client's epoch only says which primary it expects, and a stale read needs no primary.
        Consistency::Stale => service.node.try_read_stale(&key).await?,
    };
    let mut response = with_epoch(Some(read.epoch), point_response(id, &read));
    if let Ok(node) = HeaderValue::from_str(read.served_by.as_str()) {
        response.headers_mut().insert(SERVED_BY, node);
    }
    Ok(response)
}

fn point_response(id: String, read: &PointRead) -> Result<Response, ApiError> {
    let value = read.value.as_ref().ok_or_else(|| ApiError::not_found(&format!("vector {id}")))?;
    Ok(Json(PointJson::new(id, Some(value), WHOLE)?).into_response())
}

async fn stats<S: Store>(State(service): State<Service<S>>) -> Json<Stats> {
    let held = service.node.held().into_iter();
    let shards = held.map(|copy| ShardStats {
        id: copy.shard,
        role: copy.status.role,
        epoch: copy.status.epoch,
        vectors: copy.size.vectors,
        size_bytes: copy.size.bytes,
    });
    Json(Stats { shards: shards.collect() })
}

fn check_id(id: &str) -> Result<(), ApiError> {
    if id.is_empty() || id.len() > MAX_ID_BYTES {
        return Err(ApiError::invalid(format!(
            "an id must have 1 to {MAX_ID_BYTES} bytes, but this one has {}",
            id.len()
        )));
    }
    Ok(())
}

fn requested_epoch(headers: &HeaderMap) -> Result<Option<Epoch>, ApiError> {
    let Some(value) = headers.get(SHARD_EPOCH) else { return Ok(None) };
    let epoch = value.to_str().ok().and_then(|text| text.parse().ok()).map(Epoch);
    epoch.map(Some).ok_or_else(|| ApiError::invalid(format!("the {SHARD_EPOCH} header must be a number")))
}

fn requested_consistency(uri: &Uri) -> Result<Consistency, ApiError> {
    if uri.query().is_none() {
        return Ok(Consistency::Linearizable);
    }
    let Query(ReadParameters { consistency }) =
        Query::try_from_uri(uri).map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
    match consistency.as_deref() {
        None | Some("linearizable") => Ok(Consistency::Linearizable),
        Some("stale") => Ok(Consistency::Stale),
        Some(other) => Err(ApiError::malformed(format!(
            "the query parameter `consistency` must be `linearizable` or `stale`, but is {other:?}"
        ))),
    }
}

fn with_epoch(epoch: Option<Epoch>, body: impl IntoResponse) -> Response {
    let mut response = body.into_response();
    if let Some(epoch) = epoch {
        response.headers_mut().insert(SHARD_EPOCH, epoch.0.into());
    }
    response
}
