//! The HTTP API of a control node (docs/reference/api.md).
//!
//! A handler parses its input, calls a pure function, proposes a command or reads the *published state* (the latest immutable
//! copy of this node's replicated state), and renders the result. It makes no decisions: `crate::engine::admission` turns a request
//! into commands, the state machine decides what is allowed, and `crate::engine::health` diagnoses problems.
//!
//! A module imports only from the lines below its own. tests/tidy.rs checks that no files import each other in a cycle.
//!
//! 1. `routes` is the table of endpoints. The router and the OpenAPI document are derived from that table.
//! 2. `middleware` runs the steps that all requests share: request ids, authorization, forwarding to the leader and metrics.
//!    `openapi` generates the document.
//! 3. `handlers` has one module per resource. `route` and `shapes` define an entry of the table.
//! 4. `peers` is the client for calls to other control nodes.
//! 5. `extract` builds a handler's arguments from a request.
//! 6. `app` holds what the handlers share.
//! 7. `local` has the caches and observations that outlive a request. `response`, `parameters`, `limits`, `caller` and `wakeups`
//!    are the other parts that `app` and the handlers use.
//! 8. `error` has the one error type. Only this module maps errors to HTTP statuses.
//!

mod app;
mod caller;
mod error;
mod extract;
mod handlers;
mod limits;
mod local;
mod middleware;
mod openapi;
mod parameters;
mod peers;
mod response;
mod route;
mod routes;
mod shapes;
mod wakeups;

use std::sync::Arc;

use axum::Router;
use ruvector_cluster_protocol::origin::AllowedOrigins;

pub(crate) use app::{App, Setup};
pub(crate) use error::HttpError;
pub(crate) use limits::Limits;
pub(crate) use local::pace::RateLimit;
pub(crate) use peers::codec::{answer_forwarded, is_heartbeat, is_urgent};
pub use route::{AnsweredBy, Query, Route};
pub use routes::ROUTES;
pub(crate) use wakeups::wakeups;

/// Builds the router with all endpoints, and also accepts writes from web pages of the `allowed` origins.
pub(crate) fn router(app: Arc<App>, allowed: AllowedOrigins) -> Router {
    middleware::router(ROUTES, allowed).with_state(app)
}
