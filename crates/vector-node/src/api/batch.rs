//! Validates and executes a batch request. A batch either writes several *points* (vectors with their id and metadata) or deletes
//! several points by id. An error names the point that caused the failure, and says which part of the batch was written.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::node::{BatchError, DataNode, MAX_VALUE_BYTES, RequestError};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::Epoch;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::list::List;
use super::narrowing::Effect;
use super::vector::Components;
use super::{ApiError, Store, check_id};
use crate::store::StoreOptions;
use crate::{metadata, value};

/// Maximum number of points or ids per request. With 384 dimensions, their JSON still fits the node's body limit.
pub(super) const MAX_POINTS: usize = 10_000;
/// Characters of an id that the text of an error shows.
const SHOWN_CHARS: usize = 64;

/// `POST /v1/vectors`, with the metadata as text.
#[derive(Deserialize)]
#[serde(expecting = "an object with `points`")]
pub(super) struct RawWriteRequest {
    points: List<RawPoint>,
    #[serde(default)]
    pub(super) dry_run: Option<bool>,
}

/// A point with its metadata as text.
#[derive(Deserialize)]
#[serde(expecting = "an object with `id` and `vector`")]
struct RawPoint {
    id: String,
    vector: Components,
    #[serde(default)]
    metadata: Option<Box<RawValue>>,
}

/// The progress of a failed batch. All ids in neither list were written or deleted.
#[derive(Debug, Serialize)]
pub(super) struct Progress {
    /// The ids whose write or delete had no effect, in the order of the request.
    not_done: Vec<Key>,
    /// The ids whose write or delete may have taken effect.
    unknown: Vec<Key>,
}

/// A validated batch.
pub(super) struct Batch {
    /// The name of the request field that holds the batch.
    field: &'static str,
    /// "written" or "deleted", for error messages.
    verb: &'static str,
    /// In the order of the request, with duplicates.
    ids: Vec<Key>,
    writes: BTreeMap<Key, Option<Value>>,
}

impl Batch {
    /// # Errors
    /// For the first point that can't be stored.
    pub(super) fn of_points(request: RawWriteRequest, options: &StoreOptions) -> Result<Self, ApiError> {
        let mut batch = Self::new("points", "written", request.points.count)?;
        for RawPoint { id, vector, metadata } in request.points.items {
            batch.push(&id, value_of(&id, vector, metadata.as_deref(), options).map(Some))?;
        }
        Ok(batch)
    }

    /// # Errors
    /// For the first id that is not valid.
    pub(super) fn of_ids(ids: List<String>) -> Result<Self, ApiError> {
        Self::validate_ids(ids, "deleted")
    }

    /// Validates the ids of a read, which has the same limits as a delete.
    ///
    /// # Errors
    /// For the first id that is not valid.
    pub(super) fn ids_to_read(ids: List<String>) -> Result<Vec<Key>, ApiError> {
        Ok(Self::validate_ids(ids, "read")?.ids)
    }

    /// Like [`Batch::ids_to_read`], for an update.
    pub(super) fn ids_to_update(ids: List<String>) -> Result<Vec<Key>, ApiError> {
        Ok(Self::validate_ids(ids, "updated")?.ids)
    }

    /// Returns the number of distinct points.
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    fn validate_ids(ids: List<String>, verb: &'static str) -> Result<Self, ApiError> {
        let mut batch = Self::new("ids", verb, ids.count)?;
        for id in ids.items {
            batch.push(&id, check_id(&id).map(|()| None))?;
        }
        Ok(batch)
    }

    fn new(field: &'static str, verb: &'static str, count: usize) -> Result<Self, ApiError> {
        if count > MAX_POINTS {
            let detail = format!(
                "a request may have at most {MAX_POINTS} {field}, but this one has {count}; nothing was {verb}"
            );
            return Err(ApiError::invalid(detail));
        }
        Ok(Self { field, verb, ids: Vec::with_capacity(count), writes: BTreeMap::new() })
    }

    fn push(&mut self, id: &str, value: Result<Option<Value>, ApiError>) -> Result<(), ApiError> {
        let value = value.map_err(|error| {
            let point = point_name(self.field, self.ids.len(), id);
            error.reworded(|why| format!("{point}: {why}; nothing was {}", self.verb))
        })?;
        let key = Key::from(id);
        self.ids.push(key.clone());
        self.writes.insert(key, value);
        Ok(())
    }

    /// Executes the batch. Returns the number of points in the request, and the epoch if all belong to one shard.
    ///
    /// # Errors
    /// Those of [`DataNode::try_write_batch`], with the progress.
    pub(super) async fn write<S: Store>(
        mut self,
        node: &DataNode<S>,
        epoch: Option<Epoch>,
        effect: Effect,
    ) -> Result<(usize, Option<Epoch>), ApiError> {
        if effect == Effect::DryRun {
            return Ok((self.ids.len(), None));
        }
        let writes = std::mem::take(&mut self.writes).into_iter().collect();
        match node.try_write_batch(writes, epoch).await {
            Ok(epoch) => Ok((self.ids.len(), epoch)),
            Err(failed) => Err(self.explain(failed)),
        }
    }

    fn explain(&self, failed: BatchError) -> ApiError {
        let is_tried = matches!(failed.error, RequestError::Failed(_));
        let error = ApiError::from(failed.error);
        if !is_tried {
            return error;
        }
        let (not_done, unknown) = (self.positions(&failed.not_written), self.positions(&failed.unknown));
        let (all, verb) = (self.ids.len(), self.verb);
        let mut summary = format!("{verb}: {} of {all}", all - not_done.len() - unknown.len());
        for (what, positions) in [(format!("not {verb}"), &not_done), ("unknown".to_owned(), &unknown)] {
            if let Some(&first) = positions.first() {
                let point = point_name(self.field, first, &self.ids[first]);
                summary += &format!("; {what}: {}, first {point}", positions.len());
            }
        }
        summary.extend(failed.why_unknown.map(|why| format!("; {why}")));
        let ids = |positions: Vec<usize>| positions.into_iter().map(|at| self.ids[at].clone()).collect();
        let progress = Progress { not_done: ids(not_done), unknown: ids(unknown) };
        error.reworded(|why| format!("{why}; {summary}")).with_progress(progress)
    }

    /// Returns the indexes of `keys` in the request.
    fn positions(&self, keys: &[Key]) -> Vec<usize> {
        let keys: BTreeSet<&Key> = keys.iter().collect();
        (0..self.ids.len()).filter(|at| keys.contains(&self.ids[*at])).collect()
    }
}

fn value_of(
    id: &str,
    vector: Components,
    metadata: Option<&RawValue>,
    options: &StoreOptions,
) -> Result<Value, ApiError> {
    check_id(id)?;
    let vector = vector.validate(options)?;
    let metadata = metadata.map(metadata::compact).transpose();
    let metadata = metadata.map_err(|error| ApiError::malformed(error.to_string()))?;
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

/// Formats a point as `points[7] (id "a")`.
fn point_name(field: &str, index: usize, id: &str) -> String {
    format!("{field}[{index}] {}", id_in_parentheses(id))
}

pub(super) fn id_in_parentheses(id: &str) -> String {
    let shown: String = id.chars().take(SHOWN_CHARS).collect();
    format!("(id {shown:?}{})", if shown.len() < id.len() { "..." } else { "" })
}

/// Formats the id of the point at `path` as `(id "a")`, for a body that failed to parse. Returns `None` if the body is not JSON.
pub(super) fn id_at(body: &[u8], path: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Points<'a> {
        #[serde(borrow)]
        points: List<&'a RawValue>,
    }
    #[derive(Deserialize)]
    struct Named {
        id: String,
    }
    let index: usize = path.strip_prefix("points[")?.split_once(']')?.0.parse().ok()?;
    let point = *serde_json::from_slice::<Points<'_>>(body).ok()?.points.items.get(index)?;
    Some(id_in_parentheses(&serde_json::from_str::<Named>(point.get()).ok()?.id))
}
