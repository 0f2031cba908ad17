//! Reads the `partition` of a request. It is never ignored, since the request would then cover all tenants.

use axum::extract::Query;
use axum::http::Uri;
use ruvector_cluster_data_node::node::{DataNode, ShardStore};
use serde::de::{Deserialize as _, Deserializer, Error as _};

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

/// Deserializes the field `partition`. Use it with `#[serde(default)]`.
///
/// # Errors
/// Unless the value is a string. Null is more likely a client's unset variable than a request for all partitions.
pub fn partition_field<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(deserializer)? {
        None => Err(D::Error::custom("expected a string, not null (omit the field to cover all partitions)")),
        name => Ok(name),
    }
}

/// Rejects a query string that has `partition`.
pub(super) fn reject_parameter(uri: &Uri) -> Result<(), ApiError> {
    let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
    if parameters.iter().any(|(name, _)| name == "partition") {
        let why =
            "query parameter `partition` is not supported here: it belongs in the body; nothing was done";
        return Err(ApiError::invalid(why.to_owned()));
    }
    Ok(())
}
