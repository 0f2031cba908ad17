//! Liveness, readiness and version probes for supervisors and load balancers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use ruvector_cluster_raft::MemberFault;
use ruvector_cluster_raft::{Phase, ReadError};
use serde_json::json;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::response::{self, HandlerResult};

/// How long a ready node may take to confirm its leader with a quorum and apply the committed entries. This covers many elections
/// at the default timeout.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// `GET /livez`: succeeds while this process runs, regardless of the cluster's state.
pub(crate) async fn livez(State(app): State<Arc<App>>) -> HandlerResult {
    response::ok(app.published().revision(), &json!({ "status": "ok" }))
}

/// `GET /readyz`: succeeds if a quorum confirms the leader and this node has applied the committed entries. A known leader is not
/// enough: Raft keeps reporting it on a partitioned node, even if that node is the leader itself.
pub(crate) async fn readyz(State(app): State<Arc<App>>) -> HandlerResult {
    let unready = |detail: String| Err(HttpError::new(ErrorCode::Unready, detail));
    if app.shutdown.is_cancelled() {
        return unready("this control node is stopping".into());
    }
    if app.is_removed() {
        return Err(HttpError::removed());
    }
    if app.published().founded().is_none() {
        return unready(match &*app.node.phase().borrow() {
            Phase::Waiting { why, is_outside_cluster: true } => why.clone(),
            Phase::Waiting { why, .. } => format!("the cluster is not bootstrapped yet: {why}"),
            Phase::Running => "the cluster is not bootstrapped yet".to_owned(),
        });
    }
    // A blocked port doesn't count: a load balancer may keep it closed until the node is ready.
    if app.node.member_faults().get(&app.node.raft_id()) == Some(&MemberFault::DiskStalled) {
        return unready("the disk of this control node hangs, or is too slow to store its log".into());
    }
    let leader = || app.node.leadership().borrow().leader.clone();
    let Some(last) = leader() else { return unready("no leader is known".into()) };
    match tokio::time::timeout(READY_TIMEOUT, app.node.read_index()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error @ (ReadError::Stopped | ReadError::Removed | ReadError::Overloaded))) => {
            return Err(error.into());
        }
        Ok(Err(ReadError::NoLeader | ReadError::Timeout)) | Err(_) => {
            return unready(format!(
                "no quorum confirmed a read within {} ms (last known leader: {}): this control node is partitioned or far \
                 behind, or too few control nodes are running",
                READY_TIMEOUT.as_millis(),
                last.name
            ));
        }
    }
    let leader = leader().unwrap_or(last);
    let status = app.node.status();
    let lag = status.committed.unwrap_or(0).saturating_sub(status.applied);
    let body = json!({ "status": "ready", "leader": leader.name, "lag_entries": lag });
    response::ok(app.published().revision(), &body)
}

/// `GET /version`.
pub(crate) async fn version(State(app): State<Arc<App>>) -> HandlerResult {
    let body = json!({
        "name": env!("CARGO_PKG_NAME"),
        "version": env!("CARGO_PKG_VERSION"),
        "wire_version": ruvector_cluster_raft::transport::WIRE_VERSION,
        "command_version": crate::engine::metadata::COMMAND_VERSION,
    });
    response::ok(app.published().revision(), &body)
}
