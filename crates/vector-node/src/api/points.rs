//! Serves the requests that read many points: get, count and scroll.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_server::http::{ApiError, Batch, List, Scroll, cursor_of, partition_field};
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Service;
use super::batch::{ID, checked_ids};
use super::body::parse_request;
use crate::filter::{Condition, Filter};
use crate::query::With;
use crate::store::DamagedRow;
use crate::value;

pub(super) const WHOLE: With = With { vector: true, metadata: true };

/// An element of `with`.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Part {
    Metadata,
    Vector,
}

/// How a scroll returns vectors.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    #[default]
    Array,
    /// Base64 of little-endian `f32`, which is smaller, and much faster to write and parse.
    Base64,
}

/// A vector in a response.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum VectorJson {
    Array(Vec<f32>),
    Base64(String),
}

impl Encoding {
    /// Returns the typical size of a vector as JSON.
    fn bytes(self, dimensions: usize) -> usize {
        match self {
            Self::Array => dimensions * "0.12345678,".len(),
            Self::Base64 => dimensions * 16 / 3,
        }
    }

    fn encode(self, vector: Vec<f32>) -> VectorJson {
        match self {
            Self::Array => VectorJson::Array(vector),
            Self::Base64 => {
                let bytes: Vec<[u8; 4]> = vector.into_iter().map(f32::to_le_bytes).collect();
                VectorJson::Base64(STANDARD.encode(bytes.as_flattened()))
            }
        }
    }
}

/// A point or a hit in a response.
#[derive(Serialize)]
pub(super) struct PointJson {
    pub(super) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) score: Option<f32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) vector: Option<VectorJson>,
    /// `Some(None)` if the metadata were requested, and the point has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<Option<JsonText>>,
}

impl PointJson {
    /// Decodes the requested parts of a point. `value` is `None` if its shard could not read it.
    pub(super) fn new(id: String, value: Option<&Value>, with: With) -> Result<Self, ApiError> {
        Self::encoded(id, value, with, Encoding::Array)
    }

    fn encoded(id: String, value: Option<&Value>, with: With, encoding: Encoding) -> Result<Self, ApiError> {
        let mut point = Self { id, score: None, vector: None, metadata: None };
        if with != With::default() {
            let decoded = value.ok_or("its row is damaged".to_owned());
            let decoded = decoded.and_then(|value| value::decode(value).map_err(|cause| cause.to_string()));
            let damaged = |cause| ApiError::damaged(DamagedRow { id: point.id.clone(), cause }.to_string());
            let (vector, metadata) = decoded.map_err(damaged)?;
            (point.vector, point.metadata) =
                (with.vector.then(|| encoding.encode(vector)), with.metadata.then_some(metadata));
        }
        Ok(point)
    }
}

pub(super) fn with_of(parts: &[Part]) -> With {
    With { vector: parts.contains(&Part::Vector), metadata: parts.contains(&Part::Metadata) }
}

/// Parses a request's filter. The empty filter matches everything, so it becomes `None`.
pub(super) fn parse_filter(json: Option<Box<RawValue>>) -> Result<Option<Filter>, ApiError> {
    let filter = json.map(Filter::parse).transpose().map_err(ApiError::invalid)?;
    Ok(filter.filter(|filter| !matches!(filter.root(), Condition::All(parts) if parts.is_empty())))
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `ids`")]
struct GetBody {
    ids: List<String>,
    with: Option<Vec<Part>>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

#[derive(Serialize)]
struct GetResponse {
    points: Vec<PointJson>,
    missing: Vec<Key>,
}

pub(super) async fn get(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let take = |GetBody { partition, ids, with }| {
        Ok((partition, Batch::of_keys("ids", ID, "read", ids)?, with.as_deref().map_or(WHOLE, with_of)))
    };
    let (partition, ids, with) = parse_request(&headers, body, take).await?;
    let service = service.in_partition(partition.as_deref())?;
    let mut ids = checked_ids(&ids, &service.node)?;
    let mut distinct = BTreeSet::new();
    ids.retain(|id| distinct.insert(id.clone()));
    let mut shards = service.shards(&uri)?;
    let values = shards.get(distinct, with).await?;
    shards
        .reservation
        .respond(move || {
            let (found, missing): (Vec<Key>, _) = ids.into_iter().partition(|id| values.contains_key(id));
            let points =
                found.iter().map(|id| PointJson::new(id.to_string(), values[id].value.as_ref(), with));
            Ok(GetResponse { points: points.collect::<Result<_, _>>()?, missing })
        })
        .await
}

#[derive(Deserialize)]
#[serde(expecting = "an object, such as {}")]
struct CountBody {
    filter: Option<Box<RawValue>>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

pub(super) async fn count(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let take = |CountBody { partition, filter }| Ok((partition, parse_filter(filter)?));
    let (partition, filter) = parse_request(&headers, body, take).await?;
    let service = service.in_partition(partition.as_deref())?;
    let count = service.shards(&uri)?.count(filter).await?;
    Ok(Json(count).into_response())
}

#[derive(Deserialize)]
#[serde(expecting = "an object, such as {}")]
struct ScrollBody {
    cursor: Option<String>,
    limit: Option<usize>,
    filter: Option<Box<RawValue>>,
    with: Option<Vec<Part>>,
    encoding: Option<Encoding>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

#[derive(Serialize)]
struct ScrollResponse {
    points: Vec<JsonText>,
    next_cursor: Option<String>,
    /// The ids in this page whose points no copy has intact.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<Key>,
}

pub(super) async fn scroll(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let collection = service.node.collection_id();
    let take = move |ScrollBody { partition, cursor, limit, filter, with, encoding }| {
        Ok((
            partition,
            Scroll::requested(cursor.as_deref(), limit, collection)?,
            parse_filter(filter)?,
            with.as_deref().map_or(WHOLE, with_of),
            encoding.unwrap_or_default(),
        ))
    };
    let (partition, scroll, filter, with, encoding) = parse_request(&headers, body, take).await?;
    let service = service.in_partition(partition.as_deref())?;
    let dimensions = if with.vector { service.node.store_options().dimensions } else { 0 };
    let scroll = scroll.within(&service.node)?.of_rows_with(encoding.bytes(dimensions));
    let mut shards = service.shards(&uri)?;
    let page = shards.scroll(scroll, filter.as_ref(), with).await?;
    shards
        .reservation
        .respond(move || {
            let (points, lost, last) = Scroll::encode(page, |id, value| {
                PointJson::encoded(id.to_string(), Some(value), with, encoding)
            })?;
            Ok(ScrollResponse { points, next_cursor: last.map(|id| cursor_of(&id, collection)), lost })
        })
        .await
}
