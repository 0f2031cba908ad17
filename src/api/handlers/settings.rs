//! Endpoints for the cluster settings that an operator can change at run time.

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::wire::{PatchSettingsRequest, RuntimeSettings};

use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::extract::Write;
use crate::api::extract::parameters::Params;
use crate::api::response::{self, HandlerResult};
use crate::metadata::{Answer, Extension, Metadata, SettingsCommand};

/// `GET /v1/settings`.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    let settings = settings_of(&state);
    response::tagged(settings.revision, response::ok(state.revision(), &settings))
}

/// `PATCH /v1/settings`. A later retry gets the revision and the values of its own change, and the current value of any other setting.
pub(crate) async fn patch(State(app): State<Arc<App>>, write: Write<PatchSettingsRequest>) -> HandlerResult {
    let (PatchSettingsRequest { without_quorum, replication_factor, .. }, if_match) =
        (write.body, write.if_match);
    let command = match (without_quorum, replication_factor) {
        (None, None) => {
            return Err(ApiError::invalid(
                "the request has no setting: set `replication_factor`, or set `without_quorum` to `serve` or `stop`",
            ));
        }
        // The older command also works during an upgrade.
        (Some(value), None) => SettingsCommand::SetWithoutQuorum { value, if_match },
        (_, Some(_)) => SettingsCommand::Set { without_quorum, replication_factor, if_match },
    };
    let (revision, Answer::Policy { revision: of_settings }) =
        app.propose_for(&write.caller, write.key, Extension::Settings(command)).await?
    else {
        return Err(ApiError::unexpected("a change of settings"));
    };
    let mut settings = settings_of(&app.published());
    settings.without_quorum = without_quorum.unwrap_or(settings.without_quorum);
    settings.replication_factor = replication_factor.or(settings.replication_factor);
    settings.revision = of_settings;
    response::tagged(of_settings, response::ok(revision, &settings))
}

fn settings_of(state: &Metadata) -> RuntimeSettings {
    let mut settings = RuntimeSettings::new(state.without_quorum(), state.settings_revision());
    settings.replication_factor = Some(state.replication_setting());
    settings
}
