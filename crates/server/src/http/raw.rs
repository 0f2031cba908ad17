//! Serves the routes under `raw/`, for any kind of data node. [`crate::raw`] has their bodies.
//!
//! Reads are searches of the primaries, and so have the limits, retries and fences of searches. A page of a piece uses the query of
//! a scroll, which released primaries know.

mod pieces;
mod states;
mod write;

use axum::body::Bytes;
use axum::http::HeaderMap;
use ruvector_cluster_data_node::node::{DataNode, SearchOptions, ShardStore};
use ruvector_cluster_protocol::ids::CollectionId;
use serde::de::DeserializeOwned;

use super::unknown::{Shared, reject_parameters};
use super::{ApiError, Batch, KeyName, Page, ResponseBudget, Window, check_content_type, parse_with};
use crate::raw::{Key, Value};
pub use pieces::{list_pieces, read_piece};
pub use states::{KeyStates, read_states, states_in};
pub use write::write_missing;

/// A query to one shard.
pub enum RawQuery {
    /// Asks for whole rows.
    Page(Window),
    /// Asks for the result of [`states_in`].
    States(Vec<Key>),
}

/// The response to the [`RawQuery`] of the same name.
pub enum RawReply {
    /// The rows, with their stored values.
    Page(Page),
    /// The keys that have rows.
    States(KeyStates),
}

/// What a program supplies for these routes. It is an extractor, and belongs to the request's collection.
pub trait RawService: Clone + Send + Sync + 'static {
    /// The program's store.
    type Store: ShardStore;
    /// What its errors call a key.
    const KEY: KeyName;

    /// Returns the node's handle for the collection.
    fn node(&self) -> &DataNode<Self::Store>;

    /// Returns the node's budget for responses.
    fn responses(&self) -> &ResponseBudget;

    /// Converts a query.
    fn query(query: RawQuery) -> <Self::Store as ShardStore>::Query;

    /// Converts a shard's response, unless it belongs to another kind of query.
    fn reply(found: <Self::Store as ShardStore>::Found) -> Option<RawReply>;

    /// Returns the bytes that an ordinary write of this value would store.
    ///
    /// # Errors
    /// Those of that write.
    fn checked_value(&self, key: &str, value: &[u8]) -> Result<Value, ApiError>;

    /// Applies the remaining checks and limits of an ordinary write.
    fn admit(&self, batch: Batch) -> impl Future<Output = Result<Batch, ApiError>> + Send;
}

async fn ask<P: RawService>(
    node: &DataNode<P::Store>,
    query: RawQuery,
    options: &SearchOptions,
) -> Result<Vec<RawReply>, ApiError> {
    let found = node.try_search_with(P::query(query), options).await?.found;
    found.into_iter().map(|found| P::reply(found).ok_or_else(mismatch)).collect()
}

fn mismatch() -> ApiError {
    ApiError::damaged("a shard replied to a different kind of query".to_owned())
}

/// Parses a JSON body, and passes it to `take`.
async fn parse<T: DeserializeOwned, U: Send + 'static>(
    headers: &HeaderMap,
    body: Bytes,
    take: impl FnOnce(T) -> Result<U, ApiError> + Send + 'static,
) -> Result<U, ApiError> {
    check_content_type(headers)?;
    parse_with::<Shared, T, U>(body, take).await
}

/// Fails unless the path refers to `expected`. That also ends a request which is repeated because its name has moved.
fn check_collection(service: &impl RawService, expected: CollectionId) -> Result<(), ApiError> {
    match service.node().collection_id() {
        found if found == expected => Ok(()),
        found => Err(ApiError::collection_changed(format!(
            "the request is for collection @{expected}, but this path now refers to @{found}"
        ))),
    }
}
