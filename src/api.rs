//! The HTTP client API (docs/reference/api.md).
//!
//! A request passes through these steps:
//! 1. `observe` assigns the request id, renders errors and records metrics.
//! 2. `pages` rejects writes from web pages of other origins.
//! 3. The layers that its entry in `routes` selects: `guard` authorizes the caller, the query is validated, and `to_leader`
//!    forwards requests that only the leader can serve.
//! 4. The handler validates its input, then reads the published state or proposes a command.
//!
//! Handlers are stateless and make no decisions. The state machine decides what is allowed, and the coordinator decides what
//! should happen. Only `error` maps errors to HTTP statuses.

mod answer;
mod app;
mod assignments;
mod backup;
mod certificates;
mod cluster;
mod dashboard;
mod drain;
mod error;
mod events;
mod explain;
mod extract;
mod forward;
mod guard;
mod health;
mod hotspots;
mod leader_reads;
mod limits;
mod map;
mod members;
mod migrations;
mod nodes;
mod observe;
mod openapi;
mod pace;
mod packed_map;
mod pages;
mod parameters;
mod probes;
mod read_queue;
mod rebalance;
mod reports;
mod resume;
mod roll_call;
mod route;
mod routes;
mod rows;
mod scrape;
mod security;
mod shapes;
mod shards;
mod stalls;
mod status;
mod strangers;
mod to_leader;
mod tokens;
mod troubles;
mod unread;
mod wakeups;
mod watch;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use ruvector_cluster_protocol::origin::AllowedOrigins;

pub use app::App;
pub(crate) use app::Setup;
pub use error::{ApiError, Code, no_place};
pub use forward::{answer_forwarded, is_urgent};
pub use limits::{Limits, Place};
pub use route::{AnsweredBy, Query, Route};
pub use routes::ROUTES;
pub use shapes::{Events, File, Metrics, Page};
pub use wakeups::wakeups;
#[doc(hidden)]
pub use wakeups::wakeups as news;

/// Builds the router with all endpoints.
pub fn router(app: Arc<App>) -> Router {
    router_allowing(app, AllowedOrigins::default())
}

/// Builds the router with all endpoints, and also accepts writes from web pages of the `allowed` origins.
pub fn router_allowing(app: Arc<App>, allowed: AllowedOrigins) -> Router {
    routes::router(&app)
        .fallback(async || ApiError::new(Code::NotFound, "there is no such path"))
        .layer(from_fn_with_state((app.clone(), Arc::new(allowed)), pages::refuse_foreign))
        .layer(from_fn_with_state(app.clone(), observe::observe))
        .with_state(app)
}
