//! The one table of routes: for each its method and path, who answers, the names that its query may have, its body, its answer and its
//! handler.
//!
//! The router and the checks of queries are made from it; tests/api/routes.rs holds it against the running server and docs/api.md. To add
//! an endpoint, add a row here, a handler, and its wire types.

use std::any::type_name;
use std::marker::PhantomData;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, patch, post, put};
use http::Request;
use ruvector_cluster_client::wire::{
    AddMemberRequest, AssignmentsResponse, ClusterView, DrainRequest, Event, Explanation,
    ForcePrimaryRequest, Health, Heartbeat, HeartbeatResponse, Hotspots, MaintenanceRequest, Member,
    MigrateRequest, Migration, Node, PatchNodeRequest, Plan, RebalancePolicy, RebalanceRequest,
    RegisterRequest, RegisterResponse, ReportsRequest, ReportsResponse, ResumeRequest, ResumeResponse,
    Route as KeyRoute, RouteRequest, RouteResponse, Shard, ShardMap, TransferRequest, WatchEvent,
};
use serde_json::Value;

use self::AnsweredBy::{Any, Leader, Peers};
use self::Query::{Ignored, Only};
use super::app::App;
use super::error::{ApiError, Code};
use super::forward::Forwarded;
use super::leader_reads::{self, ReadRequest, ReadResponse};
use super::limits::Place;
use super::limits::Place::{LeaderRead, NodeWrite, Registration, Write};
use super::parameters::Params;
use super::to_leader::to_leader;
use super::{
    assignments, backup, cluster, explain, health, hotspots, map, members, migrations, nodes, rebalance,
    reports, resume, shards, troubles, watch,
};

/// One endpoint.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Route {
    /// `GET`, `POST` and so on.
    pub method: &'static str,
    /// With `{id}` where a name stands.
    pub path: &'static str,
    /// Which control node answers.
    pub answered_by: AnsweredBy,
    /// What may stand in its query.
    pub query: Query,
    /// The name of its body's type; `()` where it has none.
    pub body: fn() -> &'static str,
    /// The name of its answer's type.
    pub answer: fn() -> &'static str,
    handler: fn() -> MethodRouter<Arc<App>>,
}

/// Which control node answers a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// Each, from what is published.
    Any,
    /// The leader. Others pass the request on; it takes this kind of place there.
    Leader(Place),
    /// Each, to other control nodes alone.
    Peers,
}

/// What may stand in a route's query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// These names, each once.
    Only(&'static [&'static str]),
    /// Anything; it means nothing. Probes add what they like.
    Ignored,
}

/// A page of a list: `{<name>: [T, ...], next_cursor}`.
pub struct Page<T>(PhantomData<T>);
/// A stream of server-sent events.
pub struct Events<T>(PhantomData<T>);
/// A file.
pub struct File;
/// Text, as Prometheus reads it.
pub struct Metrics;

macro_rules! routes {
    ($($method:ident $path:literal, $answered_by:expr, $query:expr, $body:ty => $answer:ty, $handler:expr;)+) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            answered_by: $answered_by,
            query: $query,
            body: type_name::<$body>,
            answer: type_name::<$answer>,
            handler: || routes!(@$method $handler),
        }),+]
    };
    (@GET $handler:expr) => { get($handler) };
    (@PUT $handler:expr) => { put($handler) };
    (@POST $handler:expr) => { post($handler) };
    (@PATCH $handler:expr) => { patch($handler) };
    (@DELETE $handler:expr) => { delete($handler) };
}

const NOTHING: Query = Only(&[]);
const READ: Query = Only(&["consistency"]);
const LIST: Query = Only(&["limit", "cursor", "consistency"]);

/// All endpoints.
pub const ROUTES: &[Route] = routes! {
    // The map and its shards.
    GET    "/v1/map",                      Any,                  READ,    () => ShardMap, map::get;
    GET    "/v1/watch",                    Any,                  Only(&["from", "wait_ms", "consistency"]), () => Events<WatchEvent>, watch::watch;
    GET    "/v1/route",                    Any,                  Only(&["key", "consistency"]), () => KeyRoute, shards::route;
    POST   "/v1/route",                    Any,                  READ,    RouteRequest => RouteResponse, shards::route_many;
    GET    "/v1/shards",                   Leader(LeaderRead),   Only(&["limit", "cursor", "node", "status", "consistency"]), () => Page<Shard>, shards::list;
    GET    "/v1/shards/{id}",              Leader(LeaderRead),   READ,    () => Shard, shards::get;
    GET    "/v1/shards/{id}/explain",      Leader(LeaderRead),   READ,    () => Explanation, explain::explain;
    POST   "/v1/shards/{id}/force-primary", Leader(Write),       NOTHING, ForcePrimaryRequest => Shard, shards::force_primary;
    // Data nodes, for operators.
    GET    "/v1/nodes",                    Leader(LeaderRead),   LIST,    () => Page<Node>, nodes::list;
    GET    "/v1/nodes/{id}",               Leader(LeaderRead),   READ,    () => Node, nodes::get;
    PATCH  "/v1/nodes/{id}",               Leader(Write),        NOTHING, PatchNodeRequest => Node, nodes::patch;
    DELETE "/v1/nodes/{id}",               Leader(Write),        NOTHING, () => Value, nodes::delete;
    POST   "/v1/nodes/{id}/drain",         Leader(Write),        NOTHING, DrainRequest => Node, nodes::drain;
    DELETE "/v1/nodes/{id}/drain",         Leader(Write),        NOTHING, () => Node, nodes::end_drain;
    POST   "/v1/nodes/{id}/maintenance",   Leader(Write),        NOTHING, MaintenanceRequest => Node, nodes::maintain;
    DELETE "/v1/nodes/{id}/maintenance",   Leader(Write),        NOTHING, () => Node, nodes::end_maintenance;
    // What data nodes ask themselves.
    PUT    "/v1/nodes/{id}",               Leader(Registration), NOTHING, RegisterRequest => RegisterResponse, nodes::register;
    POST   "/v1/nodes/{id}/heartbeat",     Leader(NodeWrite),    NOTHING, Heartbeat => HeartbeatResponse, nodes::heartbeat;
    GET    "/v1/nodes/{id}/assignments",   Any,                  Only(&["since", "wait_ms", "delta", "consistency"]), () => AssignmentsResponse, assignments::assignments;
    POST   "/v1/nodes/{id}/reports",       Leader(NodeWrite),    NOTHING, ReportsRequest => ReportsResponse, reports::report;
    // Migrations and the planner.
    GET    "/v1/migrations",               Leader(LeaderRead),   Only(&["limit", "cursor", "active", "shard", "consistency"]), () => Page<Migration>, migrations::list;
    POST   "/v1/migrations",               Leader(Write),        NOTHING, MigrateRequest => Migration, migrations::start;
    GET    "/v1/migrations/{id}",          Leader(LeaderRead),   Only(&["wait_ms", "consistency"]), () => Migration, migrations::get;
    DELETE "/v1/migrations/{id}",          Leader(Write),        NOTHING, () => Migration, migrations::cancel;
    POST   "/v1/rebalance",                Leader(Write),        NOTHING, RebalanceRequest => Plan, rebalance::rebalance;
    GET    "/v1/rebalance/policy",         Any,                  READ,    () => RebalancePolicy, rebalance::policy;
    PUT    "/v1/rebalance/policy",         Leader(Write),        NOTHING, RebalancePolicy => RebalancePolicy, rebalance::set_policy;
    POST   "/v1/rebalance/pause",          Leader(Write),        NOTHING, () => Value, rebalance::pause;
    POST   "/v1/rebalance/resume",         Leader(Write),        NOTHING, () => Value, rebalance::resume;
    GET    "/v1/hotspots",                 Leader(LeaderRead),   NOTHING, () => Hotspots, hotspots::hotspots;
    // The control cluster.
    GET    "/v1/health",                   Any,                  Only(&["wait_for", "wait_ms", "consistency"]), () => Health, health::health;
    GET    "/v1/cluster",                  Any,                  Only(&["consistency", "state_hash"]), () => ClusterView, cluster::cluster;
    POST   "/v1/cluster/resume",           Leader(Write),        NOTHING, ResumeRequest => ResumeResponse, resume::resume;
    GET    "/v1/events",                   Any,                  Only(&["since", "limit", "cursor", "consistency"]), () => Page<Event>, cluster::events;
    GET    "/v1/snapshot",                 Any,                  READ,    () => File, backup::snapshot;
    GET    "/v1/members",                  Leader(LeaderRead),   LIST,    () => Page<Member>, members::list;
    POST   "/v1/members",                  Leader(Write),        NOTHING, AddMemberRequest => Member, members::add;
    DELETE "/v1/members/{id}",             Leader(Write),        NOTHING, () => Value, members::remove;
    POST   "/v1/leader/transfer",          Leader(Write),        NOTHING, TransferRequest => Value, members::transfer;
    // What control nodes ask each other.
    GET    "/v1/hello",                    Any,                  NOTHING, () => Value, cluster::hello;
    GET    "/v1/troubles",                 Leader(LeaderRead),   READ,    () => Value, troubles::list;
    POST   "/v1/told",                     Peers,                Ignored, ReadRequest => ReadResponse, leader_reads::answer_rows;
    // Probes.
    GET    "/livez",                       Any,                  Ignored, () => Value, health::livez;
    GET    "/readyz",                      Any,                  Ignored, () => Value, health::readyz;
    GET    "/metrics",                     Any,                  Ignored, () => Metrics, health::metrics;
    GET    "/version",                     Any,                  Ignored, () => Value, health::version;
};

/// The router of all of them.
pub(super) fn router(app: &Arc<App>) -> Router<Arc<App>> {
    ROUTES.iter().fold(Router::new(), |router, route| {
        let handler = (route.handler)();
        let handler = match route.answered_by {
            Any => handler,
            Leader(place) => handler.route_layer(from_fn_with_state((app.clone(), place), to_leader)),
            Peers => handler.route_layer(from_fn(refuse_clients)),
        };
        let handler = match route.query {
            Ignored => handler,
            Only(names) => handler.route_layer(from_fn_with_state(names, refuse_other_parameters)),
        };
        router.route(route.path, handler)
    })
}

async fn refuse_other_parameters(
    State(names): State<&'static [&'static str]>,
    request: Request<Body>,
    next: Next,
) -> Response {
    if request.uri().query().is_some() {
        let checked = Params::of(request.uri()).and_then(|params| params.only(names));
        if let Err(refused) = checked {
            return refused.into_response();
        }
    }
    next.run(request).await
}

async fn refuse_clients(request: Request<Body>, next: Next) -> Response {
    if request.extensions().get::<Forwarded>().is_none() {
        return ApiError::new(Code::NotFound, "there is no such path").into_response();
    }
    next.run(request).await
}
