//! Endpoints that start and cancel the split of a shard.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use ruvector_cluster_protocol::ids::{Revision, ShardId};
use ruvector_cluster_protocol::wire::SplitRequest;

use super::rows;
use super::shards::no_shard;
use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::extract::parameters::shard_id;
use crate::api::extract::{NoBody, Write};
use crate::api::response::{self, HandlerResult};
use crate::coordinator::splits::{node_without_space, unable_nodes};
use crate::leader_view::LeaderView;
use crate::metadata::{Answer, Extension, Metadata, Rejection, RejectionCode, SplitCommand};
use crate::text::some;

/// `POST /v1/shards/{id}/split`.
pub(crate) async fn start(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<SplitRequest>,
) -> HandlerResult {
    let (shard, state) = (shard_id(&id)?, app.read_linearizable().await?);
    if state.split_of(shard).is_none()
        && !state.is_suspended()
        && App::recorded_outcome(&state, write.key.as_ref())?.is_none()
    {
        app.coordinator.look(|view| check_nodes(&state, view, shard)).ok_or_else(ApiError::no_leader)??;
    }
    let command = SplitCommand::Queue {
        shard,
        if_epoch: write.body.if_epoch,
        reason: "an operator requested it".to_owned(),
        is_automatic: false,
    };
    let outcome = app.propose_for(&write.caller, write.key, Extension::Split(command)).await?;
    accepted(&app, shard, outcome)
}

fn check_nodes(state: &Metadata, view: &LeaderView, id: ShardId) -> Result<(), ApiError> {
    let shard = state.shard(id).ok_or_else(|| no_shard(state, id))?;
    if let Some(node) = view.node_without_memory(state, shard) {
        return Err(ApiError::invalid(format!(
            "{node} lacks the memory to split shard {id}: the halves must fit below memory_watermark"
        )));
    }
    let unable = unable_nodes(state, view);
    if !state.requires_splits() && !unable.is_empty() {
        let detail = format!(
            "these data nodes have not reported that they can split shards: {}. Upgrade them to 0.1.7 or later. A node that is \
             built on `ShardHandler` can't split. If they or the leader have just started, retry",
            some(&unable)
        );
        return Err(Rejection { code: RejectionCode::Conflict, detail }.into());
    }
    match node_without_space(view, shard) {
        Some((node, amounts)) => {
            Err(ApiError::invalid(format!("{node} lacks the disk space to split shard {id}: {amounts}")))
        }
        None => Ok(()),
    }
}

/// `DELETE /v1/shards/{id}/split`.
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    let shard = shard_id(&id)?;
    let command = SplitCommand::Cancel { shard, into: None, reason: "an operator cancelled it".to_owned() };
    let outcome = app.propose_for(&write.caller, write.key, Extension::Split(command)).await?;
    accepted(&app, shard, outcome)
}

fn accepted(app: &App, id: ShardId, (revision, answer): (Revision, Answer)) -> HandlerResult {
    let state = app.published();
    let row = state.shard(id).ok_or_else(|| no_shard(&state, id))?;
    let mut details = rows::shard_now(app, &state, row);
    if let Answer::Shard { shard } = answer {
        details.requested = Some(shard.id);
    }
    response::json(StatusCode::ACCEPTED, revision, &details)
}
