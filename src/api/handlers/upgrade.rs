//! `POST /v1/cluster/upgrade`: raises the command version of a cluster that runs with `--upgrade manual`.

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_raft::MemberVersion;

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
    let state = app.read_leading(leadership).await?;
    if state.command_version() < COMMAND_VERSION {
        let blocked = |why: String| HttpError::new(ErrorCode::Conflict, format!("cannot upgrade yet: {why}"));
        if state.is_suspended() {
            return Err(blocked(
                "the cluster is suspended; run `ruvector-cluster cluster resume` first".to_owned(),
            ));
        }
        let entry = upgrade::entry(write.caller.actor());
        let (node, mut state) = (app.node.clone(), app.state.clone());
        // If the client disconnects, older nodes must still be kept from joining until the entry is applied.
        let upgrading = async move {
            let plan = |members: &[MemberVersion]| upgrade::plan_newest(members, Holds::Ignored);
            upgrade::upgrade(&node, leadership, &mut state, entry, plan).await
        };
        let proposed = app.node.spawn(upgrading).await.map_err(|_| HttpError::stopping())?;
        let proposed = proposed.map_err(|blocker| blocked(blocker.to_string()))?;
        // An outcome that was unknown at first may have been applied since.
        if app.published().command_version() < COMMAND_VERSION {
            proposed?.result?;
        }
    }
    let revision = members::record_key(&app, &write.caller, write.key).await?;
    response::ok(revision, &Upgraded { command_version: COMMAND_VERSION })
}
