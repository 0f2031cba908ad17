//! Reports which of some keys are absent, present, lost or unreadable. No value leaves its node.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderMap, Uri};
use ruvector_cluster_data_node::node::{DataNode, SearchOptions, ShardStore, StoreFault, View};
use ruvector_cluster_data_node::unstable::row_state;
use ruvector_cluster_protocol::ids::CollectionId;
use serde::Deserialize;

use super::{RawQuery, RawReply, RawService, ask, check_collection, mismatch, parse, reject_parameters};
use crate::http::{ApiError, Batch, List};
use crate::raw::{Key, RowState, States};

/// Each shard of a query looks up all its keys. So the cost of a key grows with the shards only up to this number.
const SHARDS_PER_QUERY: usize = 16;

/// The states of the keys that a shard has.
pub type KeyStates = Vec<(Key, RowState)>;

#[derive(Deserialize)]
#[serde(expecting = "an object with `collection_id` and `keys`")]
struct StatesBody {
    collection_id: CollectionId,
    keys: List<String>,
}

/// Answers [`RawQuery::States`] in one shard. The store's `keys_of` must return an empty list for that query, since it needs no row to
/// be intact.
///
/// # Errors
/// If a row turns out to be damaged. The node then marks it, and repeats the query.
pub fn states_in<S: ShardStore>(view: &View<'_, S>, keys: &[Key]) -> Result<KeyStates, StoreFault> {
    let mut states = KeyStates::new();
    for key in keys.iter().take_while(|_| view.keep_searching()) {
        let state = row_state(view, key)?;
        if state != RowState::Absent {
            states.push((key.clone(), state));
        }
    }
    Ok(states)
}

/// Serves `POST raw/states`.
///
/// # Errors
/// If the request is invalid, or the shard of a key can't serve it.
pub async fn read_states<P: RawService>(
    service: P,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<States>, ApiError> {
    reject_parameters(&uri)?;
    let take = |StatesBody { collection_id, keys }| {
        Batch::of_keys("keys", P::KEY, "read", keys).map(|batch| (collection_id, batch))
    };
    let (collection_id, batch) = parse(&headers, body, take).await?;
    check_collection(&service, collection_id)?;
    let mut found: BTreeMap<Key, RowState> = BTreeMap::new();
    for keys in groups_of(service.node(), batch.keys()) {
        let mut options = SearchOptions::default();
        options.keys = Some(keys.clone());
        for reply in ask::<P>(service.node(), RawQuery::States(keys), &options).await? {
            let RawReply::States(states) = reply else { return Err(mismatch()) };
            found.extend(states);
        }
    }
    let states = batch.keys().iter().map(|key| found.get(key).copied().unwrap_or(RowState::Absent)).collect();
    Ok(Json(States { states }))
}

/// Divides the distinct keys into queries. Any division is correct, since each query is routed by its keys.
fn groups_of<S: ShardStore>(node: &DataNode<S>, keys: &[Key]) -> Vec<Vec<Key>> {
    let map = node.router().cache().load();
    let collection = map.as_ref().and_then(|map| map.collection_by_id(node.collection_id()));
    let mut by_shard = BTreeMap::<_, BTreeSet<Key>>::new();
    for key in keys {
        by_shard.entry(collection.map(|view| view.shard_of_key(key))).or_default().insert(key.clone());
    }
    let by_shard: Vec<_> = by_shard.into_values().collect();
    by_shard.chunks(SHARDS_PER_QUERY).map(|shards| shards.iter().flatten().cloned().collect()).collect()
}
