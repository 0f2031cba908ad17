//! Supplies what the routes under `raw/` need to know about a sidecar's rows. Only writes call the program.

use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_server::http::raw::{RawQuery, RawReply, RawService};
use ruvector_cluster_server::http::{ApiError, Batch, KeyName, ResponseBudget};
use ruvector_cluster_server::json::JsonText;

use super::rows::validated;
use super::{KEY, Service, compact};
use crate::store::{Found, Query, Rows};

impl RawService for Service {
    type Store = Rows;
    const KEY: KeyName = KEY;

    fn node(&self) -> &DataNode<Rows> {
        &self.node
    }

    fn responses(&self) -> &ResponseBudget {
        &self.responses
    }

    fn query(query: RawQuery) -> Query {
        match query {
            RawQuery::Page(window) => Query::Scroll(window),
            RawQuery::States(keys) => Query::States(keys),
        }
    }

    fn reply(found: Found) -> Option<RawReply> {
        match found {
            Found::Page(page) => Some(RawReply::Page(page)),
            Found::States(states) => Some(RawReply::States(states)),
            Found::Result(_) | Found::Refused(_) | Found::Failed(_) | Found::Undeclared | Found::Keys(_) => {
                None
            }
        }
    }

    fn checked_value(&self, key: &str, value: &[u8]) -> Result<Value, ApiError> {
        let json: JsonText<&str> = serde_json::from_slice(value)
            .map_err(|error| ApiError::malformed(format!("the value is not JSON: {error}")))?;
        Ok(compact(json, "value", key)?.into())
    }

    async fn admit(&self, batch: Batch) -> Result<Batch, ApiError> {
        validated(self, batch).await
    }
}
