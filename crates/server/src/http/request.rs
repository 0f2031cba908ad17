//! Handles the query parameters and headers that select a copy, and the read of one row.

use axum::Json;
use axum::extract::Query;
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use ruvector_cluster_data_node::node::{DataNode, SearchOptions, ShardStore};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::{CollectionId, Epoch};
use ruvector_cluster_protocol::write_id::{self, WriteId};
use serde::{Deserialize, Serialize};

use super::ApiError;

/// The header with the shard's epoch. In a request, it is the epoch that the client routed by.
pub(super) const SHARD_EPOCH: &str = "x-shard-epoch";
/// The response header that names the node whose copy served the read of one row.
const SERVED_BY: &str = "x-served-by";

/// The query parameters of reads and searches.
#[derive(Deserialize)]
struct ReadParameters {
    consistency: Option<String>,
}

/// Returns the epoch that the client routed by.
///
/// # Errors
/// 422 if the header is not a number.
pub fn requested_epoch(headers: &HeaderMap) -> Result<Option<Epoch>, ApiError> {
    let Some(value) = headers.get(SHARD_EPOCH) else { return Ok(None) };
    let epoch = value.to_str().ok().and_then(|text| text.parse().ok()).map(Epoch);
    epoch.map(Some).ok_or_else(|| ApiError::invalid(format!("the {SHARD_EPOCH} header must be a number")))
}

/// Returns the id of a write, and the collection that the write is limited to.
pub(super) fn requested_write_id(
    headers: &HeaderMap,
) -> Result<Option<(WriteId, Option<CollectionId>)>, ApiError> {
    let Some(value) = headers.get(write_id::HEADER) else { return Ok(None) };
    value.to_str().ok().and_then(WriteId::from_header).map(Some).ok_or_else(|| {
        let why = "the x-write-id header must be WRITER-SEQUENCE-ATTEMPT, such as 9f3c2a7be01d44c5-1799401645123456-1: 16 \
                   hexadecimal digits, a number from 1 up to the Unix time in microseconds, and a number from 1";
        ApiError::invalid(why.to_owned()).nothing_was("done")
    })
}

/// Returns a handle whose writes have the request's id, if it has one.
///
/// # Errors
/// 422 if the header is invalid.
pub fn with_write_id<S: ShardStore>(node: DataNode<S>, headers: &HeaderMap) -> Result<DataNode<S>, ApiError> {
    Ok(match requested_write_id(headers)? {
        Some((id, _)) => node.with_write_id(id),
        None => node,
    })
}

/// Returns the options of a search with the request's `consistency`.
///
/// # Errors
/// 400 if that is unknown.
pub fn requested_options(uri: &Uri) -> Result<SearchOptions, ApiError> {
    let mut options = SearchOptions::default();
    if uri.query().is_none() {
        return Ok(options);
    }
    let Query(ReadParameters { consistency }) =
        Query::try_from_uri(uri).map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
    match consistency.as_deref() {
        None | Some("linearizable") => {}
        Some("stale") => options.stale = true,
        Some(other) => {
            return Err(ApiError::malformed(format!(
                "the query parameter `consistency` must be `linearizable` or `stale`, but is {other:?}"
            )));
        }
    }
    Ok(options)
}

/// Reads `key` with the request's consistency, and responds with the JSON of what `body_of` returns for its value.
///
/// # Errors
/// If the request is invalid, or the read fails.
pub async fn read_row<S: ShardStore, T: Serialize>(
    node: &DataNode<S>,
    key: &Key,
    uri: &Uri,
    headers: &HeaderMap,
    body_of: impl FnOnce(Option<Value>) -> Result<T, ApiError>,
) -> Result<Response, ApiError> {
    let epoch = requested_epoch(headers)?;
    let read = match requested_options(uri)?.stale {
        false => node.try_read_linearizable(key, epoch).await?,
        // The client's epoch only says which primary it expects, and a stale read needs no primary.
        true => node.try_read_stale(key).await?,
    };
    let mut response = with_epoch(Some(read.epoch), body_of(read.value).map(Json));
    if let Ok(node) = HeaderValue::from_str(read.served_by.as_str()) {
        response.headers_mut().insert(SERVED_BY, node);
    }
    Ok(response)
}

/// Adds the shard's epoch to a response.
pub fn with_epoch(epoch: Option<Epoch>, body: impl IntoResponse) -> Response {
    let mut response = body.into_response();
    if let Some(epoch) = epoch {
        response.headers_mut().insert(SHARD_EPOCH, epoch.0.into());
    }
    response
}
