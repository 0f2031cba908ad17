//! Validates a batch request. A batch either writes several *points* (vectors with their id and metadata) or names several points
//! by id.

use ruvector_cluster_data_node::node::{DataNode, MAX_VALUE_BYTES};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_server::http::{ApiError, Batch, KeyName, List, partition_field};
use ruvector_cluster_server::json::{self, JsonText};
use serde::Deserialize;

use super::effect::Effect;
use super::vector::Components;
use crate::store::{Points, StoreOptions};
use crate::value;

pub(super) const ID: KeyName = KeyName("id");

/// `POST /v1/vectors`, with the metadata as text.
#[derive(Deserialize)]
#[serde(expecting = "an object with `points`")]
pub(super) struct RawWriteRequest {
    points: List<RawPoint>,
    #[serde(default)]
    pub(super) dry_run: Option<bool>,
    #[serde(default, deserialize_with = "partition_field")]
    pub(super) partition: Option<String>,
}

/// A point with its metadata as text.
#[derive(Deserialize)]
#[serde(expecting = "an object with `id` and `vector`")]
pub(super) struct RawPoint {
    id: String,
    vector: Components,
    #[serde(default)]
    metadata: Option<JsonText>,
}

/// # Errors
/// For the first point that can't be stored.
pub(super) fn of_points(request: RawWriteRequest, options: &StoreOptions) -> Result<Batch, ApiError> {
    let mut batch = Batch::new("points", ID, "written", request.points.count)?;
    for RawPoint { id, vector, metadata } in request.points.items {
        batch.push(&id, || {
            value_of(&id, vector, metadata.as_ref().map(JsonText::borrowed), options).map(Some)
        })?;
    }
    Ok(batch)
}

/// Returns the ids of a read or an update, if each is in a partition that `node` covers.
pub(super) fn checked_ids(ids: &Batch, node: &DataNode<Points>) -> Result<Vec<Key>, ApiError> {
    ids.check_partitions(node).map(|()| ids.keys().to_vec())
}

/// Like [`Batch::write`], unless this is a dry run.
pub(super) async fn write(
    batch: Batch,
    node: &DataNode<Points>,
    epoch: Option<Epoch>,
    effect: Effect,
) -> Result<(usize, Option<Epoch>), ApiError> {
    match effect {
        Effect::Real => batch.write(node, epoch).await,
        Effect::DryRun => batch.check_partitions(node).map(|()| (batch.keys().len(), None)),
    }
}

/// Returns the text to store for the metadata in the request's `field`.
pub(super) fn compact_metadata(metadata: JsonText<&str>, field: &str) -> Result<String, String> {
    if !metadata.get().starts_with('{') {
        return Err(format!("`{field}` must be a JSON object or null"));
    }
    json::compact(metadata, field)
}

pub(super) fn value_of(
    id: &str,
    vector: Components,
    metadata: Option<JsonText<&str>>,
    options: &StoreOptions,
) -> Result<Value, ApiError> {
    let vector = vector.validate(options)?;
    let metadata = metadata.map(|metadata| compact_metadata(metadata, "metadata"));
    let metadata = metadata.transpose().map_err(ApiError::malformed)?;
    let value = value::encode(&vector, metadata.as_deref().unwrap_or(""));
    let value = value.map_err(|error| ApiError::invalid(error.to_string()))?;
    let bytes = id.len() + value.len();
    if bytes > MAX_VALUE_BYTES {
        return Err(ApiError::too_large(format!(
            "the point has {bytes} bytes, more than the limit of {MAX_VALUE_BYTES}"
        )));
    }
    Ok(value)
}

/// Formats the id of the point at `index` as `(id "a")`, for a body that failed to parse. Returns `None` if the body is not JSON.
pub(super) fn id_at(body: &[u8], index: usize) -> Option<String> {
    #[derive(Deserialize)]
    struct Points<'a> {
        #[serde(borrow)]
        points: List<JsonText<&'a str>>,
    }
    #[derive(Deserialize)]
    struct Named {
        id: String,
    }
    let point = *serde_json::from_slice::<Points<'_>>(body).ok()?.points.items.get(index)?;
    Some(ID.in_parentheses(&serde_json::from_str::<Named>(point.get()).ok()?.id))
}
