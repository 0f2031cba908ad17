//! The endpoints of a cluster whose certificates come from an external CA. They move a cluster to that CA, bar and readmit
//! certificates, and pass on the gossip key.
//!
//! A refusal that follows from the nodes' reports is not recorded under the idempotency key, since those are transient.

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::security::{
    DenyRequest, MoveRequest, ReadmitRequest, RosterResponse, SyncRequest,
};
use ruvector_cluster_security::{CertificateSummary, Proof, Roster};
use serde_json::json;

use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::extract::{JsonBody, NoBody, Write};
use crate::api::handlers::security::gather;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::security::{plan_denial, plan_move};
use crate::engine::metadata::{Command, DeniedRow, SecurityChange};

/// `POST /v1/security/move`.
pub(crate) async fn move_ca(State(app): State<Arc<App>>, write: Write<MoveRequest>) -> HandlerResult {
    let (state, security) = app.read_secure().await?;
    if let Some((revision, _)) = App::recorded_outcome(&state, write.key.as_ref())? {
        return done(revision);
    }
    let status = gather(&app, &state, security).await;
    let domain = security.credentials().external().map(|external| external.trust);
    match plan_move(&state, domain.as_ref(), &status, &write.body)? {
        Some(command) => done(app.propose_for(&write.caller, write.key, command).await?.0),
        None => done(state.revision()),
    }
}

/// `POST /v1/security/deny`.
pub(crate) async fn deny(State(app): State<Arc<App>>, write: Write<DenyRequest>) -> HandlerResult {
    let (state, security) = app.read_secure().await?;
    if let Some((revision, _)) = App::recorded_outcome(&state, write.key.as_ref())? {
        return done(revision);
    }
    let certificate = CertificateSummary::of_pem(&write.body.certificate_pem)
        .map_err(|why| HttpError::invalid(format!("field `certificate_pem`: {why}")))?;
    let row = DeniedRow {
        key: certificate.key_sha256,
        subject: certificate.subject,
        until_ms: certificate.validity.until_ms,
    };
    let status = gather(&app, &state, security).await;
    let command = plan_denial(row, &status, &write.body, security.now_ms())?;
    done(app.propose_for(&write.caller, write.key, command).await?.0)
}

/// `POST /v1/security/readmit`.
pub(crate) async fn readmit(State(app): State<Arc<App>>, write: Write<ReadmitRequest>) -> HandlerResult {
    app.read_secure().await?;
    let change = SecurityChange::Readmit(write.body.kind, write.body.id);
    done(app.propose_for(&write.caller, write.key, Command::Secure { change }).await?.0)
}

/// `POST /v1/security/gossip-key`.
pub(crate) async fn replace_gossip_key(State(app): State<Arc<App>>, write: Write<NoBody>) -> HandlerResult {
    app.read_secure().await?;
    let change = SecurityChange::ReplaceGossipKey;
    done(app.propose_for(&write.caller, write.key, Command::Secure { change }).await?.0)
}

/// `POST /v1/security/sync`, from another control node ([`crate::security::sync`]). It needs no leader, since the caller may be
/// the one that a quorum lacks.
pub(crate) async fn sync(
    State(app): State<Arc<App>>,
    caller: Proof,
    JsonBody(request): JsonBody<SyncRequest>,
) -> HandlerResult {
    let security = app.security()?;
    let state = app.published();
    let own = security.roster(&state);
    let roster = (own.revision > request.roster_revision).then(|| Roster::clone(&own));
    // The caller takes the key to be as new as its own state.
    let is_current = state.security().revision().0 >= request.roster_revision;
    let gossip_key = if is_current && app.leads() { security.gossip_key_for(&state, &caller) } else { None };
    response::ok(state.revision(), &RosterResponse { roster, renew: false, gossip_key })
}

fn done(revision: Revision) -> HandlerResult {
    response::ok(revision, &json!({ "revision": revision }))
}
