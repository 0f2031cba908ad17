//! Serves deletes: of one point, by ids, by a filter, of a partition, and of all points.
//!
//! A dry run is decided on the node that receives the request. Other nodes get only reads for it, so an
//! older node can't mistake it for a delete.
//!
//! A delete by filter stays with the collection that it began in. If its name moves, it fails and leaves the new target alone.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use ruvector_cluster_data_node::node::{GatewayError, RequestError};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_server::http::{
    ApiError, List, delete_keys, parse_with, partition_field, requested_epoch, with_epoch,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Service;
use super::batch::{self, ID};
use super::body::{Changed, parse_request};
use super::contention::Contention;
use super::effect::Effect;
use super::selection::{AbsentFields, Nullable, Selection, even_null, next_page, reject_mistaken_filter};
use super::shards::Shards;
use super::vectors::PointPath;
use super::vocabulary::Names;
use crate::filter::Filter;
use crate::query::With;
use crate::value;

/// How often a delete by filter repeats deletes whose outcome is unknown.
const MAX_RETRIES: usize = 2;
/// The deletes per shard that share one deadline. A shard takes this many in one write, and on a slow disk,
/// each write waits for seconds.
const DELETES_PER_SHARD: usize = 256;

/// The optional body of `DELETE /v1/vectors/{id}`.
#[derive(Deserialize)]
struct DeleteOptions {
    dry_run: Option<bool>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `ids`, `filter` or `all`")]
struct DeleteBody {
    #[serde(default, deserialize_with = "even_null")]
    ids: Nullable<List<String>>,
    #[serde(default, deserialize_with = "even_null")]
    filter: Nullable<Box<RawValue>>,
    #[serde(default, deserialize_with = "even_null")]
    all: Nullable<bool>,
    allow_absent_fields: Option<bool>,
    dry_run: Option<bool>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

/// The response to `POST /v1/delete`.
#[derive(Serialize)]
struct DeleteResponse {
    /// The number of ids in the request. None of them exists any more.
    deleted: usize,
    /// For a delete by filter: the first 100 points that it has kept, because no copy has their metadata intact.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<String>,
}

pub(super) async fn one(
    service: Service,
    path: Result<Path<PointPath>, PathRejection>,
    mut effect: Effect,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let Path(PointPath { id }) = path?;
    ID.check(&id)?;
    service.node.check_key(&id)?;
    // The route needs no body, but a client may put its options there.
    if body.trim_ascii_start().starts_with(b"{") {
        let take = move |DeleteOptions { dry_run }| Ok(effect.and(dry_run));
        effect = parse_with::<Names, _, _>(body, take).await?;
    } else {
        effect = effect.and_form(&body)?;
    }
    let epoch = requested_epoch(&headers)?;
    let epoch = match effect {
        Effect::Real => delete_keys(&service.node, vec![Key::from(id)], epoch).await?,
        Effect::DryRun => None,
    };
    Ok(with_epoch(epoch, StatusCode::NO_CONTENT))
}

pub(super) async fn many(
    service: Service,
    effect: Effect,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let take = move |DeleteBody { partition, ids, filter, all, allow_absent_fields, dry_run }| {
        let selection = Selection::parse(partition.as_deref(), ids, filter, all, "deleted")?;
        let absent_fields = AbsentFields::requested(allow_absent_fields, BTreeSet::new());
        Ok((effect.and(dry_run), partition, selection, absent_fields))
    };
    let (effect, partition, selection, absent_fields) = parse_request(&headers, body, take).await?;
    let service = service.in_partition(partition.as_deref())?;
    let mut lost = Vec::new();
    let (deleted, epoch) = match selection {
        Selection::Ids(ids) => batch::write(ids, &service.node, requested_epoch(&headers)?, effect).await?,
        Selection::Matching(filter) => {
            let mut deleted = 0;
            let done = by_filter(&service, filter.as_ref(), &absent_fields, effect, &mut deleted).await;
            lost = done.map_err(|error| error.without_repeat().after_changing(deleted, "deleted"))?;
            (deleted, None)
        }
    };
    let lost = lost.iter().map(Key::to_string).collect();
    Ok(with_epoch(epoch, Json(Changed::new(DeleteResponse { deleted, lost }, effect))))
}

/// Deletes the matching points, and counts them in `deleted`. A dry run only counts them. Returns the lost points that may
/// match, and are kept.
async fn by_filter(
    service: &Service,
    filter: Option<&Filter>,
    absent_fields: &AbsentFields,
    effect: Effect,
    deleted: &mut usize,
) -> Result<Vec<Key>, ApiError> {
    let mut lost = Vec::new();
    if let Some(filter) = filter {
        let mut shards = service.primaries();
        reject_mistaken_filter(&mut shards, filter, absent_fields, "deleted").await?;
        lost = shards.undecided_lost(filter).await?;
    }
    let service = service.for_selected_points(effect, None).await?;
    let mut shards = service.primaries();
    match effect {
        Effect::Real => delete_matching(&mut shards, filter, deleted).await?,
        Effect::DryRun => *deleted = count_matching(&mut shards, filter).await?,
    }
    Ok(lost)
}

/// Counts what a delete would remove. Unlike a count, that includes lost points.
async fn count_matching(shards: &mut Shards<'_>, filter: Option<&Filter>) -> Result<usize, ApiError> {
    let (mut after, mut count) = (None, 0);
    loop {
        let (page, last) = next_page(shards, after, filter).await?;
        (after, count) = (last, count + page.len());
        if after.is_none() {
            return Ok(count);
        }
    }
}

/// Deletes the matching points page by page, and counts them in `deleted`.
async fn delete_matching(
    shards: &mut Shards<'_>,
    filter: Option<&Filter>,
    deleted: &mut usize,
) -> Result<(), ApiError> {
    let mut after = None;
    loop {
        let (page, last) = next_page(shards, after, filter).await?;
        for points in page.chunks(DELETES_PER_SHARD * shards.count_of_shards()) {
            if let Some(filter) = filter {
                delete_while_matching(shards, filter, points.to_vec(), deleted).await?;
            } else {
                let ids = points.iter().map(|point| point.key.clone()).collect();
                delete_keys(shards.node, ids, None).await?;
                *deleted += points.len();
            }
        }
        after = last;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Deletes `points`, which matched `filter` when they were read. One that has changed since is read again, and is kept only if it
/// no longer matches.
async fn delete_while_matching(
    shards: &mut Shards<'_>,
    filter: &Filter,
    mut points: Vec<Write>,
    deleted: &mut usize,
) -> Result<(), ApiError> {
    let matches = |point: &Write| match point.value.as_deref().map(value::parts) {
        Some(Ok((_, metadata))) => filter.matches(&point.key, metadata),
        Some(Err(_)) | None => filter.matches_id(&point.key) == Some(true),
    };
    let mut contention = Contention::default();
    loop {
        let skipped = BTreeSet::from_iter(delete_unchanged(shards, &points).await?);
        let skipped_count = skipped.len();
        *deleted += points.len() - skipped_count;
        let changed = shards.get(skipped, With { vector: false, metadata: true }).await?;
        // A repeated write skips the points that its first attempt has deleted.
        *deleted += skipped_count - changed.len();
        points = changed.into_values().filter(matches).collect();
        let Some(first) = points.first() else { return Ok(()) };
        contention.allow_retry(&first.key)?;
    }
}

/// Deletes the points that still have their stamps. Returns the ids of the others.
async fn delete_unchanged(shards: &Shards<'_>, points: &[Write]) -> Result<Vec<Key>, RequestError> {
    let mut retries = 0;
    loop {
        let stamped = points.iter().map(|point| (point.key.clone(), point.position, None)).collect();
        match shards.node.try_write_unchanged(stamped).await {
            // One slow write must not end a long delete. The stamps make a repetition harmless.
            Err(RequestError::Failed(GatewayError::Unknown)) if retries < MAX_RETRIES => retries += 1,
            done => return done,
        }
    }
}
