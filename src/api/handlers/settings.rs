//! Endpoints for the cluster settings that an operator can change at run time.

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::wire::{PatchSettingsRequest, RuntimeSettings};

use crate::api::app::App;
use crate::api::error::ApiError;
use crate::api::extract::Write;
use crate::api::extract::parameters::Params;
use crate::api::response::{self, HandlerResult};
use crate::metadata::SplitPolicyChange;
use crate::metadata::{Answer, Extension, Metadata, SettingsCommand};

/// `GET /v1/settings`.
pub(crate) async fn get(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let state = app.read(&params).await?;
    let settings = settings_of(&state);
    response::tagged(settings.revision, response::ok(state.revision(), &settings))
}

/// `PATCH /v1/settings`. A later retry gets the revision and the values of its own change, and the current value of any other setting.
pub(crate) async fn patch(State(app): State<Arc<App>>, write: Write<PatchSettingsRequest>) -> HandlerResult {
    let (
        PatchSettingsRequest {
            without_quorum,
            replication_factor,
            min_in_sync,
            memory_watermark,
            split_bytes,
            split_hot,
            split_interval_ms,
            ..
        },
        if_match,
    ) = (write.body, write.if_match);
    if split_bytes == Some(Some(0)) {
        return Err(ApiError::invalid("field `split_bytes` must be above 0, or null to turn it off"));
    }
    let splits = SplitPolicyChange {
        bytes: split_bytes.map(Option::unwrap_or_default),
        hot: split_hot,
        interval_ms: split_interval_ms,
    };
    let command = match (
        without_quorum,
        replication_factor.is_some()
            || min_in_sync.is_some()
            || memory_watermark.is_some()
            || splits != SplitPolicyChange::default(),
    ) {
        (None, false) => {
            return Err(ApiError::invalid(
                "the request has no setting: set `replication_factor`, `min_in_sync`, `memory_watermark`, \
                 `split_bytes`, `split_hot` or `split_interval_ms`, or set `without_quorum` to `serve` \
                 or `stop`",
            ));
        }
        // The older command also works during an upgrade.
        (Some(value), false) => SettingsCommand::SetWithoutQuorum { value, if_match },
        (_, true) => SettingsCommand::Set {
            without_quorum,
            replication_factor,
            min_in_sync,
            memory_watermark,
            splits,
            if_match,
        },
    };
    let (revision, Answer::Policy { revision: of_settings }) =
        app.propose_for(&write.caller, write.key, Extension::Settings(command)).await?
    else {
        return Err(ApiError::unexpected("a change of settings"));
    };
    let mut settings = settings_of(&app.published());
    settings.without_quorum = without_quorum.unwrap_or(settings.without_quorum);
    settings.replication_factor = replication_factor.or(settings.replication_factor);
    settings.min_in_sync = min_in_sync.or(settings.min_in_sync);
    settings.memory_watermark = memory_watermark.or(settings.memory_watermark);
    settings.split_bytes = split_bytes.unwrap_or(settings.split_bytes);
    settings.split_hot = split_hot.unwrap_or(settings.split_hot);
    settings.split_interval_ms = split_interval_ms.or(settings.split_interval_ms);
    settings.revision = of_settings;
    response::tagged(of_settings, response::ok(revision, &settings))
}

fn settings_of(state: &Metadata) -> RuntimeSettings {
    let mut settings = RuntimeSettings::new(state.without_quorum(), state.settings_revision());
    settings.replication_factor = Some(state.replication_setting());
    settings.min_in_sync = Some(state.min_in_sync());
    settings.memory_watermark = Some(state.memory_watermark());
    let splits = state.split_policy();
    (settings.split_bytes, settings.split_hot, settings.split_interval_ms) =
        (splits.bytes, splits.hot, Some(splits.interval_ms));
    settings
}
