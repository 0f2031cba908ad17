//! Endpoints for the cluster settings that an operator can change at run time.

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::wire::{PatchSettingsRequest, RuntimeSettings};

use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::extract::Write;
use crate::api::extract::parameters::Params;
use crate::api::response::{self, HandlerResult};
use crate::metadata::{Answer, Extension, SettingsCommand};

/// `GET /v1/settings`.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    let settings = RuntimeSettings::new(state.without_quorum(), state.settings_revision());
    response::tagged(settings.revision, response::ok(state.revision(), &settings))
}

/// `PATCH /v1/settings`. Returns the settings as they were right after the change, even to a later retry.
pub(crate) async fn patch(State(app): State<Arc<App>>, write: Write<PatchSettingsRequest>) -> HandlerResult {
    let value = write.body.without_quorum.ok_or_else(|| {
        ApiError::invalid("the request has no setting: set the field `without_quorum` to `serve` or `stop`")
    })?;
    let command = Extension::Settings(SettingsCommand::SetWithoutQuorum { value, if_match: write.if_match });
    let (revision, Answer::Policy { revision: of_settings }) =
        app.propose_for(&write.caller, write.key, command).await?
    else {
        return Err(ApiError::unexpected("a change of settings"));
    };
    response::tagged(of_settings, response::ok(revision, &RuntimeSettings::new(value, of_settings)))
}
