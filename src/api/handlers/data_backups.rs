//! `POST /v1/collections/{id}/backups`: records a complete backup of a collection's data. `backup.rs` serves that of the metadata.

use std::sync::{Arc, PoisonError};

use axum::extract::{Path, State};
use ruvector_cluster_protocol::wire::{BackupReport, BackupResponse};
use ruvector_cluster_security::{Identity, Need, Proof};

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::Write;
use crate::api::handlers::collections::resolve;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::backups::plan_report;
use crate::engine::metadata::collections::CollectionRow;
use crate::engine::metadata::{Op, view};

pub(crate) async fn record(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    write: Write<BackupReport>,
) -> HandlerResult {
    let state = app.linearizable_state().await?;
    let row = resolve(&state, &name)?;
    check_scope(&app, &write.caller, &row)?;
    let command = {
        let mut budget = app.backup_reports.lock().unwrap_or_else(PoisonError::into_inner);
        plan_report(&state, &mut budget, row.id, write.body.started_at.timestamp_millis(), app.now())?
    };
    if let Some(command) = command {
        // A repetition is harmless, and a reader's idempotency keys must not evict those of operators.
        app.propose_for(&write.caller, None, Op::Collection(command)).await?;
    }
    let state = app.published();
    let purged = || HttpError::not_found(format!("collection @{}", row.id));
    let mut body = BackupResponse::default();
    body.last_backup_at = view::collections::last_backup_at(&state, row.id).ok_or_else(purged)?;
    response::ok(state.revision(), &body)
}

/// A limited token must cover the collection's name or one of its aliases, since it could not have read the data otherwise.
fn check_scope(app: &App, caller: &Caller, row: &CollectionRow) -> Result<(), HttpError> {
    let (Some(security), Some(Identity::Token(token, _))) = (app.security.get(), &caller.identity) else {
        return Ok(());
    };
    let roster = security.roster(&app.published());
    let Some(limited) = roster.scoped_tokens.iter().find(|one| one.token.name == *token) else {
        return Ok(());
    };
    let mut proof = Proof::default();
    (proof.is_tls, proof.token) = (true, Some(limited.token.sha256));
    let may_read =
        |name: &str| roster.judge_in(Some(name), &proof, Need::Reader, None, security.now_ms()).is_ok();
    if !roster.enforced || row.names().any(|name| may_read(name)) {
        return Ok(());
    }
    let detail = format!("token {token} is limited to these collections: {}", limited.collections.join(", "));
    Err(HttpError::new(ErrorCode::Forbidden, detail))
}
