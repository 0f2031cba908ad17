//! Serves the routes under `/v1/vectors`: the write of a batch, and the read of one point.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use ruvector_cluster_data_node::node::DataNode;
use ruvector_cluster_data_node::unstable::Tenant;
use ruvector_cluster_server::http::{ApiError, Batch, read_row, reject_body, requested_epoch, with_epoch};
use serde::{Deserialize, Serialize};

use super::Service;
use super::batch::{self, ID, RawWriteRequest};
use super::body::{Changed, parse_request};
use super::effect::Effect;
use super::points::{PointJson, WHOLE};
use crate::store::Points;

/// The path parameter of a point.
#[derive(Deserialize)]
pub(super) struct PointPath {
    pub(super) id: String,
}

/// The response to `POST /v1/vectors`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteResponse {
    /// The number of points in the request.
    pub written: usize,
}

pub(super) async fn write_points(
    service: Service,
    effect: Effect,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let options = service.options.clone();
    let take = move |body: RawWriteRequest| {
        Ok((effect.and(body.dry_run), body.partition.clone(), batch::of_points(body, &options)?))
    };
    let (effect, partition, batch) = parse_request(&headers, body, take).await?;
    let service = service.in_partition(partition.as_deref())?;
    if effect == Effect::Real {
        // An invalid request must not wait, or be told to retry.
        batch.check_partitions(&service.node)?;
        wait_for_indexer(&service, &batch).await?;
    }
    let (written, epoch) = batch::write(batch, &service.node, requested_epoch(&headers)?, effect).await?;
    Ok(with_epoch(epoch, Json(Changed::new(WriteResponse { written }, effect))))
}

/// Delays a write while this node's indexer is behind, and refuses it if that lasts.
pub(super) async fn wait_for_indexer(service: &Service, batch: &Batch) -> Result<(), ApiError> {
    let Some(indexer) = service.options.indexer() else { return Ok(()) };
    let vectors = batch.rows().count() as u64 * u64::from(replication_factor(&service.node));
    // A batch of several partitions counts for one of them.
    let tenant = || {
        let partition = || service.node.partition_separator()?.partition_of(batch.keys().first()?).ok();
        Tenant::new((), service.node.collection_id(), (), partition())
    };
    if indexer.admit(tenant, vectors).await {
        return Ok(());
    }
    let backlog = indexer.backlog();
    Err(ApiError::overloaded(format!("{backlog} vectors are waiting to be indexed on this node"))
        .nothing_was("written"))
}

pub(super) async fn read_point(
    service: Service,
    path: Result<Path<PointPath>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let Path(PointPath { id }) = path?;
    ID.check(&id)?;
    reject_body(&body)?;
    read_row(&service.node, &id.as_str().into(), &uri, &headers, |value| {
        let value = value.ok_or_else(|| ApiError::not_found(&format!("vector {id}")))?;
        PointJson::new(id, Some(&value), WHOLE)
    })
    .await
}

/// Returns the replication factor of the handle's collection.
fn replication_factor(node: &DataNode<Points>) -> u32 {
    let (Some(map), id) = (node.router().cache().load(), node.collection_id()) else { return 1 };
    let record = map.collection_by_id(id).filter(|_| !id.is_default()).and_then(|view| view.record);
    record.map_or(map.replication_factor, |record| record.replication_factor)
}
