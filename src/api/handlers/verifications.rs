//! Endpoints that make the data nodes verify their copies now, and that return the result.

pub(crate) mod recorder;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use http::StatusCode;
use ruvector_cluster_protocol::wire::{DamagedCopy, Verification, VerificationRequest, VerificationStatus};

use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::extract::Write;
use crate::api::extract::parameters::{Consistency, Params};
use crate::api::response::{self, HandlerResult};
use crate::metadata::integrity::{DamageCounts, IntegrityChange, UnresolvedRows, VerificationRow};
use crate::metadata::{Metadata, view};

/// The maximum number of damaged copies in a response.
const MAX_LISTED: usize = 100;

/// `POST /v1/verifications`.
pub(crate) async fn start(State(app): State<Arc<App>>, write: Write<VerificationRequest>) -> HandlerResult {
    let command = IntegrityChange::Verify { shard: write.body.shard };
    let (revision, _) = app.propose_for(&write.caller, write.key, command).await?;
    response::json(StatusCode::ACCEPTED, revision, &describe(&app, &app.published(), revision.0)?)
}

/// `GET /v1/verifications/{id}`.
pub(crate) async fn get(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    params: Params,
) -> HandlerResult {
    let malformed =
        |_| ApiError::malformed(format!("a verification id must be a non-negative integer, not {id:?}"));
    let (id, wait) = (id.parse::<u64>().map_err(malformed)?, params.wait()?);
    let mut state = app.read(&params).await?;
    if !wait.is_zero() {
        let _permit = app.limits.stream()?;
        state = app.wait_until(wait, |state| state.running_verifications().all(|row| row.id.0 != id)).await;
    }
    // A long poll also runs on a follower, but only the leader has the data nodes' reports.
    let is_linearizable = params.consistency()? == Consistency::Linearizable;
    if is_linearizable && let Some(from_leader) = app.peers().verification(id).await? {
        return Ok(from_leader.map(Body::from));
    }
    response::ok(state.revision(), &describe(&app, &state, id)?)
}

fn describe(app: &App, state: &Metadata, id: u64) -> Result<Verification, ApiError> {
    let unknown =
        || ApiError::not_found(format!("verification {id}: `events --kind verification` lists older ones"));
    let row = state.verifications().iter().find(|row| row.id.0 == id).ok_or_else(unknown)?;
    let reports = app.damage.reports(state);
    let (result, waiting_for) = match &row.result {
        Some(result) => (result.clone(), Vec::new()),
        None => reports.progress(state, row),
    };
    let mut body = Verification::default();
    (body.id, body.shard, body.status) = (id, row.shard, status(row));
    body.created_at = view::time(state.day_ms(row.created_ms));
    (body.copies, body.verified_copies) = (result.copies, result.verified_copies);
    (body.waiting_for, body.unverified_nodes) = (waiting_for, result.unverified_nodes);
    (body.found_rows, body.repaired_rows) = (row.counts.found_rows, row.counts.repaired_rows);
    (body.found_files, body.repaired_files) = (row.counts.found_files, row.counts.repaired_files);
    let UnresolvedRows { damaged, lost, differing } = result.unresolved;
    (body.damaged_rows, body.lost_rows, body.differing_rows) = (damaged, lost, differing);
    let damage = reports.unresolved().filter(|(_, copy)| row.covers(copy.shard)).take(MAX_LISTED);
    body.damage = damage.map(|(node, copy)| DamagedCopy::new(node.clone(), copy.clone())).collect();
    Ok(body)
}

fn status(row: &VerificationRow) -> VerificationStatus {
    match &row.result {
        None => VerificationStatus::Running,
        Some(result) if result.unresolved != UnresolvedRows::default() => VerificationStatus::Damaged,
        Some(result) if result.verified_copies < result.copies => VerificationStatus::Incomplete,
        Some(_) if row.counts != DamageCounts::default() => VerificationStatus::Repaired,
        Some(_) => VerificationStatus::Intact,
    }
}
