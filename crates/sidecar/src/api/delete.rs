//! Serves `POST /v1/delete`, for some keys or for a whole partition. Neither needs the program.
//!
//! The delete of a partition stays with the collection that it began in. If its name moves, it fails and leaves the new target alone.

use axum::Json;
use axum::body::Bytes;
use axum::http::HeaderMap;
use axum::response::Response;
use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_server::http::{
    ApiError, Batch, List, MAX_ROWS, delete_keys, in_partition, partition_field, requested_epoch, with_epoch,
};
use serde::{Deserialize, Deserializer};
use serde_json::json;

use super::{KEY, Service, parse};
use crate::store::{Found, KEYS_PER_SHARD, Query, Rows};

#[derive(Deserialize)]
#[serde(expecting = "an object with `keys` or `partition`")]
struct DeleteBody {
    #[serde(default, deserialize_with = "keys_field")]
    keys: Option<List<String>>,
    #[serde(default, deserialize_with = "partition_field")]
    partition: Option<String>,
}

/// Refuses null, which some clients send for an empty list. It would delete the whole partition.
fn keys_field<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<List<String>>, D::Error> {
    List::deserialize(deserializer).map(Some)
}

pub(super) async fn delete(service: Service, headers: HeaderMap, body: Bytes) -> Result<Response, ApiError> {
    let take = |DeleteBody { keys, partition }| {
        if keys.is_none() && partition.is_none() {
            let why = "the body needs the field `keys` or `partition`";
            return Err(ApiError::malformed(why.to_owned()).nothing_was("done"));
        }
        Ok((keys.map(|keys| Batch::of_keys("keys", KEY, "deleted", keys)).transpose()?, partition))
    };
    let (batch, partition) = parse(&headers, body, take).await?;
    let node = in_partition(&service.node, partition.as_deref())?;
    let (deleted, epoch) = match batch {
        Some(batch) => batch.write(&node, requested_epoch(&headers)?).await?,
        None => {
            let mut deleted = 0;
            let done = delete_partition(&node, &mut deleted).await;
            done.map_err(|error| error.without_repeat().after_changing(deleted, "deleted"))?;
            (deleted, None)
        }
    };
    Ok(with_epoch(epoch, Json(json!({"deleted": deleted}))))
}

/// Deletes the rows of the handle's partition in one pass over its keys, and counts them in `deleted`.
async fn delete_partition(node: &DataNode<Rows>, deleted: &mut usize) -> Result<(), ApiError> {
    let node = &node.clone().for_selected_rows(None).await?;
    let mut after = None;
    loop {
        let (mut keys, mut ends) = (Vec::new(), Vec::new());
        for found in node.try_search(Query::Keys { after }).await? {
            let Found::Keys(page) = found else {
                return Err(ApiError::damaged("a shard did not return keys".to_owned()));
            };
            // Only a shard with a full page may have more keys.
            ends.extend(page.get(KEYS_PER_SHARD - 1).cloned());
            keys.extend(page);
        }
        for part in keys.chunks(MAX_ROWS) {
            delete_keys(node, part.to_vec(), None).await?;
            *deleted += part.len();
        }
        after = ends.into_iter().min();
        if after.is_none() {
            return Ok(());
        }
    }
}
