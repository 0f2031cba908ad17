//! `POST /v1/cluster/upgrade`: raises the command version of a cluster that runs with `--upgrade manual`.

use std::sync::Arc;

use axum::extract::State;

use super::members;
use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{NoBody, Write};
use crate::api::response::{self, HandlerResult};
use crate::engine::metadata::COMMAND_VERSION;
use crate::proposer::upgrade::{self, Holds};

/// The response to an upgrade.
#[derive(serde::Serialize, schemars::JsonSchema)]
pub(crate) struct Upgraded {
    /// The command version that is now in force.
    command_version: u32,
}

/// Does nothing if the leader's version is in force already.
pub(crate) async fn upgrade(State(app): State<Arc<App>>, write: Write<NoBody>) -> HandlerResult {
    let leadership = app.node.leadership().borrow().mine.ok_or_else(HttpError::not_leading_any_more)?;
    let in_force = app.read_leading(leadership).await?.command_version();
    if in_force < COMMAND_VERSION {
        let (entry, mut state) = (upgrade::entry(write.caller.actor(in_force)), app.state.clone());
        let proposed = upgrade::upgrade((&app.node, leadership), &mut state, entry, Holds::Ignored).await;
        let blocked = |why| HttpError::new(ErrorCode::Conflict, format!("cannot upgrade yet: {why}"));
        proposed.map_err(blocked)??.result?;
    }
    let revision = members::record_key(&app, &write.caller, write.key).await?;
    response::ok(revision, &Upgraded { command_version: COMMAND_VERSION })
}
