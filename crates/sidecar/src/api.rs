//! The sidecar's HTTP API (docs/reference/sidecar.md). `openapi.json` describes it.

mod delete;
mod query;
mod raw;
mod rows;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, State};
use axum::http::HeaderMap;
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use ruvector_cluster_data_node::node::{DataNode, MAX_VALUE_BYTES};
use ruvector_cluster_data_node::unstable::add_memory_shares;
use ruvector_cluster_server::http::{self, ApiError, KeyName, Operation, ResponseBudget, Vocabulary};
use ruvector_cluster_server::json::{self, JsonText};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::protocol::encoded_bytes;
use crate::store::{LAYOUT_PREFIX, Rows};

const KEY: KeyName = KeyName("key");
const OPENAPI: &str = include_str!("../openapi.json");

/// The state that the handlers share. As an extractor, its `node` is that of the request's collection.
#[derive(Clone)]
struct Service {
    node: DataNode<Rows>,
    responses: ResponseBudget,
}

pub(crate) fn routes(node: DataNode<Rows>) -> Router {
    let service = Service { node: node.clone(), responses: ResponseBudget::new("ask the program for less") };
    let operations = |prefix: &str| {
        let path = |operation: &str| format!("{prefix}/{operation}");
        Router::new()
            .route(&path("rows"), post(rows::write))
            .route(&path("rows/{*key}"), get(rows::read).delete(rows::delete_one))
            .route(&path("delete"), post(delete::delete))
            .route(&path("scroll"), post(rows::scroll))
            .route(&path("query"), post(query::query))
            .route(&path("info"), get(info))
            .route(&path("raw/pieces"), get(http::raw::list_pieces::<Service>))
            .route(&path("raw/read"), post(http::raw::read_piece::<Service>))
            .route(&path("raw/states"), post(http::raw::read_states::<Service>))
            .route(&path("raw/write-missing"), post(http::raw::write_missing::<Service>))
            .with_state(service.clone())
    };
    let monitoring =
        Router::new().route("/metrics", get(metrics)).route("/readyz", get(ready)).with_state(node.clone());
    let classify = |operation: &str| match operation {
        "query" => Operation::Search,
        "scroll" => Operation::Read,
        _ => Operation::Other,
    };
    http::router(node, operations, classify, monitoring, OPENAPI)
}

impl FromRequestParts<Self> for Service {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, default: &Self) -> Result<Self, ApiError> {
        http::known_parameters::<Names>(&head.uri, &["consistency"])?;
        if let Some(name) = [IF_MATCH, IF_NONE_MATCH]
            .iter()
            .find(|name| !head.method.is_safe() && head.headers.contains_key(*name))
        {
            return Err(ApiError::invalid(format!("header `{name}` is not supported: rows have no ETag"))
                .nothing_was("done"));
        }
        http::requested_options(&head.uri)?;
        let node = http::named_collection(head).unwrap_or_else(|| http::for_caller(&default.node, head));
        let node = http::with_write_id(node, &head.headers)?;
        Ok(Self { node, responses: default.responses.clone() })
    }
}

/// The vocabulary of the sidecar.
struct Names;

impl Vocabulary for Names {
    fn fields_within(field: &str) -> &'static [&'static str] {
        if field == "rows" { http::fields_of::<rows::RowJson>() } else { &[] }
    }
}

/// Parses a JSON body, and passes it to `take`.
async fn parse<T: DeserializeOwned, U: Send + 'static>(
    headers: &HeaderMap,
    body: Bytes,
    take: impl FnOnce(T) -> Result<U, ApiError> + Send + 'static,
) -> Result<U, ApiError> {
    http::check_content_type(headers)?;
    http::parse_with::<Names, T, U>(body, take).await
}

/// Returns the text of a value or a query for the program. It shares its size limit with `key`.
fn compact(json: JsonText<&str>, field: &str, key: &str) -> Result<String, ApiError> {
    let text = json::compact(json, field).map_err(ApiError::malformed)?;
    match key.len() + encoded_bytes(&text) {
        0..=MAX_VALUE_BYTES => Ok(text),
        bytes => Err(ApiError::too_large(format!(
            "`{field}` has {bytes} bytes, more than the limit of {MAX_VALUE_BYTES}"
        ))),
    }
}

async fn info(service: Service) -> Json<Value> {
    let options = service.node.store_options();
    let mut info = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "capabilities": [ruvector_cluster_server::raw::CAPABILITY],
        "layout": options.layout.strip_prefix(LAYOUT_PREFIX),
        "program": if options.indexes.program.link().is_ok() { "running" } else { "down" },
        "index_backlog": options.indexes.backlog(),
    });
    if let Some(separator) = service.node.partition_separator() {
        info["partition_separator"] = json!(separator);
    }
    Json(info)
}

async fn ready(State(node): State<DataNode<Rows>>) -> Response {
    http::readiness(&node, node.store_options().indexes.unready_reason())
}

async fn metrics(State(node): State<DataNode<Rows>>, headers: HeaderMap) -> Response {
    let indexes = &node.store_options().indexes;
    let memory = tokio::task::spawn_blocking(crate::memory::program_bytes).await.ok().flatten();
    let response = node.metrics_with(&headers, |scrape| {
        if let Some(bytes) = memory {
            scrape.gauge("node_program_memory_bytes", "Resident memory of the sidecar's program", bytes);
            add_memory_shares(&node, scrape, bytes);
        }
        scrape.gauge("node_index_backlog", "Rows that wait to be indexed", indexes.backlog());
        scrape.gauge(
            "node_program_up",
            "1 while the sidecar's program is connected",
            indexes.program.link().is_ok().into(),
        );
        scrape.add(
            "node_program_restarts",
            "Restarts of the sidecar's program",
            indexes.program.restarts.clone(),
        );
        scrape.add(
            "node_rejected_rows",
            "Rows that the program refused to index",
            indexes.rejected_rows.clone(),
        );
    });
    response.map(Body::from)
}
