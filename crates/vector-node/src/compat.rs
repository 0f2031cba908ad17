//! Keeps the superseded parts of this crate's Rust API. The node itself does not use them.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::collections::BTreeMap;
use std::path::Path;

use axum::Router;
use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use ruvector_cluster_data_node::node::{
    Damage, DataNode, GatewayError, RequestError, Row, ShardStore, Space, Stamp, StoreFault, View,
};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_server::http;
use tokio_util::sync::CancellationToken;

use crate::api::{self, Store};
use crate::node::{NodeError, run_with};
use crate::options::Options;
use crate::query::{Query, Reply};
use crate::store::{Content, Found, Metric, Nearest, Points, StoreOptions};
use crate::value::{self, PointError};

/// Like [`run_with`], but takes only the options of version 0.1.0.
///
/// # Errors
/// [`NodeError`].
#[deprecated(note = "use `run_with(options.into(), shutdown)`")]
pub async fn run(options: Options, shutdown: CancellationToken) -> Result<(), NodeError> {
    run_with(options.into(), shutdown).await
}

/// One shard's vectors, with the Euclidean metric and exact searches without filters.
#[deprecated(note = "use `store::Points`, which opens the same files")]
pub struct Vectors(Points);

impl ShardStore for Vectors {
    /// Components of each vector.
    type Options = usize;
    type Query = Nearest;
    /// Ascending by score, then by id.
    type Found = Vec<Found>;

    const ROWS_PER_WRITE: usize = Points::ROWS_PER_WRITE;
    const REMOVALS_PER_WRITE: usize = Points::REMOVALS_PER_WRITE;
    const VERIFIES_ROWS: bool = Points::VERIFIES_ROWS;

    fn layout(dimensions: &usize) -> String {
        Points::layout(&StoreOptions::new(*dimensions, Metric::Euclidean))
    }

    fn open(path: &Path, dimensions: &usize) -> Result<Self, StoreFault> {
        Points::open(path, &StoreOptions::new(*dimensions, Metric::Euclidean)).map(Self)
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        self.0.stamps()
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        self.0.get(key)
    }

    fn damage_at_open(&self) -> Option<Damage> {
        self.0.damage_at_open()
    }

    fn verify(&self, cursor: u64) -> Result<Option<u64>, StoreFault> {
        self.0.verify(cursor)
    }

    fn space(&self) -> Option<Space> {
        self.0.space()
    }

    fn reclaim(&self) -> Result<bool, StoreFault> {
        self.0.reclaim()
    }

    fn cancel_reclaim(&self) {
        self.0.cancel_reclaim();
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        self.0.write(put, remove)
    }

    fn search(view: &View<'_, Self>, query: &Nearest) -> Result<Vec<Found>, StoreFault> {
        Content { points: &view.store().0, view }.search(&query.clone().into())
    }
}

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

/// Like [`api::routes`], but the requests that [`Vectors`] doesn't support get 501.
#[deprecated(note = "use `api::routes`")]
// Only a program that calls this function then compiles the data node for a second store.
#[inline]
pub fn router(app: App) -> Router {
    api::routes_for(app.node, StoreOptions::new(app.dimensions, Metric::Euclidean))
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

/// A point without its id, with parsed metadata. Parsing may round numbers, so the node itself does not use this type.
#[deprecated(note = "parsing the metadata may round numbers; the node stores it as text")]
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    /// The components; as many as the node's `--dimensions`.
    pub vector: Vec<f32>,
    /// The metadata that the client stored with it.
    pub metadata: Option<BTreeMap<String, serde_json::Value>>,
}

impl Point {
    /// Encodes the point.
    ///
    /// # Errors
    /// [`PointError::Metadata`] when the metadata have no JSON form.
    pub fn encode(&self) -> Result<Bytes, PointError> {
        let metadata = self.metadata.as_ref().map(serde_json::to_string).transpose()?;
        value::encode(&self.vector, &metadata.unwrap_or_default())
    }

    /// Returns the encoded size of a point with this many components and this metadata text.
    #[must_use]
    pub fn encoded_bytes(components: usize, metadata: &str) -> u64 {
        value::encoded_bytes(components, metadata)
    }

    /// Decodes a point.
    ///
    /// # Errors
    /// [`PointError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, PointError> {
        let (vector, metadata) = value::decode(bytes)?;
        Ok(Self { vector, metadata })
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_data_node::node::Kept;
    use ruvector_cluster_data_node::replica::store::ReplicaStore as _;
    use ruvector_cluster_data_node::replica::wire::Write;
    use ruvector_cluster_protocol::ids::{Epoch, Position};

    use super::*;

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

    #[test]
    fn point_round_trips_and_truncated_bytes_are_rejected() {
        let metadata = BTreeMap::from([("colour".to_owned(), serde_json::json!("red"))]);
        for metadata in [None, Some(metadata)] {
            let point = Point { vector: vec![1.5, -0.25, f32::MIN_POSITIVE], metadata };
            let bytes = point.encode().unwrap();
            assert_eq!(Point::decode(&bytes).unwrap(), point);
            assert!(Point::decode(&bytes[..10]).is_err());
        }
        assert!(Point::decode(b"").is_err());
        assert!(Point::decode(&[9, 0, 0, 0, 0]).is_err());
    }
}
