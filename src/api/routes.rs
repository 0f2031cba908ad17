//! The route table. Each entry has the method, path, required permission, handling node, query parameters, body type, response
//! type and handler.
//!
//! The router, authorization, query validation and `/openapi.json` are derived from it. tests/api/routes.rs checks it against the
//! running server and docs/reference/api.md. To add an endpoint, add an entry here, a handler, and its wire types.

use std::any::type_name;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::extract::State;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, patch, post, put};
use axum::{Json, Router};
use http::Request;
use ruvector_cluster_protocol::wire::operator::{
    ClusterStatus, DebugReport, EventDetails, HealthReport, NodeDetails,
};
use ruvector_cluster_protocol::wire::security::{
    CertificateRequest, CreateTokenRequest, EnforceRequest, RosterResponse, SecurityReport, SecurityStatus,
    TokenInfo,
};
use ruvector_cluster_protocol::wire::{
    AddMemberRequest, AssignmentsResponse, ClusterView, CurrentGeneration, DrainRequest, Explanation,
    ForcePrimaryRequest, FullHeartbeat, Hotspots, MaintenanceRequest, Member, MigrateRequest,
    MigrationDetails, NodeHistory, PatchNodeRequest, Plan, RebalancePolicy, RebalanceRequest,
    RegisterRequest, Route as KeyRoute, RouteRequest, RouteResponse, ShardDetails, ShardMap, TransferRequest,
    WatchResponse,
};
use ruvector_cluster_security::{Issued, Need};
use schemars::SchemaGenerator;
use serde_json::Value;

use super::app::App;
use super::error::{ApiError, Code};
use super::forward::Forwarded;
use super::guard::guard;
use super::limits::Place::{LeaderRead, NodeWrite, Registration, Write};
use super::parameters::Params;
use super::route::AnsweredBy::{Any, Leader, Peers};
use super::route::Query::{self, Ignored, Only};
use super::route::Route;
use super::shapes::{Empty, Events, File, Metrics, Or, Page, Shape, With};
use super::to_leader::to_leader;
use super::{
    assignments, backup, certificates, cluster, dashboard, events, explain, health, hotspots, leader_reads,
    map, members, migrations, nodes, openapi, probes, rebalance, reports, resume, roll_call, scrape,
    security, shards, status, tokens, troubles, watch,
};

macro_rules! routes {
    ($($(#[doc = $summary:literal])? $method:ident $path:literal, $need:ident, $answered_by:expr, $query:expr, $body:ty => $answer:ty, $handler:expr;)+) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            need: Need::$need,
            answered_by: $answered_by,
            query: $query,
            body: type_name::<$body>,
            answer: type_name::<$answer>,
            summary: concat!($($summary)?),
            name: stringify!($handler),
            describe_body: SchemaGenerator::subschema_for::<$body>,
            describe_answer: <$answer as Shape>::describe,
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
    /// The whole shard map, to be cached
    GET    "/v1/map",                       Routing,  Any,                  READ,    () => Or<ShardMap, With<304, Empty>>, map::get;
    /// Changes of the map: a stream, or with `Accept: application/json` and `from` a long poll
    GET    "/v1/watch",                     Routing,  Any,                  Only(&["from", "wait_ms", "consistency"]), () => Events<WatchResponse>, watch::watch;
    /// The shard and nodes of a key
    GET    "/v1/route",                     Routing,  Any,                  Only(&["key", "consistency"]), () => KeyRoute, shards::route;
    /// The shards and nodes of up to 10,000 keys
    POST   "/v1/route",                     Routing,  Any,                  READ,    RouteRequest => RouteResponse, shards::route_many;
    /// Lists shards
    GET    "/v1/shards",                    Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "node", "rack", "zone", "status", "consistency"]), () => Page<ShardDetails>, shards::list;
    /// One shard
    GET    "/v1/shards/{id}",               Reader,   Leader(LeaderRead),   READ,    () => ShardDetails, shards::get;
    /// Why each copy of a shard is where it is
    GET    "/v1/shards/{id}/explain",       Reader,   Leader(LeaderRead),   READ,    () => Explanation, explain::explain;
    /// Makes an out-of-sync copy primary, and gives writes up
    POST   "/v1/shards/{id}/force-primary", Admin,    Leader(Write),        NOTHING, ForcePrimaryRequest => ShardDetails, shards::force_primary;

    // Data nodes, for operators.
    /// Lists data nodes
    GET    "/v1/nodes",                     Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "rack", "zone", "consistency"]), () => Page<NodeDetails>, nodes::list;
    /// One data node
    GET    "/v1/nodes/{id}",                Reader,   Leader(LeaderRead),   READ,    () => NodeDetails, nodes::get;
    /// Changes a data node's capacity, place or labels
    PATCH  "/v1/nodes/{id}",                Operator, Leader(Write),        NOTHING, PatchNodeRequest => NodeDetails, nodes::patch;
    /// Removes a data node that holds nothing: `{revision}`
    DELETE "/v1/nodes/{id}",                Operator, Leader(Write),        NOTHING, () => Value, nodes::delete;
    /// Moves everything off a data node; a dry run returns the plan
    POST   "/v1/nodes/{id}/drain",          Operator, Leader(Write),        NOTHING, DrainRequest => Or<NodeDetails, Plan>, nodes::drain;
    /// Lets a data node take copies again
    DELETE "/v1/nodes/{id}/drain",          Operator, Leader(Write),        NOTHING, () => NodeDetails, nodes::end_drain;
    /// Announces that a data node will be away
    POST   "/v1/nodes/{id}/maintenance",    Operator, Leader(Write),        NOTHING, MaintenanceRequest => NodeDetails, nodes::maintain;
    /// Ends a maintenance
    DELETE "/v1/nodes/{id}/maintenance",    Operator, Leader(Write),        NOTHING, () => NodeDetails, nodes::end_maintenance;

    // Called by data nodes.
    /// Registers a data node
    PUT    "/v1/nodes/{id}",                OwnNode,  Leader(Registration), NOTHING, RegisterRequest => nodes::Registered, nodes::register;
    /// Renews a data node's lease
    POST   "/v1/nodes/{id}/heartbeat",      OwnNode,  Leader(NodeWrite),    NOTHING, FullHeartbeat => nodes::Renewed, nodes::heartbeat;
    /// Tells a restored cluster what a data node remembers
    POST   "/v1/nodes/{id}/history",        OwnNode,  Leader(Registration), NOTHING, NodeHistory => CurrentGeneration, resume::recovery::history;
    /// What a data node is to hold
    GET    "/v1/nodes/{id}/assignments",    OwnNode,  Any,                  Only(&["since", "wait_ms", "delta", "consistency"]), () => Events<AssignmentsResponse>, assignments::assignments;
    /// Reports the progress of copies
    POST   "/v1/nodes/{id}/reports",        OwnNode,  Leader(NodeWrite),    NOTHING, reports::ReportsRequest => reports::ReportsResponse, reports::report;

    // Migrations and the planner.
    /// Lists migrations
    GET    "/v1/migrations",                Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "active", "shard", "consistency"]), () => Page<MigrationDetails>, migrations::list;
    /// Moves a copy
    POST   "/v1/migrations",                Operator, Leader(Write),        NOTHING, MigrateRequest => With<202, MigrationDetails>, migrations::start;
    /// One migration
    GET    "/v1/migrations/{id}",           Reader,   Leader(LeaderRead),   Only(&["wait_ms", "consistency"]), () => MigrationDetails, migrations::get;
    /// Cancels a migration
    DELETE "/v1/migrations/{id}",           Operator, Leader(Write),        NOTHING, () => With<202, MigrationDetails>, migrations::cancel;
    /// Plans the moves that even the cluster out, and starts them unless it is a dry run
    POST   "/v1/rebalance",                 Operator, Leader(Write),        NOTHING, RebalanceRequest => Or<Plan, With<202, Plan>>, rebalance::rebalance;
    /// The policy
    GET    "/v1/rebalance/policy",          Reader,   Any,                  READ,    () => RebalancePolicy, rebalance::policy;
    /// Replaces the policy
    PUT    "/v1/rebalance/policy",          Operator, Leader(Write),        NOTHING, RebalancePolicy => RebalancePolicy, rebalance::set_policy;
    /// Stops automatic migrations: `{paused, revision}`
    POST   "/v1/rebalance/pause",           Operator, Leader(Write),        NOTHING, () => Value, rebalance::pause;
    /// Continues automatic migrations: `{paused, revision}`
    POST   "/v1/rebalance/resume",          Operator, Leader(Write),        NOTHING, () => Value, rebalance::resume;
    /// Shards and nodes with more load than their share
    GET    "/v1/hotspots",                  Reader,   Leader(LeaderRead),   NOTHING, () => Hotspots, hotspots::hotspots;

    // The control cluster.
    /// What is wrong, with remedies
    GET    "/v1/health",                    Routing,  Any,                  Only(&["wait_for", "wait_ms", "consistency"]), () => HealthReport, health::health;
    /// Health, control nodes and what moves; also without a leader
    GET    "/v1/status",                    Reader,   Any,                  NOTHING, () => ClusterStatus, status::status;
    /// The settings and the log's end of the asked control node
    GET    "/v1/debug",                     Admin,    Any,                  NOTHING, () => DebugReport, status::debug;
    /// The leader, the members and the fixed settings
    GET    "/v1/cluster",                   Routing,  Any,                  Only(&["consistency", "state_hash"]), () => ClusterView, cluster::cluster;
    /// Lets a restored cluster serve
    POST   "/v1/cluster/resume",            Admin,    Leader(Write),        NOTHING, resume::Options => resume::WithTokens, resume::resume;
    /// Lets a restored cluster accept the data nodes of an earlier restore
    POST   "/v1/cluster/adopt",             Admin,    Leader(Write),        NOTHING, resume::recovery::AdoptRequest => CurrentGeneration, resume::recovery::adopt;
    /// What has happened, and who did it
    GET    "/v1/events",                    Reader,   Any,                  Only(&["since", "kind", "node", "shard", "after", "before", "order", "limit", "cursor", "consistency"]), () => Page<EventDetails>, events::list;
    /// A backup
    GET    "/v1/snapshot",                  Admin,    Any,                  READ,    () => File, backup::snapshot;
    /// Lists control nodes
    GET    "/v1/members",                   Reader,   Leader(LeaderRead),   LIST,    () => Page<Member>, members::list;
    /// Adds a running control node
    POST   "/v1/members",                   Admin,    Leader(Write),        NOTHING, AddMemberRequest => Member, members::add;
    /// Removes a control node: `{members}`
    DELETE "/v1/members/{id}",              Admin,    Leader(Write),        NOTHING, () => Value, members::remove;
    /// Hands leadership over: `{leader}`
    POST   "/v1/leader/transfer",           Operator, Leader(Write),        NOTHING, TransferRequest => Value, members::transfer;

    // Security.
    /// Lists tokens
    GET    "/v1/tokens",                    Admin,    Any,                  Only(&["limit", "cursor"]), () => Page<TokenInfo>, tokens::list;
    /// Adds a token by its hash
    POST   "/v1/tokens",                    Admin,    Leader(Write),        NOTHING, CreateTokenRequest => With<201, TokenInfo>, tokens::create;
    /// Revokes a token: `{revision}`
    DELETE "/v1/tokens/{id}",               Admin,    Leader(Write),        NOTHING, () => Value, tokens::revoke;
    /// The certificates and refusals of all nodes
    GET    "/v1/security",                  Admin,    Leader(LeaderRead),   NOTHING, () => SecurityStatus, security::status;
    /// Refuses callers without rights from now on: `{enforced, revision}`
    POST   "/v1/security/enforce",          Admin,    Leader(Write),        NOTHING, EnforceRequest => Value, security::enforce;
    /// Signs a data node's key
    POST   "/v1/nodes/{id}/certificate",    Joiner,   Leader(Registration), NOTHING, CertificateRequest => Issued, certificates::sign;
    /// The tokens and keys that a data node accepts
    POST   "/v1/nodes/{id}/roster",         OwnNode,  Leader(Registration), NOTHING, SecurityReport => RosterResponse, certificates::roster;
    /// Clears a data node's recorded key: `{revision}`
    POST   "/v1/nodes/{id}/rekey",          Admin,    Leader(Write),        NOTHING, () => Value, certificates::rekey;

    // Called by other control nodes.
    POST   "/v1/security/report",           Control,  Peers,                Ignored, () => SecurityReport, security::report;
    POST   "/v1/self",                      Control,  Peers,                Ignored, () => Value, roll_call::answer;
    GET    "/v1/hello",                     Reader,   Any,                  NOTHING, () => Value, cluster::hello;
    GET    "/v1/troubles",                  Reader,   Leader(LeaderRead),   READ,    () => Value, troubles::list;
    POST   "/v1/told",                      Control,  Peers,                Ignored, Value => Value, leader_reads::answer_rows;

    // Probes.
    /// Whether this process works: `{status}`
    GET    "/livez",                        Anyone,   Any,                  Ignored, () => Value, probes::livez;
    /// Whether a quorum confirms a read here: `{status, leader, lag_entries}`
    GET    "/readyz",                       Anyone,   Any,                  Ignored, () => Value, probes::readyz;
    /// Metrics for Prometheus
    GET    "/metrics",                      Reader,   Any,                  Ignored, () => Metrics, scrape::metrics;
    /// This build: `{name, version, wire_version, command_version}`
    GET    "/version",                      Reader,   Any,                  Ignored, () => Value, probes::version;

    // For browsers and client generators.
    GET    "/openapi.json",                 Anyone,   Any,                  Ignored, () => Value, document;
    GET    "/",                             Anyone,   Any,                  Ignored, () => With<307, Empty>, dashboard::redirect;
    GET    "/ui",                           Anyone,   Any,                  Ignored, () => With<307, Empty>, dashboard::redirect;
    GET    "/ui/",                          Anyone,   Any,                  Ignored, () => File, dashboard::file;
    GET    "/ui/{id}",                      Anyone,   Any,                  Ignored, () => File, dashboard::file;
};

async fn document() -> Json<&'static Value> {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(|| openapi::document(ROUTES));
    Json(&DOCUMENT)
}

/// Builds the router from the route table.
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
