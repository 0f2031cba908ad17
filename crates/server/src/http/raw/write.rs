//! Validates raw rows like an ordinary write, and writes those that are still missing.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::http::Uri;
use ruvector_cluster_data_node::unstable;
use ruvector_cluster_protocol::ids::Position;

use super::{RawService, check_collection, reject_parameters};
use crate::http::body::parse_off_runtime;
use crate::http::{ApiError, Batch};
use crate::raw::{Key, MissingRow, MissingRows, WrittenRows};

/// The `lost_at` of each row.
type Conditions = BTreeMap<Key, Option<Position>>;

/// Serves `POST raw/write-missing`.
///
/// # Errors
/// Those of an ordinary write. Rows that exist are skipped, so no error lists what was written.
pub async fn write_missing<P: RawService>(
    service: P,
    uri: Uri,
    body: Bytes,
) -> Result<Json<WrittenRows>, ApiError> {
    reject_parameters(&uri)?;
    let validator = service.clone();
    let (batch, conditions) = parse_off_runtime(body.len(), move || validate(&validator, body)).await?;
    let batch = service.admit(batch).await?;
    let rows: Vec<MissingRow> = batch
        .rows()
        .map(|(key, value)| MissingRow { key: key.clone(), value: value.clone(), lost_at: conditions[key] })
        .collect();
    let mut skipped = unstable::write_missing(service.node(), rows).await?;
    skipped.sort_unstable();
    Ok(Json(WrittenRows { written: conditions.len() - skipped.len(), skipped }))
}

fn validate<P: RawService>(service: &P, body: Bytes) -> Result<(Batch, Conditions), ApiError> {
    let MissingRows { collection_id, rows } = MissingRows::decode(body)
        .map_err(|error| ApiError::malformed(error.to_string()).nothing_was("written"))?;
    check_collection(service, collection_id)?;
    let (mut batch, mut conditions) = (Batch::new("rows", P::KEY, "written", rows.len())?, Conditions::new());
    for MissingRow { key, value, lost_at } in rows {
        batch.push(&key, || match conditions.insert(key.clone(), lost_at) {
            None => service.checked_value(&key, &value).map(Some),
            Some(_) => Err(ApiError::invalid(format!("an earlier row has the same {}", P::KEY.0))),
        })?;
    }
    Ok((batch, conditions))
}
