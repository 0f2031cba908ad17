//! Supplies what the routes under `raw/` need to know about points.

use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_server::http::raw::{RawQuery, RawReply, RawService};
use ruvector_cluster_server::http::{ApiError, Batch, KeyName, ResponseBudget, Window};
use ruvector_cluster_server::json::JsonText;

use super::batch::{ID, value_of};
use super::points::WHOLE;
use super::shards::payload_of;
use super::vector::Components;
use super::vectors::wait_for_indexer;
use super::{Service, Store};
use crate::query::{Query, Reply, Request};
use crate::value;

impl<S: Store> RawService for Service<S> {
    type Store = S;
    const KEY: KeyName = ID;

    fn node(&self) -> &DataNode<S> {
        &self.node
    }

    fn responses(&self) -> &ResponseBudget {
        &self.responses
    }

    fn query(query: RawQuery) -> Option<S::Query> {
        S::query(Query(match query {
            RawQuery::Page(Window { after, upto, limit, share }) => {
                Request::Scroll { after, upto, limit, filter: None, payload: payload_of(WHOLE, share) }
            }
            RawQuery::States(ids) => Request::States(ids),
        }))
    }

    fn reply(found: S::Found) -> Option<RawReply> {
        match S::reply(found) {
            Reply::Page(page) => Some(RawReply::Page(page)),
            Reply::States(states) => Some(RawReply::States(states)),
            Reply::Hits(_) | Reply::Count(_) => None,
        }
    }

    fn checked_value(&self, id: &str, value: &[u8]) -> Result<Value, ApiError> {
        let (vector, metadata) =
            value::decode::<JsonText>(value).map_err(|error| ApiError::malformed(error.to_string()))?;
        value_of(
            id,
            Components::from(vector),
            metadata.as_ref().map(JsonText::borrowed).filter(|json| json.get() != "null"),
            &self.options,
        )
    }

    async fn admit(&self, batch: Batch) -> Result<Batch, ApiError> {
        wait_for_indexer(self, &batch).await?;
        Ok(batch)
    }
}
