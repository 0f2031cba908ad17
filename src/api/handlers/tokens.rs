//! Endpoints that create, list and revoke access tokens. The client sends only the hash of a new token, never the token itself.
//! No response contains a token or its hash.

use std::sync::Arc;

use axum::extract::{Path, State};
use http::StatusCode;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Time;
use ruvector_cluster_protocol::wire::security::{CaPhase, CreateTokenRequest, Role, TokenInfo};
use serde_json::json;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{NoBody, Write};
use crate::api::parameters::Params;
use crate::api::response::{self, HandlerResult, Page};
use crate::engine::metadata::collections::CollectionCommand;
use crate::engine::metadata::{Command, Metadata, SecurityChange, TokenRow};

/// The maximum lifetime of an expiring token: 100 years.
const MAX_LIFE_MS: u64 = 36_500 * 86_400_000;

/// `GET /v1/tokens`.
pub(crate) async fn list(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let page = Page::of(&params)?;
    let (state, _) = app.read_secure().await?;
    let tokens = state.security().tokens().filter(|token| Some(&token.name) > page.after.as_ref());
    page.list(state.revision(), "tokens", tokens.map(|token| details(&state, token)), |last| {
        last.name.clone()
    })
}

/// `POST /v1/tokens`.
pub(crate) async fn create(State(app): State<Arc<App>>, write: Write<CreateTokenRequest>) -> HandlerResult {
    let CreateTokenRequest { name, role, sha256, expires_in_ms, collections } = write.body;
    check_name(&name)?;
    if expires_in_ms.is_some_and(|life_ms| !(1..=MAX_LIFE_MS).contains(&life_ms)) {
        return Err(HttpError::invalid(
            "field `expires_in_ms`: a token's lifetime must be between 1 ms and 100 years",
        ));
    }
    let (state, security) = app.read_secure().await?;
    if role == Role::Join && state.security().phase() == CaPhase::External {
        let detail = "the cluster has an external CA, so a data node needs no join token: start it with --trust, --ca-file, \
                      --cert-file and --key-file";
        return Err(HttpError::new(ErrorCode::Conflict, detail));
    }
    let token =
        TokenRow { name, role, sha256, expires_ms: expires_in_ms.map(|life_ms| security.now_ms() + life_ms) };
    let command = match collections.clone() {
        Some(collections) => {
            Command::Collection(CollectionCommand::CreateToken { token: token.clone(), collections })
        }
        None => Command::Secure { change: SecurityChange::CreateToken(token.clone()) },
    };
    let (revision, _) = app.propose_for(&write.caller, write.key, command).await?;
    // A retry under the same key gets the expiry that the first request set.
    let state = app.published();
    let stored = state.security().tokens().find(|stored| stored.sha256 == sha256);
    let mut created = details(&state, stored.unwrap_or(&token));
    created.collections = collections;
    response::json(StatusCode::CREATED, revision, &created)
}

/// `DELETE /v1/tokens/{id}`.
pub(crate) async fn revoke(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    check_name(&name)?;
    app.read_secure().await?;
    let (revision, _) = app
        .propose_for(&write.caller, write.key, Command::Secure { change: SecurityChange::RevokeToken(name) })
        .await?;
    response::ok(revision, &json!({ "revision": revision }))
}

/// Validates a token's name. The error doesn't quote it, since it may be a token pasted by mistake. A name of only dots can't be
/// used in a URL path.
fn check_name(name: &str) -> Result<(), HttpError> {
    if NodeId::new(name).is_err() || name.bytes().all(|byte| byte == b'.') {
        return Err(HttpError::malformed(
            "a token's `name` must be 1 to 64 characters from A-Z a-z 0-9 . _ -, and not only dots",
        ));
    }
    Ok(())
}

pub(crate) fn details(state: &Metadata, token: &TokenRow) -> TokenInfo {
    let expires_at = token.expires_ms.and_then(|ms| Time::from_timestamp_millis(ms.try_into().ok()?));
    let collections = state.scope_of(token).map(<[String]>::to_vec);
    TokenInfo {
        name: token.name.clone(),
        role: token.role.listed(),
        is_manager: token.role == Role::Manager,
        expires_at,
        collections,
    }
}
