//! Serves the routes under `/v1/collections/{collection}/`, with the same handlers as the routes of `default`.
//!
//! The name is resolved once, and the handler stays within that collection. If the name moves meanwhile, the whole request is
//! validated and run again in the new collection. So no result mixes collections, and a switch of an alias fails no request.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequestParts, Path, Request, State};
use axum::http::request::Parts;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{get, post};
use ruvector_cluster_data_node::node::{DataNode, GatewayError, RequestError};
use ruvector_cluster_protocol::wire::DEFAULT_COLLECTION;
use serde::Deserialize;

use super::problem::Repeat;
use super::{
    ApiError, SHARD_EPOCH, Service, Store, delete, info, narrowing, points, read_point, search, update,
    write_points,
};

/// The response header with the id of the collection that served the request.
const COLLECTION_ID: &str = "x-collection-id";
/// In how many collections a request is tried. Each further one takes another change of its name.
const MAX_TARGETS: usize = 8;
/// How long a response that needed no shard waits for a primary to confirm the name.
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
struct CollectionPath {
    collection: String,
}

/// Builds the routes. They rely on the layer that receives the body.
pub(super) fn routes<S: Store>(service: &Service<S>) -> Router<Service<S>> {
    Router::new()
        .route("/v1/collections/{collection}/vectors", post(write_points))
        .route("/v1/collections/{collection}/vectors/{id}", get(read_point).delete(delete::one))
        .route("/v1/collections/{collection}/delete", post(delete::many))
        .route("/v1/collections/{collection}/update", post(update::update))
        .route("/v1/collections/{collection}/get", post(points::get))
        .route("/v1/collections/{collection}/count", post(points::count))
        .route("/v1/collections/{collection}/scroll", post(points::scroll))
        .route("/v1/collections/{collection}/search", post(search::search))
        .route("/v1/collections/{collection}/search/batch", post(search::search_batch))
        .route("/v1/collections/{collection}/info", get(info))
        .route_layer(from_fn_with_state(service.clone(), in_collection::<S>))
}

/// Returns the part of a client's path that follows the version and the collection, such as `search/batch`.
pub(super) fn operation_of(path: &str) -> Option<&str> {
    match path.strip_prefix("/v1/collections/") {
        Some(rest) => Some(rest.split_once('/')?.1),
        None => path.strip_prefix("/v1/"),
    }
}

/// Returns the replication factor of the handle's collection.
pub(super) fn replication_factor<S: Store>(node: &DataNode<S>) -> u32 {
    let (Some(map), id) = (node.router().cache().load(), node.collection_id()) else { return 1 };
    let record = map.collection_by_id(id).filter(|_| !id.is_default()).and_then(|view| view.record);
    record.map_or(map.replication_factor, |record| record.replication_factor)
}

/// Middleware that runs a request in the collection that its path names.
async fn in_collection<S: Store>(
    State(service): State<Service<S>>,
    path: Result<Path<CollectionPath>, PathRejection>,
    mut head: Parts,
    body: Bytes,
    next: Next,
) -> Result<Response, ApiError> {
    let Path(CollectionPath { collection: name }) = path?;
    let mut node = service.node.collection(&name).await?;
    for _ in 0..MAX_TARGETS {
        let options = S::options(node.store_options());
        head.extensions.insert(Service { node: node.clone(), options, ..service.clone() });
        let mut response =
            next.clone().run(Request::from_parts(head.clone(), Body::from(body.clone()))).await;
        let is_info = operation_of(head.uri.path()) == Some("info");
        let is_final = match response.extensions().get().copied().or(is_info.then_some(Repeat::IfMoved)) {
            Some(Repeat::Always) => false,
            // Clients go on with the id in this response, which no fence would stop. So a primary must confirm the alias.
            Some(Repeat::IfMoved) if is_info && is_alias(&node, &name) => {
                match node.try_read(&"".into(), None).await {
                    Err(RequestError::CollectionChanged(_)) => false,
                    read => read.map(|_| true)?,
                }
            }
            Some(Repeat::IfMoved) => !has_moved(&node).await,
            None => true,
        };
        if is_final {
            response.headers_mut().insert(COLLECTION_ID, node.collection_id().0.into());
            return Ok(response);
        }
        // The client's epoch belongs to a shard of the old collection.
        head.headers.remove(SHARD_EPOCH);
        // Writes may have taken effect in the old collection.
        let reword = |why: &str| why.trim_end_matches("; nothing was done").to_owned();
        node = node.follow_name().await.map_err(|error| ApiError::from(error).reworded(reword))?;
    }
    let why = format!("{name:?} has moved to another collection {MAX_TARGETS} times during the request");
    Err(RequestError::from(GatewayError::Unavailable(why)).into())
}

fn is_alias<S: Store>(node: &DataNode<S>, name: &str) -> bool {
    let map = node.router().cache().load();
    let record = map.as_ref().and_then(|map| map.collection_by_id(node.collection_id())?.record);
    !name.starts_with('@') && record.is_none_or(|record| record.name != name) && name != DEFAULT_COLLECTION
}

/// Whether a primary says that the handle's collection has lost its name. No point has the empty id, so the read is cheap.
async fn has_moved<S: Store>(node: &DataNode<S>) -> bool {
    let read = tokio::time::timeout(CONFIRM_WITHIN, node.try_read(&"".into(), None)).await;
    matches!(read, Ok(Err(RequestError::CollectionChanged(_))))
}

/// Extracts the service for the request's collection. That is `default`, unless the path names one.
impl<S: Store> FromRequestParts<Self> for Service<S> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, default: &Self) -> Result<Self, ApiError> {
        narrowing::reject_collection_parameter(&head.uri)?;
        let service = head.extensions.remove().unwrap_or_else(|| default.clone());
        if service.options.is_named_only() {
            let operation = operation_of(head.uri.path()).unwrap_or_default();
            return Err(RequestError::NoCollection(format!(
                "this node runs without --dimensions, so it does not serve the collection `default`: use \
                 /v1/collections/NAME/{operation:.64}, after `ruvector-cluster collections create NAME --dimensions N`"
            ))
            .into());
        }
        Ok(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_collection_is_never_taken_for_an_operation() {
        for (path, operation) in [
            ("/v1/search/batch", Some("search/batch")),
            ("/v1/collections/docs/search/batch", Some("search/batch")),
            ("/v1/collections/search/vectors", Some("vectors")),
            ("/v1/collections/docs/vectors/search", Some("vectors/search")),
            ("/v1/collections/search", None),
            ("/peer/v1/search", None),
        ] {
            assert_eq!(operation_of(path), operation, "{path}");
        }
    }
}
