//! Serves `POST /v1/search` and `POST /v1/search/batch`.
//!
//! Shards return only ids and scores. If the client wants metadata or vectors, the node then reads the final hits. A point may be
//! overwritten between the search and that read, so that, for example, it no longer matches a filter on the tenant. So the node
//! checks each hit again, and repeats the search if any hit has changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_server::http::{ApiError, List, Values, off_runtime, partition_field};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Service;
use super::body::parse_request;
use super::points::{Part, PointJson, parse_filter, with_of};
use super::scopes::Scopes;
use super::shards::{Hits, Shards};
use super::vector::Components;
use crate::query::{Search, With};
use crate::store::{Found, Metric, StoreOptions};
use crate::value;

/// The maximum of `k` and of `ef`, and of the sum of `k` in a batch.
const MAX_RESULTS: usize = 10_000;
/// The maximum number of searches in a batch.
const MAX_SEARCHES: usize = 100;
/// How often a search runs if its hits keep changing. After that, hits that no longer exist or match are left out.
const ATTEMPTS: usize = 3;

#[derive(Deserialize)]
#[serde(expecting = "an object with `vector` and `k`")]
pub(super) struct SearchBody {
    vector: Components,
    k: usize,
    filter: Option<Box<RawValue>>,
    with: Option<Vec<Part>>,
    exact: Option<bool>,
    ef: Option<usize>,
    max_score: Option<f32>,
    partial: Option<bool>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `searches`")]
struct BatchBody {
    searches: List<SearchBody, MAX_SEARCHES>,
    partial: Option<bool>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

/// Validated searches, with one entry per search in each list.
#[derive(Default)]
struct Searches {
    queries: Vec<Search>,
    with: Vec<With>,
    partial: Vec<bool>,
    max_scores: Vec<Option<f32>>,
    partitions: Vec<Option<String>>,
}

#[derive(Serialize)]
struct Results {
    results: Vec<PointJson>,
    shards_searched: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards_missing: Option<Vec<ShardId>>,
    /// The lost points that may match. Any of them may be nearer than the results.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<Key>,
}

#[derive(Serialize)]
struct BatchResults {
    searches: Vec<Results>,
}

pub(super) async fn search(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let (shards, options) = (service.shards(&uri)?, service.options.clone());
    let take = move |body| Searches::default().and(body, &options);
    let searches = parse_request(&headers, body, take).await?;
    let scopes = Scopes::new(&service, &searches.partitions)?;
    run(shards, &scopes, searches, service.options.metric, |mut results| results.pop()).await
}

pub(super) async fn search_batch(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let (shards, options) = (service.shards(&uri)?, service.options.clone());
    let take = move |body: BatchBody| Ok((body.partition.clone(), Searches::of_batch(body, &options)?));
    let (partition, searches) = parse_request(&headers, body, take).await?;
    let scopes = Scopes::new(&service.in_partition(partition.as_deref())?, &searches.partitions)?;
    run(shards, &scopes, searches, service.options.metric, |searches| BatchResults { searches }).await
}

impl Searches {
    fn and(mut self, body: SearchBody, options: &StoreOptions) -> Result<Self, ApiError> {
        let SearchBody { vector, k, filter, with, exact, ef, max_score, partition, partial } = body;
        let vector = vector.validate(options)?;
        if let Some((name, _)) =
            [("k", Some(k)), ("ef", ef)].iter().find(|(_, value)| *value > Some(MAX_RESULTS))
        {
            return Err(ApiError::invalid(format!("field `{name}` must be at most {MAX_RESULTS}")));
        }
        self.queries.push(Search {
            vector,
            k,
            filter: parse_filter(filter)?,
            exact: exact == Some(true),
            ef,
        });
        self.with.push(with_of(&with.unwrap_or_default()));
        self.max_scores.push(max_score);
        self.partitions.push(partition);
        self.partial.push(partial == Some(true));
        Ok(self)
    }

    fn of_batch(
        BatchBody { searches, partition, partial }: BatchBody,
        options: &StoreOptions,
    ) -> Result<Self, ApiError> {
        if searches.count > MAX_SEARCHES {
            let detail = format!(
                "a batch may have at most {MAX_SEARCHES} searches, but this one has {}",
                searches.count
            );
            return Err(ApiError::invalid(detail));
        }
        let batch =
            searches.items.into_iter().enumerate().try_fold(Self::default(), |batch, (at, search)| {
                if partition.is_some() && search.partition.is_some() && search.partition != partition {
                    let why = "`partition` differs from that of the batch";
                    return Err(ApiError::invalid(why.to_owned()).at_item("searches", at));
                }
                // The partition of a whole batch narrows its service instead.
                let own = search.partition.filter(|_| partition.is_none());
                let search = SearchBody { partition: own, partial: search.partial.or(partial), ..search };
                batch.and(search, options).map_err(|error| error.at_item("searches", at))
            })?;
        match batch.queries.iter().map(|search| search.k).sum() {
            0..=MAX_RESULTS => Ok(batch),
            all => Err(ApiError::invalid(format!(
                "the sum of `k` in a batch must be at most {MAX_RESULTS}, but is {all}"
            ))),
        }
    }

    /// Removes the hits that are farther away than their search allows.
    fn apply_max_scores(&self, hits: &mut [Hits]) {
        for (max_score, hits) in self.max_scores.iter().zip(hits) {
            hits.found.retain(|hit| max_score.is_none_or(|max_score| hit.score <= max_score));
        }
    }

    /// Returns the ids of the hits whose points must be read, and the parts to read.
    fn to_read(&self, hits: &[Hits]) -> (BTreeSet<Key>, With) {
        let (mut ids, mut parts) = (BTreeSet::new(), With { vector: true, metadata: false });
        for ((search, with), hits) in self.queries.iter().zip(&self.with).zip(hits) {
            if *with != With::default() {
                ids.extend(hits.found.iter().map(|hit| Key::from(hit.id.as_str())));
                parts.metadata |= with.metadata || search.filter.is_some();
            }
        }
        (ids, parts)
    }

    /// Checks the hits against the points that were read, and corrects them. Returns whether all were unchanged.
    fn confirm(&self, hits: &mut [Hits], values: &Values, metric: Metric) -> bool {
        let mut is_unchanged = true;
        for ((search, with), hits) in self.queries.iter().zip(&self.with).zip(hits.iter_mut()) {
            if *with == With::default() {
                continue;
            }
            let query = metric.prepare(search.vector.clone());
            hits.found.retain_mut(|hit| {
                let value = values.get(hit.id.as_str()).and_then(|point| point.value.as_ref());
                let score = value.and_then(|value| score_of(&hit.id, value, search, &query, metric));
                // Another kind of processor may round differently.
                let is_same =
                    score.is_some_and(|score| (score - hit.score).abs() <= 1e-5 * score.abs().max(1.0));
                is_unchanged &= is_same;
                hit.score = score.filter(|_| !is_same).unwrap_or(hit.score);
                score.is_some()
            });
            hits.found = crate::store::nearest_of(std::mem::take(&mut hits.found), search.k);
        }
        self.apply_max_scores(hits);
        is_unchanged
    }
}

/// Returns the score of a point, if it matches the filter. `query` is the prepared vector of `search`.
fn score_of(id: &str, value: &Value, search: &Search, query: &[f32], metric: Metric) -> Option<f32> {
    let (vector, metadata) = value::split(value).ok()?;
    let matches = search.filter.as_ref().is_none_or(|filter| filter.matches(id, metadata));
    matches.then(|| metric.score(query, &metric.prepare(vector)))
}

/// Runs the searches, and responds with the body that `body_of` builds from their results.
async fn run<'a, T: Serialize>(
    mut shards: Shards<'a>,
    scopes: &'a Scopes,
    searches: Searches,
    metric: Metric,
    body_of: impl FnOnce(Vec<Results>) -> T + Send + 'static,
) -> Result<Response, ApiError> {
    if let Some(service) = scopes.common_service() {
        shards = Shards { options: shards.options, ..service.primaries() };
    }
    shards.options.partial = !searches.partial.is_empty() && searches.partial.iter().all(|partial| *partial);
    let (searches, mut attempts) = (Arc::new(searches), 1..=ATTEMPTS);
    let (hits, values) = loop {
        let mut hits = scopes.search(&searches.queries, &shards.options).await?;
        if hits.iter().map(|hits| hits.shards_searched).max() == Some(0) {
            return Err(ApiError::unavailable("no shard can be searched".to_owned()));
        }
        searches.apply_max_scores(&mut hits);
        let (ids, parts) = searches.to_read(&hits);
        let values = shards.get(ids, parts).await?;
        // The response has a point once for each search that found it.
        let size = |hit: &Found| {
            hit.id.len()
                + values.get(hit.id.as_str()).and_then(|point| point.value.as_ref()).map_or(0, Value::len)
        };
        let (bytes, searches) = (hits.iter().flat_map(|hits| &hits.found).map(size).sum(), searches.clone());
        shards.reservation.grow_to(bytes)?;
        let confirm = move || Ok((searches.confirm(&mut hits, &values, metric), hits, values));
        let (is_unchanged, hits, values) = off_runtime(bytes, confirm).await?;
        if is_unchanged || attempts.next() == Some(ATTEMPTS) {
            break (hits, values);
        }
    };
    shards
        .reservation
        .respond(move || {
            let results = hits.into_iter().zip(&searches.with).zip(&searches.partial).map(
                |((Hits { found, shards_searched, shards_missing, lost }, &with), partial)| Results {
                    results: found.into_iter().filter_map(|hit| hit_json(hit, with, &values)).collect(),
                    shards_searched,
                    shards_missing: partial.then_some(shards_missing),
                    lost,
                },
            );
            Ok(body_of(results.collect()))
        })
        .await
}

/// Returns `None` for a hit whose stored metadata are not JSON, since one such point must not fail a search.
fn hit_json(Found { id, score }: Found, with: With, values: &Values) -> Option<PointJson> {
    let value = values.get(id.as_str()).and_then(|point| point.value.as_ref());
    let point = PointJson::new(id, value, with)
        .inspect_err(|error| tracing::debug!(?error, "a search skipped a hit"));
    Some(PointJson { score: Some(score), ..point.ok()? })
}
