//! Turns a change of the run-time settings into a command.

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::PatchSettingsRequest;

use super::Refusal;
use crate::engine::metadata::{RestartSettings, SettingsCommand, SplitPolicyChange};

/// Returns the oldest command that can express the request.
pub(crate) fn plan_change(
    request: &PatchSettingsRequest,
    if_match: Option<Revision>,
) -> Result<SettingsCommand, Refusal> {
    let PatchSettingsRequest { without_quorum, replication_factor, min_in_sync, memory_watermark, .. } =
        *request;
    let splits = split_change(request.split_bytes, request.split_hot, request.split_interval_ms)?;
    let PatchSettingsRequest { failure_timeout_ms, stop_grace_ms, start_limit_ms, start_stall_ms, .. } =
        *request;
    let restarts = RestartSettings { stop_grace_ms, start_limit_ms, start_stall_ms };
    let has_others = replication_factor.is_some()
        || failure_timeout_ms.is_some()
        || request.set_aside_slow_nodes.is_some()
        || !restarts.is_empty()
        || min_in_sync.is_some()
        || memory_watermark.is_some()
        || splits != SplitPolicyChange::default();
    match (without_quorum, has_others) {
        (None, false) => Err(Refusal::invalid(
            "the request has no setting: set `replication_factor`, `min_in_sync`, `memory_watermark`, \
             `failure_timeout_ms`, `stop_grace_ms`, `start_limit_ms`, `start_stall_ms`, `set_aside_slow_nodes`, \
             `split_bytes`, `split_hot` or `split_interval_ms`, or set `without_quorum` to `serve` \
             or `stop`",
        )),
        // The older command also works during an upgrade.
        (Some(value), false) => Ok(SettingsCommand::SetWithoutQuorum { value, if_match }),
        (_, true) => Ok(SettingsCommand::Set {
            without_quorum,
            failure_timeout_ms,
            set_aside_slow_nodes: request.set_aside_slow_nodes,
            restarts,
            replication_factor,
            min_in_sync,
            memory_watermark,
            splits,
            if_match,
        }),
    }
}

/// Converts the fields of a request that concern automatic splits.
pub(super) fn split_change(
    bytes: Option<Option<u64>>,
    hot: Option<bool>,
    interval_ms: Option<u64>,
) -> Result<SplitPolicyChange, Refusal> {
    // The command uses 0 for "off".
    if bytes == Some(Some(0)) {
        return Err(Refusal::invalid("field `split_bytes` must be above 0, or null to turn it off"));
    }
    Ok(SplitPolicyChange { bytes: bytes.map(Option::unwrap_or_default), hot, interval_ms })
}
