//! Records the complete backups and the unfinished restores of a collection's data. `backup.rs` serves the backup of the metadata.

use std::sync::{Arc, PoisonError};

use axum::extract::{Path, State};
use http::StatusCode;
use ruvector_cluster_protocol::wire::{BackupReport, BackupResponse, RestoreRequest};
use ruvector_cluster_security::{Identity, Need, Proof};

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{NoBody, Write};
use crate::api::handlers::collections::{changed, resolve};
use crate::api::parameters::Params;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::backups::plan_report;
use crate::engine::admission::collections::data_restore;
use crate::engine::metadata::collections::{CollectionCommand, CollectionRow};
use crate::engine::metadata::{Command, view};

/// `POST /v1/collections/{id}/backups`.
pub(crate) async fn record(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    write: Write<BackupReport>,
) -> HandlerResult {
    let state = app.linearizable_state().await?;
    let row = resolve(&state, &name)?;
    check_scope(&app, &write.caller, &row, Need::Reader)?;
    let command = {
        let mut budget = app.backup_reports.lock().unwrap_or_else(PoisonError::into_inner);
        plan_report(&state, &mut budget, row.id, write.body.started_at.timestamp_millis(), app.now())?
    };
    if let Some(command) = command {
        // A repetition is harmless, and a reader's idempotency keys must not evict those of operators.
        app.propose_for(&write.caller, None, Command::Collection(command)).await?;
    }
    let state = app.published();
    let purged = || HttpError::not_found(format!("collection @{}", row.id));
    let mut body = BackupResponse::default();
    body.last_backup_at = view::collections::last_backup_at(&state, row.id).ok_or_else(purged)?;
    response::ok(state.revision(), &body)
}

/// `POST /v1/collections/{id}/restores`.
pub(crate) async fn begin_restore(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    write: Write<RestoreRequest>,
) -> HandlerResult {
    let state = app.linearizable_state().await?;
    let row = resolve(&state, &name)?;
    check_scope(&app, &write.caller, &row, Need::Writer)?;
    let command = CollectionCommand::BeginDataRestore { id: row.id, restore: data_restore(write.body) };
    let outcome = app.propose_for(&write.caller, write.key, Command::Collection(command)).await?;
    changed(&app, StatusCode::OK, &format!("@{}", row.id), outcome).await
}

/// `DELETE /v1/collections/{id}/restores`.
pub(crate) async fn end_restores(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    params: Params,
    write: Write<NoBody>,
) -> HandlerResult {
    // An empty value must not count as absent, which would end all restores.
    let backup = params.text("backup").map(str::to_owned);
    let partition = params.text("partition_hash").map(str::parse).transpose();
    let partition = partition
        .map_err(|_| HttpError::malformed("query parameter `partition_hash` is not 16 hex digits"))?;
    let state = app.linearizable_state().await?;
    let row = resolve(&state, &name)?;
    check_scope(&app, &write.caller, &row, Need::Writer)?;
    let command = CollectionCommand::EndDataRestores { id: row.id, backup, partition };
    let outcome = app.propose_for(&write.caller, write.key, Command::Collection(command)).await?;
    changed(&app, StatusCode::OK, &format!("@{}", row.id), outcome).await
}

/// A limited token must cover the collection's name or one of its aliases, since it has no access to the data otherwise.
fn check_scope(app: &App, caller: &Caller, row: &CollectionRow, need: Need) -> Result<(), HttpError> {
    let (Some(security), Some(Identity::Token(token, _))) = (app.security.as_ref(), &caller.identity) else {
        return Ok(());
    };
    let roster = security.roster(&app.published());
    let Some(limited) = roster.scoped_tokens.iter().find(|one| one.token.name == *token) else {
        return Ok(());
    };
    let mut proof = Proof::default();
    (proof.is_tls, proof.token) = (true, Some(limited.token.sha256));
    let is_covered = |name: &str| roster.judge_in(Some(name), &proof, need, None, security.now_ms()).is_ok();
    if !roster.enforced || row.names().any(|name| is_covered(name)) {
        return Ok(());
    }
    let detail = format!("token {token} is limited to these collections: {}", limited.collections.join(", "));
    Err(HttpError::new(ErrorCode::Forbidden, detail))
}
