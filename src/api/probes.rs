//! Liveness, readiness and version probes for supervisors and load balancers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use ruvector_cluster_raft::{Phase, ReadError};
use serde_json::json;

use super::answer::{self, Answer};
use super::app::App;
use super::error::{ApiError, Code};

/// How long a ready node may take to confirm its leader with a quorum and apply the committed entries. This covers many elections
/// at the default timeout.
pub(super) const READY_PATIENCE: Duration = Duration::from_millis(1_500);

/// `GET /livez`: succeeds while this process runs, regardless of the cluster's state.
pub(super) async fn livez(State(app): State<Arc<App>>) -> Answer {
    answer::ok(app.published().revision(), &json!({ "status": "ok" }))
}

/// `GET /readyz`: succeeds if a quorum confirms the leader and this node has applied the committed entries. A known leader is not
/// enough: Raft keeps reporting it on a partitioned node, even if that node is the leader itself.
pub(super) async fn readyz(State(app): State<Arc<App>>) -> Answer {
    let unready = |detail: String| Err(ApiError::new(Code::Unready, detail));
    if app.shutdown.is_cancelled() {
        return unready("this control node is stopping".into());
    }
    if app.is_removed() {
        return Err(ApiError::removed());
    }
    if app.published().founded().is_none() {
        let why = match &*app.node.phase().borrow() {
            Phase::Waiting { why } => format!(": {why}"),
            Phase::Running => String::new(),
        };
        return unready(format!("the cluster has not been founded yet{why}"));
    }
    let leader = || app.node.leadership().borrow().leader.clone();
    let Some(last) = leader() else { return unready("no leader is known".into()) };
    match tokio::time::timeout(READY_PATIENCE, app.node.read_index()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error @ (ReadError::Stopped | ReadError::Removed | ReadError::Overloaded))) => {
            return Err(error.into());
        }
        Ok(Err(ReadError::NoLeader | ReadError::Timeout)) | Err(_) => {
            return unready(format!(
                "no quorum confirmed a read here within {} ms ({} led last): this control node is cut off from the others, or too \
                 few of them run, or it is far behind",
                READY_PATIENCE.as_millis(),
                last.name
            ));
        }
    }
    let leader = leader().unwrap_or(last);
    let status = app.node.status();
    let lag = status.committed.unwrap_or(0).saturating_sub(status.applied);
    let body = json!({ "status": "ready", "leader": leader.name, "lag_entries": lag });
    answer::ok(app.published().revision(), &body)
}

/// `GET /version`.
pub(super) async fn version(State(app): State<Arc<App>>) -> Answer {
    let body = json!({
        "name": env!("CARGO_PKG_NAME"),
        "version": env!("CARGO_PKG_VERSION"),
        "wire_version": ruvector_cluster_raft::transport::WIRE_VERSION,
        "command_version": crate::metadata::COMMAND_VERSION,
    });
    answer::ok(app.published().revision(), &body)
}
