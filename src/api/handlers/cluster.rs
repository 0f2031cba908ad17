//! Endpoints that describe the Raft group of control nodes: its members and its leader.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use ruvector_cluster_protocol::hashing;
use ruvector_cluster_protocol::wire::ClusterView;
use serde::Serialize;

use crate::api::app::App;
use crate::api::error::{HttpError, bootstrapped};
use crate::api::handlers::members;
use crate::api::parameters::{Consistency, Params};
use crate::api::response::{self, HandlerResult};
use crate::engine::metadata::Metadata;

/// The response of `GET /v1/cluster`.
#[derive(Serialize, schemars::JsonSchema)]
#[schemars(rename = "ClusterView")]
pub(crate) struct FullClusterView {
    #[serde(flatten)]
    view: ClusterView,
    /// The cluster's command version, which every control node supports.
    command_version: u32,
}

/// `GET /v1/cluster`.
pub(crate) async fn cluster(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let with_hash = params.switch("state_hash")?;
    let state = app.read(&params).await?;
    let founded = bootstrapped(&state)?;
    let members = match params.consistency()? {
        Consistency::Linearizable => members::from_leader(&app).await?,
        Consistency::Stale => members::members(&app),
    };
    let state_hash = match with_hash {
        // Hashing walks the whole state.
        true => {
            let hashed = state.clone();
            Some(app.plan(move || state_hash(&hashed)).await?)
        }
        false => None,
    };
    let leadership = app.node.leadership().borrow().clone();
    let view = ClusterView {
        cluster_id: founded.cluster_id.clone(),
        generation: founded.generation,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        leader: leadership.leader.as_ref().and_then(|leader| members::leader_info(&app, leader)),
        term: leadership.term,
        revision: state.revision(),
        members,
        num_shards: founded.settings.num_shards,
        replication_factor: state.replication_setting(),
        lease_ms: state.timeout().granted_lease_ms,
        suspended: state.is_suspended(),
        state_hash,
        audience: Some(app.audience()),
    };
    response::ok(state.revision(), &FullClusterView { view, command_version: state.command_version() })
}

/// Returns the XXH64 of the replicated state in hexadecimal. All control nodes have the same hash at the same revision. Excludes
/// what changes without a new revision (log time, idempotency records, checkpoints, start reports).
fn state_hash(state: &Metadata) -> String {
    let mut text = String::new();
    for (key, value) in state.without_checkpoints().to_rows() {
        if key == b"head" || key.starts_with(b"k/") {
            continue;
        }
        for part in [key, value] {
            text.push_str(&String::from_utf8_lossy(&part));
            text.push('\n');
        }
        // Hashing after each row keeps the buffer small.
        text = format!("{:016x}", hashing::hash_of_key(&text));
    }
    text
}

/// `GET /v1/hello`: identifies this control node to peers that are looking for a cluster to bootstrap or join.
pub(crate) async fn hello(State(app): State<Arc<App>>) -> Result<Response, HttpError> {
    Ok(response::json_bytes(StatusCode::OK, app.published().revision(), app.node.hello()))
}
