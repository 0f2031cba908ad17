//! Reads the `partition` of a request. It is never ignored, since the request would then cover all tenants.

use axum::extract::Query;
use axum::http::Uri;
use ruvector_cluster_data_node::node::{DataNode, ShardStore};

use super::ApiError;

/// Returns a handle for the partition that a request names, or for the whole collection if it names none.
///
/// # Errors
/// 422 if the name is invalid, or the collection has no partitions.
pub fn in_partition<S: ShardStore>(node: &DataNode<S>, name: Option<&str>) -> Result<DataNode<S>, ApiError> {
    match name {
        Some(name) => Ok(node.in_partition(name)?),
        None => Ok(node.clone()),
    }
}

/// Rejects a query string that has `partition`.
pub(super) fn reject_parameter(uri: &Uri) -> Result<(), ApiError> {
    let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
    if parameters.iter().any(|(name, _)| name == "partition") {
        let why = "query parameter `partition` is not supported here: it belongs in the body";
        return Err(ApiError::invalid(why.to_owned()).nothing_was("done"));
    }
    Ok(())
}
