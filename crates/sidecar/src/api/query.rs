//! Serves `POST /v1/query`: sends a query to the shards' programs, and merges their results.

use axum::body::Bytes;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use ruvector_cluster_data_node::node::Searched;
use ruvector_cluster_protocol::causes::in_json_terms;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_server::http::{ApiError, Batch, List, MAX_ROWS, requested_options};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{KEY, Service, compact, parse};
use crate::store::{Found, Query};

#[derive(Deserialize)]
#[serde(expecting = "an object with `query`")]
struct QueryBody {
    query: Box<RawValue>,
    keys: Option<List<String>>,
    partial: Option<bool>,
    top: Option<usize>,
}

#[derive(Serialize)]
struct QueryResponse {
    results: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards_missing: Option<Vec<ShardId>>,
}

/// The fields by which `top` orders hits.
#[derive(Deserialize)]
#[serde(expecting = "an object with `key` and `score`")]
struct Hit {
    key: String,
    score: f64,
}

pub(super) async fn query(
    service: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let mut options = requested_options(&uri)?;
    let take = move |QueryBody { query, keys, partial, top }| {
        if top > Some(MAX_ROWS) {
            return Err(ApiError::invalid(format!("field `top` must be at most {MAX_ROWS}")));
        }
        options.partial = partial == Some(true);
        options.keys = keys
            .map(|keys| Batch::of_keys("keys", KEY, "read", keys))
            .transpose()?
            .map(|batch| batch.keys().to_vec());
        Ok((Query::Program(compact(&query, "query", "")?), options, top))
    };
    let (query, options, top) = parse(&headers, body, "`query`, `keys`, `partial` and `top`", take).await?;
    let Searched { found, missing, .. } = service.node.try_search_with(query, &options).await?;
    if found.is_empty() && !missing.is_empty() {
        return Err(ApiError::unavailable("no shard can be queried".to_owned()));
    }
    let (results, mut reservation) = (results_of(found)?, service.responses.reservation());
    reservation.grow_to(results.iter().map(String::len).sum())?;
    let shards_missing = options.partial.then_some(missing);
    let body = move || {
        let results = results.into_iter().map(RawValue::from_string).collect::<Result<Vec<_>, _>>();
        let results = results.map_err(|error| ApiError::damaged(error.to_string()))?;
        let results = if let Some(count) = top { lowest(&results, count)? } else { results };
        Ok(QueryResponse { results, shards_missing })
    };
    reservation.respond(body).await
}

/// Returns each shard's result. A failed program takes precedence over a refusal.
fn results_of(found: Vec<Found>) -> Result<Vec<String>, ApiError> {
    let (mut results, mut refusal) = (Vec::new(), None);
    for found in found {
        match found {
            Found::Result(json) => results.push(json),
            Found::Refused(why) => refusal = Some(ApiError::invalid(why)),
            Found::Failed(why) => {
                return Err(ApiError::program_failed(format!(
                    "{why}, during this query; a retry could make the next program fail too"
                )));
            }
            Found::Page(_) => {
                return Err(ApiError::damaged("a shard returned a page for a query".to_owned()));
            }
        }
    }
    refusal.map_or(Ok(results), Err)
}

/// Merges lists of hits, and keeps the `count` with the lowest scores. Keys break ties.
fn lowest(results: &[Box<RawValue>], count: usize) -> Result<Vec<Box<RawValue>>, ApiError> {
    let unfit = |error| {
        ApiError::invalid(format!(
            "`top` needs each shard's result to be a list of objects with `key` and `score`: {}",
            in_json_terms(&error)
        ))
    };
    let mut hits = Vec::new();
    for result in results {
        for json in serde_json::from_str::<Vec<&RawValue>>(result.get()).map_err(unfit)? {
            hits.push((serde_json::from_str::<Hit>(json.get()).map_err(unfit)?, json));
        }
    }
    hits.sort_by(|(a, _), (b, _)| a.score.total_cmp(&b.score).then_with(|| a.key.cmp(&b.key)));
    Ok(hits.into_iter().take(count).map(|(_, json)| json.to_owned()).collect())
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
