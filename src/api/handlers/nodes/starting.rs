//! `POST /v1/nodes/{id}/starting`: receives the progress of a data node that opens its copies.

use std::sync::Arc;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::wire::StartReport;

use crate::api::app::App;
use crate::api::extract::Write;
use crate::api::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::starts::{plan_record, respond};

/// `POST /v1/nodes/{id}/starting`.
pub(crate) async fn starting(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<StartReport>,
) -> HandlerResult {
    let node = node_id(&id)?;
    let state = app.linearizable_state().await?;
    if let Some(record) = plan_record(&state, &node, &write.body, app.clock.wall_ms())? {
        app.propose_for(&write.caller.or_node(&node), None, record).await?;
    }
    response::ok(state.revision(), &respond(&state, &write.body))
}
