//! Supplies what the routes under `raw/` need to know about points.

use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_server::http::raw::{RawQuery, RawReply, RawService};
use ruvector_cluster_server::http::{ApiError, Batch, KeyName, ResponseBudget, Window};
use ruvector_cluster_server::json::JsonText;

use super::Service;
use super::batch::{ID, value_of};
use super::points::WHOLE;
use super::shards::payload_of;
use super::vector::Components;
use super::vectors::wait_for_indexer;
use crate::query::{Query, Reply, Request, Response};
use crate::store::Points;
use crate::value;

impl RawService for Service {
    type Store = Points;
    const KEY: KeyName = ID;

    fn node(&self) -> &DataNode<Points> {
        &self.node
    }

    fn responses(&self) -> &ResponseBudget {
        &self.responses
    }

    fn query(query: RawQuery) -> Query {
        Query(match query {
            RawQuery::Page(Window { after, upto, limit, share }) => {
                Request::Scroll { after, upto, limit, filter: None, payload: payload_of(WHOLE, share) }
            }
            RawQuery::States(ids) => Request::States(ids),
        })
    }

    fn reply(Response(reply): Response) -> Option<RawReply> {
        match reply {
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
