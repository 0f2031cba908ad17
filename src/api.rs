//! The HTTP API of a control node (docs/reference/api.md).
//!
//! - `routes` is the table of endpoints. The router and the OpenAPI document are derived from that table.
//! - `middleware` runs the steps that all requests share: request ids, authorization, forwarding to the leader and metrics.
//! - `handlers` has one module per resource. A handler validates its input, and then proposes a command or reads the *published
//!   state*: the latest immutable copy of this node's replicated state.
//! - `peers` is the client for calls to other control nodes.
//!
//! Handlers are stateless and make no decisions. The state machine decides what is allowed, and the coordinator decides what
//! should happen. Only the module `error` maps errors to HTTP statuses.

mod app;
mod caller;
mod compat;
mod error;
mod extract;
mod handlers;
mod limits;
mod middleware;
mod openapi;
mod peers;
mod response;
mod routes;
mod wakeups;

use std::sync::Arc;

use axum::Router;
use ruvector_cluster_protocol::origin::AllowedOrigins;

pub use app::App;
pub(crate) use app::Setup;
#[allow(deprecated, reason = "a released path")]
pub use compat::news;
pub use error::{ApiError, Code, no_place};
pub(crate) use handlers::verifications::recorder::record_damage;
pub use limits::{Limits, Place};
pub use openapi::shapes::{Events, File, Metrics, Page};
pub use peers::codec::{answer_forwarded, is_urgent};
pub use routes::ROUTES;
pub use routes::entry::{AnsweredBy, Query, Route};
pub use wakeups::wakeups;

/// Builds the router with all endpoints.
pub fn router(app: Arc<App>) -> Router {
    router_allowing(app, AllowedOrigins::default())
}

/// Builds the router with all endpoints, and also accepts writes from web pages of the `allowed` origins.
pub fn router_allowing(app: Arc<App>, allowed: AllowedOrigins) -> Router {
    middleware::router(ROUTES, allowed).with_state(app)
}
