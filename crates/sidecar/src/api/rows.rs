//! Serves the routes that write, read, delete and list rows. Only writes call the program, to validate their values.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_server::http::{
    ApiError, Batch, List, Round, Scroll, count_shards, cursor_of, delete_keys, in_partition,
    partition_field, read_row, reject_body, requested_epoch, requested_options, with_epoch,
};
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{KEY, Service, compact, parse};
use crate::isolation::{UNDECLARED, describe};
use crate::program::CallError;
use crate::protocol::{BATCH_BYTES, MAX_BATCH_KEYS, encoded_bytes};
use crate::store::{Found, Query, Rows};

#[derive(Deserialize)]
#[serde(expecting = "an object with `rows`")]
struct WriteBody {
    rows: List<RowJson>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(expecting = "an object with `key` and `value`")]
pub(super) struct RowJson {
    key: String,
    value: JsonText,
}

#[derive(Deserialize)]
#[serde(expecting = "an object, such as {}")]
struct ScrollBody {
    cursor: Option<String>,
    limit: Option<usize>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

#[derive(Serialize)]
struct ScrollResponse {
    rows: Vec<JsonText>,
    next_cursor: Option<String>,
    /// The keys in this page whose rows no copy has intact.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<Key>,
}

#[derive(Deserialize)]
pub(super) struct RowPath {
    key: String,
}

impl RowJson {
    fn of(key: &str, value: &Value) -> Result<Self, ApiError> {
        Ok(Self { key: key.to_owned(), value: json_of(key, value)?.owned() })
    }
}

fn json_of<'a>(key: &str, value: &'a Value) -> Result<JsonText<&'a str>, ApiError> {
    serde_json::from_slice(value)
        .map_err(|error| ApiError::damaged(format!("the stored value of {key:?} is not JSON: {error}")))
}

pub(super) async fn write(
    mut service: Service,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let take = |WriteBody { rows, partition }| {
        let mut batch = Batch::new("rows", KEY, "written", rows.count)?;
        for RowJson { key, value } in rows.items {
            batch.push(&key, || Ok(Some(compact(value.borrowed(), "value", &key)?.into())))?;
        }
        Ok((batch, partition))
    };
    let (batch, partition) = parse(&headers, body, take).await?;
    service.node = in_partition(&service.node, partition.as_deref())?;
    let epoch = requested_epoch(&headers)?;
    let (written, epoch) = validated(&service, batch).await?.write(&service.node, epoch).await?;
    Ok(with_epoch(epoch, Json(json!({"written": written}))))
}

/// Returns the batch once the program has accepted all its values.
pub(super) async fn validated(service: &Service, batch: Batch) -> Result<Batch, ApiError> {
    let (node, indexes) = (service.node.clone(), &service.node.store_options().indexes);
    batch.check_partitions(&node)?;
    // The rows could be stored, but the user should learn before loading them that no partition can be queried.
    if node.partition_separator().is_some()
        && indexes.program.link().is_ok_and(|link| !link.declared.partitions)
    {
        return Err(ApiError::unsupported(UNDECLARED.to_owned()).nothing_was("written"));
    }
    // A batch of several partitions counts for one of them.
    let first_key = node.partition_separator().zip(batch.keys().first());
    let partition = first_key.and_then(|(separator, key)| separator.partition_of(key).ok());
    let permit = indexes.validation_permit(node.collection_id(), partition).await;
    let validated = tokio::task::spawn_blocking(move || {
        // The thread keeps the permit, since it continues if the client disconnects.
        let _permit = permit;
        validate(&node, &batch).map(|()| batch)
    });
    validated.await.map_err(|error| ApiError::damaged(error.to_string()))?
}

/// Has the program validate all values. If it refuses a part, that is halved until the error names one row.
fn validate(node: &DataNode<Rows>, batch: &Batch) -> Result<(), ApiError> {
    let (collection, options) = (node.collection_id(), node.store_options());
    let keys: Vec<&Key> = batch.rows().map(|(key, _)| key).collect();
    let values: Vec<JsonText<&str>> =
        batch.rows().map(|(key, value)| json_of(key, value)).collect::<Result<_, _>>()?;
    let (mut start, mut max_keys, mut refusal) = (0, MAX_BATCH_KEYS, None);
    while start < values.len() {
        let mut bytes = 0;
        let fits = |value: &&JsonText<&str>| {
            let fits = bytes < BATCH_BYTES;
            bytes += encoded_bytes(value.get());
            fits
        };
        let count = values[start..].iter().take(max_keys).take_while(fits).count();
        match options.indexes.validate(collection, &options.collection.config, &values[start..][..count]) {
            Ok(()) => start += count,
            Err(CallError::Refused(why)) if count == 1 => {
                return Err(batch.refusal_of(keys[start], ApiError::invalid(why)));
            }
            Err(CallError::Refused(why)) => (max_keys, refusal) = (count / 2, Some(why)),
            Err(error @ CallError::Unsent(_)) => {
                let why = describe(&error, node.partition_separator());
                return Err(ApiError::unavailable(format!(
                    "this node can't validate values ({why}): try another node"
                ))
                .nothing_was("written"));
            }
            Err(error @ (CallError::Failed(_) | CallError::Late(_))) => {
                let why = describe(&error, node.partition_separator());
                return Err(
                    ApiError::program_failed(format!("{why}, during `validate`")).nothing_was("written")
                );
            }
        }
    }
    // The program may refuse values only in combination.
    refusal.map_or(Ok(()), |why| Err(batch.refusal_of_all(ApiError::invalid(why))))
}

pub(super) async fn read(
    service: Service,
    path: Result<Path<RowPath>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let Path(RowPath { key }) = path?;
    KEY.check(&key)?;
    reject_body(&body)?;
    let body_of = |value: Option<Value>| {
        RowJson::of(&key, &value.ok_or_else(|| ApiError::not_found(&format!("row {key:?}")))?)
    };
    read_row(&service.node, &key.as_str().into(), &uri, &headers, body_of).await
}

pub(super) async fn delete_one(
    service: Service,
    path: Result<Path<RowPath>, PathRejection>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let Path(RowPath { key }) = path?;
    KEY.check(&key)?;
    reject_body(&body)?;
    let epoch = delete_keys(&service.node, vec![key.into()], requested_epoch(&headers)?).await?;
    Ok(with_epoch(epoch, StatusCode::NO_CONTENT))
}

pub(super) async fn scroll(
    Service { node, responses }: Service,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let (collection, options) = (node.collection_id(), requested_options(&uri)?);
    let take = move |ScrollBody { cursor, limit, partition }| {
        Scroll::requested(cursor.as_deref(), limit, collection).map(|scroll| (scroll, partition))
    };
    let (scroll, partition) = parse(&headers, body, take).await?;
    let node = in_partition(&node, partition.as_deref())?;
    let mut scroll = scroll.within(&node)?;
    let mut reservation = responses.reservation(collection, node.partition());
    while let Some(window) = scroll.window(count_shards(&node)) {
        let mut round = Round::default();
        for found in node.try_search_with(Query::Scroll(window), &options).await?.found {
            let Found::Page(page) = found else {
                return Err(ApiError::damaged("a shard did not return a page".to_owned()));
            };
            round.add(page);
        }
        scroll.add(round, &mut reservation)?;
    }
    let body = move || {
        let (rows, lost, last) = Scroll::encode(scroll.finish(), |key, value| RowJson::of(key, value))?;
        Ok(ScrollResponse { rows, next_cursor: last.map(|key| cursor_of(&key, collection)), lost })
    };
    reservation.respond(body).await
}
