//! Endpoints for tokens. They receive only a token's hash, and never return it.

use std::sync::Arc;

use axum::extract::{Path, State};
use http::StatusCode;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Time;
use ruvector_cluster_protocol::wire::security::{CreateTokenRequest, TokenInfo};
use serde_json::json;

use super::answer::{self, Answer, Page};
use super::app::App;
use super::error::ApiError;
use super::extract::{NoBody, Write};
use super::parameters::Params;
use crate::metadata::{Command, SecurityChange, TokenRow};

/// The maximum lifetime of an expiring token: 100 years.
const MAX_LIFE_MS: u64 = 36_500 * 86_400_000;

/// `GET /v1/tokens`.
pub(super) async fn list(State(app): State<Arc<App>>, params: Params) -> Answer {
    let page = Page::of(&params)?;
    let (state, _) = app.read_secure().await?;
    let tokens = state.security().tokens().filter(|token| Some(&token.name) > page.after.as_ref());
    page.list(state.revision(), "tokens", tokens.map(info), |token| token.name.clone())
}

/// `POST /v1/tokens`.
pub(super) async fn create(State(app): State<Arc<App>>, write: Write<CreateTokenRequest>) -> Answer {
    let CreateTokenRequest { name, role, sha256, expires_in_ms } = write.body;
    check_name(&name)?;
    if expires_in_ms.is_some_and(|life_ms| !(1..=MAX_LIFE_MS).contains(&life_ms)) {
        return Err(ApiError::invalid("field `expires_in_ms`: a token lasts from 1 ms to 100 years"));
    }
    let (_, security) = app.read_secure().await?;
    let token =
        TokenRow { name, role, sha256, expires_ms: expires_in_ms.map(|life_ms| security.now_ms() + life_ms) };
    let change = SecurityChange::CreateToken(token.clone());
    let (revision, _) = app.propose(write.key, Command::Secure { change }).await?;
    // A retry under the same key gets the expiry that the first request set.
    let state = app.published();
    let stored = state.security().tokens().find(|stored| stored.sha256 == sha256);
    answer::json(StatusCode::CREATED, revision, &info(stored.unwrap_or(&token)))
}

/// `DELETE /v1/tokens/{id}`.
pub(super) async fn revoke(
    State(app): State<Arc<App>>,
    Path(name): Path<String>,
    write: Write<NoBody>,
) -> Answer {
    check_name(&name)?;
    app.read_secure().await?;
    let (revision, _) =
        app.propose(write.key, Command::Secure { change: SecurityChange::RevokeToken(name) }).await?;
    answer::ok(revision, &json!({ "revision": revision }))
}

/// Validates a token's name. The error doesn't quote it, since it may be a token pasted by mistake. A name of only dots can't be
/// used in a URL path.
fn check_name(name: &str) -> Result<(), ApiError> {
    if NodeId::new(name).is_err() || name.bytes().all(|byte| byte == b'.') {
        return Err(ApiError::malformed(
            "a token's `name` is 1 to 64 of A-Z a-z 0-9 . _ -, and not only dots",
        ));
    }
    Ok(())
}

pub(super) fn info(token: &TokenRow) -> TokenInfo {
    let expires_at = token.expires_ms.and_then(|ms| Time::from_timestamp_millis(ms.try_into().ok()?));
    TokenInfo { name: token.name.clone(), role: token.role, expires_at }
}
