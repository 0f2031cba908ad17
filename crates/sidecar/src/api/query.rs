//! Serves `POST /v1/query`: sends a query to the shards' programs, and merges their results.

use axum::body::Bytes;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use ruvector_cluster_data_node::node::Searched;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::json::from_slice;
use ruvector_cluster_server::http::{
    ApiError, Batch, List, MAX_ROWS, in_partition, partition_field, requested_options,
};
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{KEY, Service, compact, parse};
use crate::isolation::UNDECLARED;
use crate::store::{Found, Query};

#[derive(Deserialize)]
#[serde(expecting = "an object with `query`")]
struct QueryBody {
    query: Box<RawValue>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
    keys: Option<List<String>>,
    partial: Option<bool>,
    top: Option<usize>,
}

#[derive(Serialize)]
struct QueryResponse {
    results: Vec<JsonText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards_missing: Option<Vec<ShardId>>,
    /// The first keys that the indexes lack, because no copy has their rows intact.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<Key>,
}

/// The fields by which `top` orders hits.
#[derive(Deserialize)]
#[serde(expecting = "an object with `key` and `score`")]
struct Hit {
    key: String,
    score: f64,
}

/// Why a shard's program has returned no result.
struct ShardError {
    shard: ShardId,
    node: NodeId,
    why: String,
    cause: Cause,
}

/// The kinds of [`ShardError`], in order of precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Failed,
    /// The program doesn't filter by partition.
    Undeclared,
    /// The program has responded with `error`.
    Refused,
}

pub(super) async fn query(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let mut options = requested_options(&uri)?;
    let take = move |QueryBody { query, partition, keys, partial, top }| {
        if top > Some(MAX_ROWS) {
            return Err(ApiError::invalid(format!("field `top` must be at most {MAX_ROWS}")));
        }
        options.partial = partial == Some(true);
        options.keys = keys
            .map(|keys| Batch::of_keys("keys", KEY, "read", keys))
            .transpose()?
            .map(|batch| batch.keys().to_vec());
        Ok((Query::Program(compact(JsonText::from(&*query), "query", "")?), partition, options, top))
    };
    let (query, partition, options, top) = parse(&headers, body, take).await?;
    let node = in_partition(&service.node, partition.as_deref())?;
    let Searched { found, sources, mut missing, lost, .. } = node.try_search_with(query, &options).await?;
    if found.is_empty() && !missing.is_empty() {
        return Err(ApiError::unavailable("no shard can be queried".to_owned()));
    }
    let (results, errors) = separate(found, sources)?;
    // If no shard has a result, the query itself is probably wrong.
    if let Some(error) = error_of(&errors, results.len()).filter(|_| !options.partial || results.is_empty()) {
        return Err(error);
    }
    missing.extend(errors.iter().map(|error| error.shard));
    missing.sort();
    let mut reservation = service.responses.reservation(node.collection_id(), node.partition());
    reservation.grow_to(results.iter().map(String::len).sum())?;
    let shards_missing = options.partial.then_some(missing);
    let body = move || {
        let results =
            results.into_iter().map(|text| serde_json::from_str(&text)).collect::<Result<Vec<JsonText>, _>>();
        let results = results.map_err(|error| ApiError::damaged(error.to_string()))?;
        let results = if let Some(count) = top { lowest(&results, count)? } else { results };
        Ok(QueryResponse { results, shards_missing, lost })
    };
    reservation.respond(body).await
}

/// Separates the shards' results from their errors.
fn separate(
    found: Vec<Found>,
    sources: Vec<(ShardId, NodeId)>,
) -> Result<(Vec<String>, Vec<ShardError>), ApiError> {
    let (mut results, mut errors) = (Vec::new(), Vec::new());
    for (found, (shard, node)) in found.into_iter().zip(sources) {
        match found {
            Found::Result(json) => results.push(json),
            Found::Refused(why) => errors.push(ShardError { shard, node, why, cause: Cause::Refused }),
            Found::Failed(why) => errors.push(ShardError { shard, node, why, cause: Cause::Failed }),
            Found::Undeclared => {
                errors.push(ShardError { shard, node, why: UNDECLARED.to_owned(), cause: Cause::Undeclared })
            }
            Found::Page(_) | Found::Keys(_) | Found::States(_) => {
                return Err(ApiError::damaged("a shard returned rows for a query".to_owned()));
            }
        }
    }
    Ok((results, errors))
}

/// Returns the error of the whole query, of which `answered` shards have a result.
fn error_of(errors: &[ShardError], answered: usize) -> Option<ApiError> {
    let ShardError { shard, node, why, cause } =
        errors.iter().min_by_key(|error| (error.cause, error.shard))?;
    let others = match answered {
        0 => String::new(),
        _ => format!(
            "; {answered} of {} shards answered, and `partial` skips the others",
            answered + errors.len()
        ),
    };
    let detail = format!("{why} (shard {shard} on node {node}{others})");
    Some(match cause {
        Cause::Refused => ApiError::invalid(detail),
        Cause::Undeclared => ApiError::unsupported(detail),
        Cause::Failed => {
            ApiError::program_failed(format!("{detail}; this query may be the cause, so don't retry it"))
        }
    })
}

/// Merges lists of hits, and keeps the `count` with the lowest scores. Keys break ties.
fn lowest(results: &[JsonText], count: usize) -> Result<Vec<JsonText>, ApiError> {
    let unfit = |error: serde_json::Error| {
        ApiError::invalid(format!(
            "`top` needs each shard's result to be a list of objects with `key` and `score`: {error}"
        ))
    };
    let mut hits = Vec::new();
    for result in results {
        for json in serde_json::from_str::<Vec<JsonText<&str>>>(result.get()).map_err(unfit)? {
            hits.push((from_slice::<Hit>(json.get().as_bytes()).map_err(unfit)?, json));
        }
    }
    hits.sort_by(|(a, _), (b, _)| a.score.total_cmp(&b.score).then_with(|| a.key.cmp(&b.key)));
    Ok(hits.into_iter().take(count).map(|(_, json)| json.owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn top(results: &[&str], count: usize) -> Option<String> {
        let results: Vec<_> = results.iter().map(|json| serde_json::from_str(json).unwrap()).collect();
        serde_json::to_string(&lowest(&results, count).ok()?).ok()
    }

    #[test]
    fn top_keeps_the_lowest_scores_with_their_other_fields() {
        let shards = [
            r#"[{"key":"c","score":1},{"key":"d","score":2}]"#,
            "[]",
            r#"[{"key":"b","score":1.0,"n":1.50},{"key":"z","score":-3}]"#,
        ];
        assert_eq!(top(&shards, 2).unwrap(), r#"[{"key":"z","score":-3},{"key":"b","score":1.0,"n":1.50}]"#);
        for unfit in ["7", r#"["a"]"#, r#"[{"key":"a"}]"#, r#"[{"key":"a","score":null}]"#] {
            assert_eq!(top(&[unfit], 2), None, "{unfit}");
        }
    }
}
