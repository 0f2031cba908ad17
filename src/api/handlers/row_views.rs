//! Serves a follower's batched request for the soft fields of individual nodes, shards and migrations. This is the leader's side
//! of [`batched_reads`](crate::api::peers::batched_reads).

use std::sync::Arc;

use axum::extract::State;

use super::rows;
use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::extract::JsonBody;
use crate::api::local::read_queue::{Row, RowView};
use crate::api::peers::messages::{RowViewsRequest, RowViewsResponse};
use crate::api::response::{self, HandlerResult};
use crate::engine::leader_view::{LeaderView, Service};

/// `POST /v1/told`, called by other control nodes.
pub(crate) async fn get(
    State(app): State<Arc<App>>,
    JsonBody(request): JsonBody<RowViewsRequest>,
) -> HandlerResult {
    let leadership = app.node.leadership().borrow().mine.ok_or_else(HttpError::not_leading_any_more)?;
    let state = app.read_leading(leadership).await?;
    let boot_ms = app.clock.boot_ms();
    let collect = |leader_view: &LeaderView| {
        let service = Service::new(&state, leader_view);
        request.rows.iter().map(|row| view(&service, row, boot_ms)).collect()
    };
    let views =
        app.coordinator.look_under(leadership, collect).ok_or_else(HttpError::not_leading_any_more)?;
    response::ok(state.revision(), &RowViewsResponse { revision: state.revision(), views })
}

fn view(service: &Service<'_>, row: &Row, boot_ms: u64) -> RowView {
    let Service { state, view: leader_view, .. } = *service;
    match row {
        Row::Shard(id) => {
            RowView::Shard(state.shard(*id).map(|row| rows::of_shard(service, row)).unwrap_or_default())
        }
        Row::Node(id) => RowView::Node(
            state.node(id).map(|row| rows::of_node(state, row, leader_view, boot_ms)).unwrap_or_default(),
        ),
    }
}
