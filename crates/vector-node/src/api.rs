//! The HTTP API of `vector-node` (docs/operating/data-nodes.md): `/v1` for clients, `/peer/v1` for other data nodes.
//!
//! Handlers only validate the request, pass it to the [`DataNode`], and map the result to a status.

mod batch;
mod body;
mod problem;

use std::collections::BTreeMap;

use axum::body::{Body, Bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use ruvector_cluster_data_node::node::{DataNode, PointRead};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_process::log::last_lines;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::Role;
use serde::{Deserialize, Serialize};

use crate::store::{DamagedRow, Found, Nearest, Vectors, nearest_of};
use crate::value;
use batch::{Batch, RawPoint};
use body::{Answer, parse_request};

pub use problem::ApiError;

/// The header with the shard's epoch. In a request, it is the epoch that the client routed by.
pub const SHARD_EPOCH: &str = "x-shard-epoch";
/// The response header that names the node whose copy served a point read.
pub const SERVED_BY: &str = "x-served-by";
/// Maximum length of an id.
const MAX_ID_BYTES: usize = 512;
/// Maximum number of results of a search.
const MAX_RESULTS: usize = 10_000;

/// Shared state of the handlers.
#[derive(Clone)]
pub struct App {
    /// The node.
    pub node: DataNode<Vectors>,
    /// Components of each vector.
    pub dimensions: usize,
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

/// `POST /v1/delete`.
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

/// `POST /v1/search`.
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
    /// The number of shards searched, which is always all of them.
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

/// Builds the router with all routes.
pub fn router(app: App) -> Router {
    Router::new()
        .route("/v1/vectors", post(write_points))
        .route("/v1/vectors/{id}", get(read_point).delete(delete_point))
        .route("/v1/delete", post(delete_points))
        .route("/v1/search", post(search))
        .route("/v1/stats", get(stats))
        .route("/v1/debug", get(async |State(app): State<App>| Json(app.node.debug_report(last_lines()))))
        .route("/metrics", get(metrics))
        .route("/readyz", get(ready))
        .route("/livez", get(|| async { "ok" }))
        .route("/peer/v1/{*path}", post(answer_peer))
        .fallback(async || ApiError::not_found("such path"))
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn_with_state(app.clone(), body::receive))
        .with_state(app)
}

async fn metrics(State(app): State<App>, headers: HeaderMap) -> Response {
    app.node.metrics(&headers).map(Body::from)
}

/// Serves `/readyz`. The CLI recognizes a data node by the response text.
async fn ready(State(app): State<App>) -> (StatusCode, &'static str) {
    match app.node.is_ready() {
        true => (StatusCode::OK, "data node: ready"),
        false => (
            StatusCode::SERVICE_UNAVAILABLE,
            "data node: not serving without a lease, or a copy is catching up or failing",
        ),
    }
}

async fn answer_peer(State(app): State<App>, head: Parts, body: Bytes) -> Response {
    app.node.answer_peer(&head, &body).await.map(Body::from)
}

async fn write_points(State(app): State<App>, headers: HeaderMap, body: Bytes) -> Result<Response, ApiError> {
    let take = move |request| Batch::of_points(request, app.dimensions);
    let (batch, ignored) = parse_request(&headers, body, take).await?;
    let (written, epoch) = batch.write(&app.node, requested_epoch(&headers)?).await?;
    Ok(with_epoch(epoch, Json(Answer { answer: WriteResponse { written }, ignored })))
}

async fn read_point(
    State(app): State<App>,
    id: Result<Path<String>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Path(id) = id?;
    check_id(&id)?;
    let (key, epoch) = (Key::from(id.as_str()), requested_epoch(&headers)?);
    let read = match requested_consistency(&uri)? {
        Consistency::Linearizable => app.node.try_read_linearizable(&key, epoch).await?,
        // The client's epoch only says which primary it expects, and a stale read needs no primary.
        Consistency::Stale => app.node.try_read_stale(&key).await?,
    };
    let mut response = with_epoch(Some(read.epoch), point_response(id, &read));
    if let Ok(node) = HeaderValue::from_str(read.served_by.as_str()) {
        response.headers_mut().insert(SERVED_BY, node);
    }
    Ok(response)
}

fn point_response(id: String, read: &PointRead) -> Result<Response, ApiError> {
    let value = read.value.as_ref().ok_or_else(|| ApiError::not_found(&format!("vector {id}")))?;
    let (vector, metadata) = value::decode(value).map_err(|cause| {
        ApiError::damaged(DamagedRow { id: id.clone(), cause: cause.to_string() }.to_string())
    })?;
    Ok(Json(RawPoint { id, vector, metadata }).into_response())
}

async fn delete_point(
    State(app): State<App>,
    id: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Path(id) = id?;
    check_id(&id)?;
    let epoch = app.node.try_delete(vec![Key::from(id)], requested_epoch(&headers)?).await?;
    Ok(with_epoch(epoch, axum::http::StatusCode::NO_CONTENT))
}

async fn delete_points(
    State(app): State<App>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let (batch, ignored) = parse_request(&headers, body, Batch::of_ids).await?;
    let (deleted, epoch) = batch.write(&app.node, requested_epoch(&headers)?).await?;
    Ok(with_epoch(epoch, Json(Answer { answer: DeleteResponse { deleted }, ignored })))
}

async fn search(
    State(app): State<App>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Answer<SearchResponse>>, ApiError> {
    let consistency = requested_consistency(&uri)?;
    let take = move |request: SearchRequest| {
        check_vector(&request.vector, app.dimensions)?;
        if request.k > MAX_RESULTS {
            return Err(ApiError::invalid(format!("field `k` must be at most {MAX_RESULTS}")));
        }
        Ok(Nearest { vector: request.vector, k: request.k })
    };
    let (query, ignored) = parse_request(&headers, body, take).await?;
    let k = query.k;
    let by_shard = match consistency {
        Consistency::Linearizable => app.node.try_search(query).await?,
        Consistency::Stale => app.node.try_search_stale(query).await?,
    };
    let shards_searched = u32::try_from(by_shard.len()).unwrap_or(u32::MAX);
    let results = nearest_of(by_shard.into_iter().flatten().collect(), k);
    Ok(Json(Answer { answer: SearchResponse { results, shards_searched }, ignored }))
}

async fn stats(State(app): State<App>) -> Json<Stats> {
    let held = app.node.held().into_iter();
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

fn check_vector(vector: &[f32], dimensions: usize) -> Result<(), ApiError> {
    if vector.len() != dimensions {
        let noun = if dimensions == 1 { "component" } else { "components" };
        let detail =
            format!("the vector must have {dimensions} {noun} (--dimensions), but has {}", vector.len());
        return Err(ApiError::invalid(detail));
    }
    if let Some(at) = vector.iter().position(|component| !component.is_finite()) {
        return Err(ApiError::invalid(format!("vector[{at}] is beyond the range of a 32-bit float")));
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
