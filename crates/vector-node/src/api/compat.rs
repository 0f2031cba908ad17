//! Keeps the superseded router and its types. The node itself does not use them.

#![allow(deprecated, reason = "defines the deprecated items")]

use axum::Router;
use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use ruvector_cluster_data_node::node::{DataNode, GatewayError, RequestError};
use ruvector_cluster_server::http;

use super::routes_for;
use super::shards::Store;
use crate::query::{Query, Reply};
use crate::store::{Found, Metric, Nearest, StoreOptions, Vectors};

impl Store for Vectors {
    fn query(query: Query) -> Option<Nearest> {
        query.into_nearest()
    }

    fn reply(found: Vec<Found>) -> Reply {
        Reply::Hits(vec![found])
    }

    fn options(dimensions: &usize) -> StoreOptions {
        StoreOptions::new(*dimensions, Metric::Euclidean)
    }
}

/// The arguments of [`router`].
#[deprecated(note = "use `api::routes`")]
#[derive(Clone)]
pub struct App {
    /// The node.
    pub node: DataNode<Vectors>,
    /// Components of each vector.
    pub dimensions: usize,
}

/// Like [`api::routes`](super::routes), but the requests that [`Vectors`] doesn't support get 501.
#[deprecated(note = "use `api::routes`")]
// Only a program that calls this function then compiles the data node for a second store.
#[inline]
pub fn router(app: App) -> Router {
    routes_for(app.node, StoreOptions::new(app.dimensions, Metric::Euclidean))
}

/// An error response, for programs that add handlers of their own.
#[derive(Debug)]
pub struct ApiError(http::ApiError);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        Self(error.into())
    }
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self(rejection.into())
    }
}

impl From<GatewayError> for ApiError {
    fn from(error: GatewayError) -> Self {
        RequestError::Failed(error).into()
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => Self(http::ApiError::too_large(rejection.body_text())),
            _ => Self(http::ApiError::malformed(rejection.body_text())),
        }
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_data_node::node::Kept;
    use ruvector_cluster_data_node::replica::store::ReplicaStore as _;
    use ruvector_cluster_data_node::replica::wire::Write;
    use ruvector_cluster_protocol::ids::{Epoch, Position};

    use super::*;
    use crate::value;

    #[test]
    fn released_store_searches_and_refuses_what_it_would_ignore() {
        let dir = tempfile::tempdir().unwrap();
        let store = Kept::<Vectors>::open(dir.path().join("7"), 1);
        store.create().unwrap();
        let (position, value) = (Position { epoch: Epoch(1), n: 1 }, value::encode(&[3.0], "").ok());
        store.append(&[Write { position, key: "a".into(), value }]).unwrap();
        let query = |json| Vectors::query(serde_json::from_str(json).unwrap());
        let found = store.try_search(&query(r#"{"vector":[1],"k":1}"#).unwrap()).unwrap();
        assert_eq!(found, [Found { id: "a".to_owned(), score: 2.0 }]);
        assert!(
            query(r#"{"request":{"search":[{"vector":[1],"k":1,"filter":{"a":1},"exact":false}]}}"#)
                .is_none()
        );
    }
}
