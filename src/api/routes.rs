//! The one table of routes: for each its method and path, who may ask, who answers, the names that its query may have, its body,
//! its answer and its handler.
//!
//! The router, the roles and the checks of queries are made from it; tests/api/routes.rs holds it against the running server and docs/api.md. To add
//! an endpoint, add a row here, a handler, and its wire types.

use std::any::type_name;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, patch, post, put};
use http::Request;
use ruvector_cluster_client::security::{Issued, Need};
use ruvector_cluster_client::wire::security::{
    CertificateRequest, CreateTokenRequest, EnforceRequest, RosterResponse, SecurityReport, SecurityStatus,
    TokenInfo,
};
use ruvector_cluster_client::wire::{
    AddMemberRequest, AssignmentsResponse, ClusterView, DrainRequest, Event, Explanation,
    ForcePrimaryRequest, Health, Heartbeat, HeartbeatResponse, Hotspots, MaintenanceRequest, Member,
    MigrateRequest, Migration, Node, PatchNodeRequest, Plan, RebalancePolicy, RebalanceRequest,
    RegisterRequest, RegisterResponse, ReportsRequest, ReportsResponse, ResumeRequest, ResumeResponse,
    Route as KeyRoute, RouteRequest, RouteResponse, Shard, ShardMap, TransferRequest, WatchEvent,
};
use serde_json::Value;

use super::app::App;
use super::error::{ApiError, Code};
use super::forward::Forwarded;
use super::guard::guard;
use super::leader_reads::{self, ReadRequest, ReadResponse};
use super::limits::Place::{LeaderRead, NodeWrite, Registration, Write};
use super::parameters::Params;
use super::route::AnsweredBy::{Any, Leader, Peers};
use super::route::Query::{self, Ignored, Only};
use super::route::{Events, File, Metrics, Page, Route};
use super::to_leader::to_leader;
use super::{
    assignments, backup, certificates, cluster, explain, health, hotspots, map, members, migrations, nodes,
    rebalance, reports, resume, security, shards, tokens, troubles, watch,
};

macro_rules! routes {
    ($($method:ident $path:literal, $need:ident, $answered_by:expr, $query:expr, $body:ty => $answer:ty, $handler:expr;)+) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            need: Need::$need,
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
    GET    "/v1/map",                       Routing,  Any,                  READ,    () => ShardMap, map::get;
    GET    "/v1/watch",                     Routing,  Any,                  Only(&["from", "wait_ms", "consistency"]), () => Events<WatchEvent>, watch::watch;
    GET    "/v1/route",                     Routing,  Any,                  Only(&["key", "consistency"]), () => KeyRoute, shards::route;
    POST   "/v1/route",                     Routing,  Any,                  READ,    RouteRequest => RouteResponse, shards::route_many;
    GET    "/v1/shards",                    Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "node", "status", "consistency"]), () => Page<Shard>, shards::list;
    GET    "/v1/shards/{id}",               Reader,   Leader(LeaderRead),   READ,    () => Shard, shards::get;
    GET    "/v1/shards/{id}/explain",       Reader,   Leader(LeaderRead),   READ,    () => Explanation, explain::explain;
    POST   "/v1/shards/{id}/force-primary", Admin,    Leader(Write),        NOTHING, ForcePrimaryRequest => Shard, shards::force_primary;
    // Data nodes, for operators.
    GET    "/v1/nodes",                     Reader,   Leader(LeaderRead),   LIST,    () => Page<Node>, nodes::list;
    GET    "/v1/nodes/{id}",                Reader,   Leader(LeaderRead),   READ,    () => Node, nodes::get;
    PATCH  "/v1/nodes/{id}",                Operator, Leader(Write),        NOTHING, PatchNodeRequest => Node, nodes::patch;
    DELETE "/v1/nodes/{id}",                Operator, Leader(Write),        NOTHING, () => Value, nodes::delete;
    POST   "/v1/nodes/{id}/drain",          Operator, Leader(Write),        NOTHING, DrainRequest => Node, nodes::drain;
    DELETE "/v1/nodes/{id}/drain",          Operator, Leader(Write),        NOTHING, () => Node, nodes::end_drain;
    POST   "/v1/nodes/{id}/maintenance",    Operator, Leader(Write),        NOTHING, MaintenanceRequest => Node, nodes::maintain;
    DELETE "/v1/nodes/{id}/maintenance",    Operator, Leader(Write),        NOTHING, () => Node, nodes::end_maintenance;
    // What data nodes ask themselves.
    PUT    "/v1/nodes/{id}",                OwnNode,  Leader(Registration), NOTHING, RegisterRequest => RegisterResponse, nodes::register;
    POST   "/v1/nodes/{id}/heartbeat",      OwnNode,  Leader(NodeWrite),    NOTHING, Heartbeat => HeartbeatResponse, nodes::heartbeat;
    GET    "/v1/nodes/{id}/assignments",    OwnNode,  Any,                  Only(&["since", "wait_ms", "delta", "consistency"]), () => AssignmentsResponse, assignments::assignments;
    POST   "/v1/nodes/{id}/reports",        OwnNode,  Leader(NodeWrite),    NOTHING, ReportsRequest => ReportsResponse, reports::report;
    // Migrations and the planner.
    GET    "/v1/migrations",                Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "active", "shard", "consistency"]), () => Page<Migration>, migrations::list;
    POST   "/v1/migrations",                Operator, Leader(Write),        NOTHING, MigrateRequest => Migration, migrations::start;
    GET    "/v1/migrations/{id}",           Reader,   Leader(LeaderRead),   Only(&["wait_ms", "consistency"]), () => Migration, migrations::get;
    DELETE "/v1/migrations/{id}",           Operator, Leader(Write),        NOTHING, () => Migration, migrations::cancel;
    POST   "/v1/rebalance",                 Operator, Leader(Write),        NOTHING, RebalanceRequest => Plan, rebalance::rebalance;
    GET    "/v1/rebalance/policy",          Reader,   Any,                  READ,    () => RebalancePolicy, rebalance::policy;
    PUT    "/v1/rebalance/policy",          Operator, Leader(Write),        NOTHING, RebalancePolicy => RebalancePolicy, rebalance::set_policy;
    POST   "/v1/rebalance/pause",           Operator, Leader(Write),        NOTHING, () => Value, rebalance::pause;
    POST   "/v1/rebalance/resume",          Operator, Leader(Write),        NOTHING, () => Value, rebalance::resume;
    GET    "/v1/hotspots",                  Reader,   Leader(LeaderRead),   NOTHING, () => Hotspots, hotspots::hotspots;
    // The control cluster.
    GET    "/v1/health",                    Routing,  Any,                  Only(&["wait_for", "wait_ms", "consistency"]), () => Health, health::health;
    GET    "/v1/cluster",                   Routing,  Any,                  Only(&["consistency", "state_hash"]), () => ClusterView, cluster::cluster;
    POST   "/v1/cluster/resume",            Admin,    Leader(Write),        NOTHING, ResumeRequest => ResumeResponse, resume::resume;
    GET    "/v1/events",                    Reader,   Any,                  Only(&["since", "limit", "cursor", "consistency"]), () => Page<Event>, cluster::events;
    GET    "/v1/snapshot",                  Admin,    Any,                  READ,    () => File, backup::snapshot;
    GET    "/v1/members",                   Reader,   Leader(LeaderRead),   LIST,    () => Page<Member>, members::list;
    POST   "/v1/members",                   Admin,    Leader(Write),        NOTHING, AddMemberRequest => Member, members::add;
    DELETE "/v1/members/{id}",              Admin,    Leader(Write),        NOTHING, () => Value, members::remove;
    POST   "/v1/leader/transfer",           Operator, Leader(Write),        NOTHING, TransferRequest => Value, members::transfer;
    // Security.
    GET    "/v1/tokens",                    Admin,    Any,                  Only(&["limit", "cursor"]), () => Page<TokenInfo>, tokens::list;
    POST   "/v1/tokens",                    Admin,    Leader(Write),        NOTHING, CreateTokenRequest => TokenInfo, tokens::create;
    DELETE "/v1/tokens/{id}",               Admin,    Leader(Write),        NOTHING, () => Value, tokens::revoke;
    GET    "/v1/security",                  Admin,    Leader(LeaderRead),   NOTHING, () => SecurityStatus, security::status;
    POST   "/v1/security/enforce",          Admin,    Leader(Write),        NOTHING, EnforceRequest => Value, security::enforce;
    POST   "/v1/nodes/{id}/certificate",    Joiner,   Leader(Registration), NOTHING, CertificateRequest => Issued, certificates::sign;
    POST   "/v1/nodes/{id}/roster",         OwnNode,  Leader(Registration), NOTHING, SecurityReport => RosterResponse, certificates::roster;
    POST   "/v1/nodes/{id}/rekey",          Admin,    Leader(Write),        NOTHING, () => Value, certificates::rekey;
    // What control nodes ask each other.
    POST   "/v1/security/report",           Control,  Peers,                Ignored, () => SecurityReport, security::report;
    GET    "/v1/hello",                     Reader,   Any,                  NOTHING, () => Value, cluster::hello;
    GET    "/v1/troubles",                  Reader,   Leader(LeaderRead),   READ,    () => Value, troubles::list;
    POST   "/v1/told",                      Control,  Peers,                Ignored, ReadRequest => ReadResponse, leader_reads::answer_rows;
    // Probes.
    GET    "/livez",                        Anyone,   Any,                  Ignored, () => Value, health::livez;
    GET    "/readyz",                       Anyone,   Any,                  Ignored, () => Value, health::readyz;
    GET    "/metrics",                      Reader,   Any,                  Ignored, () => Metrics, health::metrics;
    GET    "/version",                      Reader,   Any,                  Ignored, () => Value, health::version;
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
        router.route(route.path, handler.route_layer(from_fn_with_state((app.clone(), route), guard)))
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
