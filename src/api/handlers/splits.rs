//! Endpoints that start and cancel the split of a shard.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use ruvector_cluster_protocol::ids::{Revision, ShardId};
use ruvector_cluster_protocol::wire::SplitRequest;

use super::rows;
use super::shards::no_shard;
use crate::admission::shards::{check_split, needs_split_check};
use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::extract::{NoBody, Write};
use crate::api::parameters::shard_id;
use crate::api::response::{self, HandlerResult};
use crate::metadata::{Answer, Op, SplitCommand};

/// `POST /v1/shards/{id}/split`.
pub(crate) async fn start(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<SplitRequest>,
) -> HandlerResult {
    let (shard, state) = (shard_id(&id)?, app.linearizable_state().await?);
    if needs_split_check(&state, shard) && App::recorded_outcome(&state, write.key.as_ref())?.is_none() {
        let check = |view: &_| {
            Ok(check_split(&state, view, state.shard(shard).ok_or_else(|| no_shard(&state, shard))?)?)
        };
        let checked: Option<Result<(), HttpError>> = app.coordinator.look(check);
        checked.ok_or_else(HttpError::no_leader)??;
    }
    let command = SplitCommand::Queue {
        shard,
        if_epoch: write.body.if_epoch,
        reason: "an operator requested it".to_owned(),
        is_automatic: false,
    };
    let outcome = app.propose_for(&write.caller, write.key, Op::Split(command)).await?;
    accepted(&app, shard, outcome)
}

/// `DELETE /v1/shards/{id}/split`.
pub(crate) async fn cancel(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    let shard = shard_id(&id)?;
    let command = SplitCommand::Cancel { shard, into: None, reason: "an operator cancelled it".to_owned() };
    let outcome = app.propose_for(&write.caller, write.key, Op::Split(command)).await?;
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
