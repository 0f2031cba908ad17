//! Serves `POST /v1/update`, which changes the metadata of points and keeps their vectors.
//!
//! The node reads each point, and writes its new value on the condition that the point still has the stamp that was read. If
//! another write came between, the node reads the point again. So each point changes atomically: an update never undoes another
//! write, never revives a deleted point, and changes only a point that matches its filter at that moment.

mod change;

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::http::HeaderMap;
use ruvector_cluster_data_node::node::MAX_VALUE_BYTES;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_data_node::unstable::MAX_LOST_KEYS;
use ruvector_cluster_server::http::{ApiError, List, Scroll, Values, off_runtime, partition_field};
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use super::Service;
use super::batch::{ID, checked_ids};
use super::body::{Changed, parse_request};
use super::contention::Contention;
use super::effect::Effect;
use super::points::{WHOLE, parse_filter};
use super::selection::{AbsentFields, Nullable, Selection, even_null, next_page, reject_mistaken_filter};
use crate::filter::Filter;
use crate::value;
use change::Change;

/// A shard takes this many points in one write. Their ids also fit into one filter, even if each byte is escaped.
const POINTS_AT_A_TIME: usize = 256;

#[derive(Deserialize)]
#[serde(expecting = "an object with `ids`, `filter` or `all`, and with `set`, `unset` or `replace`")]
struct UpdateBody {
    #[serde(default, deserialize_with = "even_null")]
    ids: Nullable<List<String>>,
    #[serde(default, deserialize_with = "even_null")]
    filter: Nullable<Box<RawValue>>,
    #[serde(default, deserialize_with = "even_null")]
    all: Nullable<bool>,
    set: Option<JsonText>,
    unset: Option<List<String>>,
    #[serde(default, deserialize_with = "even_null")]
    replace: Option<JsonText>,
    allow_absent_fields: Option<bool>,
    dry_run: Option<bool>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

#[derive(Serialize)]
pub(super) struct UpdateResponse {
    updated: usize,
    /// Only for an update by ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<Vec<Key>>,
    /// The points that are damaged in every copy, and so are not updated: those of `missing`, or the first that may match.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<Key>,
}

pub(super) async fn update(
    service: Service,
    effect: Effect,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Changed<UpdateResponse>>, ApiError> {
    let take = move |UpdateBody {
                         partition,
                         ids,
                         filter,
                         all,
                         set,
                         unset,
                         replace,
                         allow_absent_fields,
                         dry_run,
                     }| {
        let selection = Selection::parse(partition.as_deref(), ids, filter, all, "updated")?;
        let set = set.as_ref().map(JsonText::borrowed);
        let change = Change::parse(set, unset, replace.as_ref().map(JsonText::borrowed))?;
        let absent_fields = AbsentFields::requested(allow_absent_fields, change.paths());
        Ok((effect.and(dry_run), partition, selection, absent_fields, change))
    };
    let (effect, partition, selection, absent_fields, change) = parse_request(&headers, body, take).await?;
    let service = service.in_partition(partition.as_deref())?;
    let mut update = Update { service, change, filter: None, effect, updated: 0, lost: BTreeSet::new() };
    let missing = match selection {
        Selection::Ids(ids) => update.by_ids(checked_ids(&ids, &update.service.node)?).await.map(Some),
        Selection::Matching(filter) => {
            update.by_filter(filter, &absent_fields).await.map(|()| None).map_err(ApiError::without_repeat)
        }
    };
    let Update { updated, lost, .. } = update;
    let changed = if effect == Effect::Real { updated } else { 0 };
    let missing = missing.map_err(|error| error.after_changing(changed, "updated"))?;
    let lost = match &missing {
        Some(missing) => missing.iter().filter(|id| lost.contains(*id)).cloned().collect(),
        None => lost.into_iter().take(MAX_LOST_KEYS).collect(),
    };
    Ok(Json(Changed::new(UpdateResponse { updated, missing, lost }, effect)))
}

/// An update in progress.
struct Update {
    service: Service,
    change: Change,
    filter: Option<Filter>,
    effect: Effect,
    updated: usize,
    /// The selected points that could not be updated, because they are lost.
    lost: BTreeSet<Key>,
}

impl Update {
    /// Returns the ids without a point, in the order of the request.
    async fn by_ids(&mut self, mut ids: Vec<Key>) -> Result<Vec<Key>, ApiError> {
        let (mut distinct, mut missing) = (BTreeSet::new(), Vec::new());
        ids.retain(|id| distinct.insert(id.clone()));
        self.service = self.service.for_selected_points(self.effect, Some(&ids)).await?;
        for ids in ids.chunks(POINTS_AT_A_TIME) {
            let updated = self.change_points(ids.to_vec()).await?;
            missing.extend(ids.iter().filter(|id| !updated.contains(*id)).cloned());
        }
        Ok(missing)
    }

    async fn by_filter(
        &mut self,
        filter: Option<Filter>,
        absent_fields: &AbsentFields,
    ) -> Result<(), ApiError> {
        if let Some(filter) = &filter {
            let mut shards = self.service.primaries();
            reject_mistaken_filter(&mut shards, filter, absent_fields, "updated").await?;
            self.lost.extend(shards.undecided_lost(filter).await?);
        }
        self.filter = filter;
        let service = self.service.for_selected_points(self.effect, None).await?;
        self.service = service.clone();
        let mut shards = service.primaries();
        let mut after = None;
        loop {
            let (page, last) = next_page(&mut shards, after, self.filter.as_ref()).await?;
            for points in page.chunks(POINTS_AT_A_TIME) {
                self.change_points(points.iter().map(|point| point.key.clone()).collect()).await?;
            }
            after = last;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Updates those of the points that exist and match, and returns their ids.
    async fn change_points(&mut self, mut pending: Vec<Key>) -> Result<BTreeSet<Key>, ApiError> {
        let mut updated = BTreeSet::new();
        let mut contention = Contention::default();
        loop {
            pending = self.attempt(pending, &mut updated).await?;
            let Some(first) = pending.first() else { return Ok(updated) };
            contention.allow_retry(first)?;
        }
    }

    /// Reads and writes each point once. Returns the ids of those that another write has changed meanwhile.
    async fn attempt(&mut self, ids: Vec<Key>, updated: &mut BTreeSet<Key>) -> Result<Vec<Key>, ApiError> {
        // Unlike a get, a scroll returns large points in several pages.
        let by_id = to_raw_value(&json!({"$id": {"$in": ids}})).expect("a JSON value can be serialized");
        let (by_id, mut shards) = (parse_filter(Some(by_id))?, self.service.primaries());
        let (limit, mut after, mut outdated) = (ids.len() + 1, None, Vec::new());
        shards.options.keys = Some(ids);
        loop {
            let (page, last) = shards.scroll(Scroll::new(after, limit), by_id.as_ref(), WHOLE).await?;
            self.lost
                .extend(page.values().filter(|point| point.value.is_none()).map(|point| point.key.clone()));
            let (change, filter) = (self.change.clone(), self.filter.clone());
            let bytes =
                page.values().map(Write::size_bytes).sum::<usize>() + page.len() * change.size_bytes();
            shards.reservation.grow_to(bytes)?;
            let (mut done, writes) = off_runtime(bytes, move || plan(page, &change, filter.as_ref())).await?;
            if self.effect == Effect::Real {
                let writes = writes.into_iter().map(|write| (write.key, write.position, write.value));
                let skipped = self.service.node.try_write_unchanged(writes.collect()).await?;
                done.retain(|id| !skipped.contains(id));
                outdated.extend(skipped);
            }
            self.updated += done.len();
            updated.extend(done);
            after = last;
            if after.is_none() {
                return Ok(outdated);
            }
        }
    }
}

/// Returns the ids of the matching points, and a write for each of those that changes. Its position is its condition.
fn plan(page: Values, change: &Change, filter: Option<&Filter>) -> Result<(Vec<Key>, Vec<Write>), ApiError> {
    let (mut matching, mut writes) = (Vec::new(), Vec::new());
    for (id, point) in page {
        // A lost point has no vector to keep.
        let Some(old) = &point.value else { continue };
        let new = new_value(&id, old, change, filter);
        let new =
            new.map_err(|error| error.reworded(|why| format!("a point {}: {why}", ID.in_parentheses(&id))))?;
        let Some(new) = new else { continue };
        matching.push(id);
        if new != old {
            writes.push(Write { value: Some(new), ..point });
        }
    }
    Ok((matching, writes))
}

/// Returns `None` if the point doesn't match.
fn new_value(
    id: &str,
    old: &Value,
    change: &Change,
    filter: Option<&Filter>,
) -> Result<Option<Value>, ApiError> {
    let damaged = |error: value::PointError| ApiError::damaged(error.to_string());
    let (components, metadata) = value::parts(old).map_err(damaged)?;
    if filter.is_some_and(|filter| !filter.matches(id, metadata)) {
        return Ok(None);
    }
    change.check_dotted_names(metadata)?;
    let metadata = change.apply(metadata).map_err(|error| damaged(error.into()))?;
    let new = value::join(components, metadata.as_bytes()).map_err(damaged)?;
    match id.len() + new.len() {
        0..=MAX_VALUE_BYTES => Ok(Some(new)),
        bytes => Err(ApiError::too_large(format!(
            "it would have {bytes} bytes, more than the limit of {MAX_VALUE_BYTES}"
        ))),
    }
}
