//! `POST /v1/nodes/{id}/heartbeat`: parses a heartbeat, checks it for a rollback of the control nodes, and renders the
//! response that `coordinator/heartbeat.rs` decides.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, State};
use http::request::Parts;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{HeartbeatRequest, HeartbeatResponse};
use serde::Serialize;

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::HttpError;
use crate::api::extract::{Extract, Incoming, Write};
use crate::api::handlers::certificates::with_version;
use crate::api::limits::{LARGE_PARSED_LIMIT_BYTES, PARSED_PER_CONFIG_BYTE};
use crate::api::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::rollback;
use crate::engine::metadata::Metadata;
use crate::engine::metadata::collections::{MAX_COLLECTIONS, MAX_JSON_BYTES};

/// The response to a heartbeat.
#[derive(Serialize, schemars::JsonSchema)]
#[schemars(rename = "HeartbeatResponse")]
pub(crate) struct LeaseRenewal {
    #[serde(flatten)]
    response: HeartbeatResponse,
    /// Unknown fields of the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// A heartbeat body in which `NaN` and `Infinity` are read as `null`. They are not valid JSON, but Python emits them for a rate
/// over a zero interval.
pub(crate) struct HeartbeatWrite(Write<HeartbeatRequest>);

impl HeartbeatWrite {
    fn parse(parts: &Parts, caller: &Caller, body: &[u8], limit_bytes: usize) -> Result<Self, HttpError> {
        if body.contains(&b'N') || body.contains(&b'I') {
            return Write::parse(parts, caller, &null_for_non_finite(body), limit_bytes).map(Self);
        }
        Write::parse(parts, caller, body, limit_bytes).map(Self)
    }
}

impl Extract for HeartbeatWrite {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        let mut limit_bytes = LARGE_PARSED_LIMIT_BYTES;
        // A node without a lease sends the records of its collections. No valid config may cause the refusal of that heartbeat.
        if request.body.len() * PARSED_PER_CONFIG_BYTE > limit_bytes {
            limit_bytes += config_bytes(&request.app.published()) * PARSED_PER_CONFIG_BYTE;
        }
        Self::parse(request.parts, &request.caller, &request.body, limit_bytes)
    }
}

/// Returns the total size of the configs that a data node may have stored. A restored cluster doesn't know them all yet.
fn config_bytes(state: &Metadata) -> usize {
    if state.is_suspended() {
        return MAX_COLLECTIONS * MAX_JSON_BYTES;
    }
    state.named_collections().map(|row| row.config.len()).sum()
}

/// Replaces `NaN`, `Infinity` and `-Infinity` outside of strings.
fn null_for_non_finite(mut json: &[u8]) -> Vec<u8> {
    let (mut replaced, mut is_in_string) = (Vec::with_capacity(json.len()), false);
    while let Some(&first) = json.first() {
        let word = ["NaN", "Infinity", "-Infinity"]
            .into_iter()
            .find(|word| !is_in_string && json.starts_with(word.as_bytes()));
        let length = word.map_or(if first == b'\\' { json.len().min(2) } else { 1 }, str::len);
        let (token, rest) = json.split_at(length);
        replaced.extend_from_slice(if word.is_some() { b"null" } else { token });
        is_in_string ^= first == b'"';
        json = rest;
    }
    replaced
}

/// `POST /v1/nodes/{id}/heartbeat`.
pub(crate) async fn heartbeat(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    HeartbeatWrite(write): HeartbeatWrite,
) -> HandlerResult {
    let node = node_id(&id)?;
    let request = admit(&app, &node, write.body).await?;
    let split_off = request.splits.as_ref().and_then(|splits| splits.last_split_off());
    let response = app.coordinator.respond_to_heartbeat(&node, request).await?;
    observe_split_off(&app, &node, split_off);
    let revision = response.revision;
    // serde_ignored writes `?` for the inside of an `Option`.
    let renewal =
        LeaseRenewal { response, ignored: write.ignored.iter().map(|path| path.replace(".?", "")).collect() };
    response::ok(revision, &renewal).map(|response| with_version(&app, response))
}

/// Applies the rules of `admission/rollback.rs`. The coordinator must not see a heartbeat that they refuse.
async fn admit(
    app: &App,
    node: &NodeId,
    mut request: HeartbeatRequest,
) -> Result<HeartbeatRequest, HttpError> {
    if request.installed_revision > app.published().revision() {
        Box::pin(check_revision(app, node, &mut request)).await?;
    }
    app.nodes_ahead.stopping(node).map_or(Ok(request), |_| Err(HttpError::rolled_back()))
}

/// Reports a cut that the cluster lacks. Older data nodes name their cuts only in heartbeats. A quorum must
/// have confirmed the published state since the heartbeat arrived.
fn observe_split_off(app: &App, node: &NodeId, split_off: Option<ShardId>) {
    if let Some(evidence) = split_off.and_then(|shard| rollback::lost_cut(&app.published(), shard)) {
        app.nodes_ahead.observe(node, evidence, BTreeSet::new());
    }
}

/// Checks an `installed_revision` above the published one. The read is linearizable, because the node may have its assignments
/// from a control node that is ahead of this one.
async fn check_revision(app: &App, node: &NodeId, request: &mut HeartbeatRequest) -> Result<(), HttpError> {
    let state = app.linearizable_state().await?;
    let claimed = request.installed_revision;
    request.installed_revision = rollback::installed_revision(&state, node, request)
        .inspect_err(|_| app.nodes_ahead.observe(node, format!("revision {claimed}"), BTreeSet::new()))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_finite_numbers_become_null_outside_strings() {
        let body = r#"{"incarnation": 1, "installed_revision": 2, "disk_total_bytes": Infinity,
            "trouble": {"failing": [{"shard": 0, "cause": "store", "detail": "\"NaN\" is bad\\"}]},
            "shards": [{"id": 0, "epoch": 1, "position": 2, "reads_per_s": NaN, "writes_per_s": -Infinity}]}"#;
        let (parts, ()) = http::Request::new(()).into_parts();
        let HeartbeatWrite(write) =
            HeartbeatWrite::parse(&parts, &Caller::client(None), body.as_bytes(), 1 << 20).unwrap();
        assert_eq!(write.body.disk_total_bytes, None);
        let beat = write.body;
        assert_eq!((beat.copies()[0].reads_per_s.0, beat.copies()[0].writes_per_s.0), (0, 0));
        assert_eq!(beat.trouble.failing[0].detail, r#""NaN" is bad\"#);
    }
}
