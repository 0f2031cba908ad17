//! Endpoints for the cluster settings that an operator can change at run time.

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::wire::PatchSettingsRequest;

use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::extract::Write;
use crate::api::parameters::Params;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::settings::plan_change;
use crate::engine::metadata::{Answer, Op};

/// `GET /v1/settings`.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    let settings = state.shown_settings();
    response::tagged(settings.revision, response::ok(state.revision(), &settings))
}

/// `PATCH /v1/settings`. A later retry gets the revision and the values of its own change, and the current value of any other setting.
pub(crate) async fn patch(State(app): State<Arc<App>>, write: Write<PatchSettingsRequest>) -> HandlerResult {
    let (request, command) = (&write.body, plan_change(&write.body, write.if_match)?);
    let (revision, Answer::Policy { revision: of_settings }) =
        app.propose_for(&write.caller, write.key, Op::Settings(command)).await?
    else {
        return Err(HttpError::unexpected("a change of settings"));
    };
    let mut settings = app.published().shown_settings();
    settings.without_quorum = request.without_quorum.unwrap_or(settings.without_quorum);
    settings.replication_factor = request.replication_factor.or(settings.replication_factor);
    settings.failure_timeout_ms = request.failure_timeout_ms.or(settings.failure_timeout_ms);
    settings.stop_grace_ms = request.stop_grace_ms.or(settings.stop_grace_ms);
    settings.start_limit_ms = request.start_limit_ms.or(settings.start_limit_ms);
    settings.start_stall_ms = request.start_stall_ms.or(settings.start_stall_ms);
    settings.min_in_sync = request.min_in_sync.or(settings.min_in_sync);
    settings.memory_watermark = request.memory_watermark.or(settings.memory_watermark);
    settings.set_aside_slow_nodes = request.set_aside_slow_nodes.or(settings.set_aside_slow_nodes);
    settings.split_bytes = request.split_bytes.unwrap_or(settings.split_bytes);
    settings.split_hot = request.split_hot.unwrap_or(settings.split_hot);
    settings.split_interval_ms = request.split_interval_ms.or(settings.split_interval_ms);
    settings.revision = of_settings;
    response::tagged(of_settings, response::ok(revision, &settings))
}
