//! Provides the number of vectors for `GET /v1/status`. The leader counts them, and a follower fetches the result.
//!
//! Counting visits every copy, which is too slow to repeat for each health check and each metrics scrape. Health checks and
//! scrapes use a report that the leader builds, so that report omits the count (`health/leader_report.rs`).

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_protocol::wire::operator::VectorCount;

use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::peers::Peers;
use crate::api::response::{self, HandlerResult};

/// `POST /v1/vector-count`, from another control node.
pub(crate) async fn get(State(app): State<Arc<App>>) -> HandlerResult {
    let count = local(&app).await.ok_or_else(HttpError::not_leading_any_more)?;
    response::ok(app.published().revision(), &count)
}

/// Returns the leader's count, or `None` if the leader doesn't respond or no longer leads.
pub(crate) async fn from_leader(app: &App, leader: &Member) -> Option<VectorCount> {
    if leader.raft_id == app.node.raft_id() {
        return local(app).await;
    }
    Peers::new(app).vector_count(leader.raft_id).await
}

/// Returns `None` on a follower.
async fn local(app: &App) -> Option<VectorCount> {
    app.vector_count.get(|| Some((app.leader_view()?, app.published()))).await
}
