//! The table of all HTTP endpoints. Each entry gives the method, the path, the required permission, which control node serves the
//! request, the query parameters, the body type, the response type and the handler.
//!
//! The router, authorization, query validation and `/openapi.json` are derived from the table. tests/api/routes.rs checks the
//! table against the running server and against docs/reference/api.md. To add an endpoint, add an entry here, and write a handler
//! and the request and response types.

use std::any::type_name;
use std::sync::LazyLock;

use axum::response::IntoResponse;
use axum::routing::MethodFilter;
use http::header;
use ruvector_cluster_protocol::wire::operator::{ClusterStatus, DebugReport, HealthReport, NodeDetails};
use ruvector_cluster_protocol::wire::security::{
    CertificateRequest, CreateTokenRequest, DenyRequest, EnforceRequest, MoveRequest, ReadmitRequest,
    RosterResponse, SecurityReport, SecurityStatus, SyncRequest, TokenInfo,
};
use ruvector_cluster_protocol::wire::{
    self, AddMemberRequest, AliasesRequest, AliasesResponse, AppliedFile, AssignmentsResponse, BackupReport,
    BackupResponse, ClusterFile, Collection, CreateCollectionRequest, CurrentGeneration, DiscardRequest,
    DrainRequest, Event, Explanation, FileDifference, FileRequest, ForcePrimaryRequest, Forecast,
    FullRegistration, FullShardMap, HeartbeatRequest, Hotspots, MaintenanceRequest, MapChanges, Member,
    MigrateRequest, Migration, NodeHistory, NodeSetDrainRequest, NodeSetMaintenanceRequest, NodeSetRequest,
    NodeSetStatus, PartitionRoute, PatchCollectionRequest, PatchNodeRequest, PatchSettingsRequest, Plan,
    RebalancePolicy, RebalanceRequest, Resources, RestoreRequest, RouteRequest, RouteResponse,
    RuntimeSettings, Shard, SplitRequest, StartReport, StartResponse, TransferRequest, UndropRequest,
    Verification, VerificationRequest, WatchResponse, WhatIfRequest,
};
use ruvector_cluster_security::{Issued, Need};
use schemars::SchemaGenerator;
use serde_json::Value;

use crate::api::extract::Handler;
use crate::api::handlers::health::{leader_report, self_report};
use crate::api::handlers::{
    assignments, backup, certificates, cluster, cluster_file, collections, dashboard, data_backups, events,
    explain, external_ca, health, hotspots, map, members, migrations, node_sets, nodes, probes, rebalance,
    reports, resources, resume, row_views, scrape, security, settings, shards, splits, status, statuses,
    tokens, upgrade, vector_count, verifications, watch,
};
use crate::api::limits::PermitKind::{LeaderRead, NodeWrite, Registration, Write};
use crate::api::openapi;
use crate::api::route::AnsweredBy::{Any, Leader, Peers};
use crate::api::route::Query::{self, Ignored, Only};
use crate::api::route::Route;
use crate::api::shapes::{Empty, Events, File, Metrics, Or, Page, Shape, With};
use crate::engine::admission::resume::ResumeOptions;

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
            describe_response: <$answer as Shape>::describe,
            method_filter: MethodFilter::$method,
            handler: |request| Handler::start($handler, request),
        }),+]
    };
}

const NOTHING: Query = Only(&[]);
const READ: Query = Only(&["consistency"]);
const LIST: Query = Only(&["limit", "cursor", "consistency"]);

/// All endpoints.
pub const ROUTES: &[Route] = routes! {
    // The map and its shards.
    /// Returns the whole shard map, for clients to cache
    GET    "/v1/map",                       Routing,  Any,                  READ,    () => Or<FullShardMap, With<304, Empty>>, map::get;
    /// Returns the difference between the map at revision `from` and the current one; can wait for one
    GET    "/v1/map/changes",               Routing,  Any,                  Only(&["from", "wait_ms"]), () => MapChanges, map::changes;
    /// Streams changes to the map; with `wait_ms` and `from`, long-polls instead
    GET    "/v1/watch",                     Routing,  Any,                  Only(&["from", "wait_ms", "consistency"]), () => Events<WatchResponse>, watch::watch;
    /// Returns the shard and nodes for a key, or the shards of a partition
    GET    "/v1/route",                     Routing,  Any,                  Only(&["key", "partition", "collection", "consistency"]), () => Or<wire::Route, PartitionRoute>, shards::route;
    /// Returns the shards and nodes for up to 10,000 keys
    POST   "/v1/route",                     Routing,  Any,                  Only(&["collection", "consistency"]), RouteRequest => RouteResponse, shards::route_many;
    /// Lists shards
    GET    "/v1/shards",                    Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "collection", "node", "rack", "zone", "status", "splitting", "consistency"]), () => Page<Shard>, shards::list;
    /// Returns a shard
    GET    "/v1/shards/{id}",               Reader,   Leader(LeaderRead),   READ,    () => Shard, shards::get;
    /// Explains the placement of a shard's copies
    GET    "/v1/shards/{id}/explain",       Reader,   Leader(LeaderRead),   READ,    () => Explanation, explain::explain;
    /// Promotes an out-of-sync copy, losing the writes that it lacks
    POST   "/v1/shards/{id}/force-primary", Admin,    Leader(Write),        NOTHING, ForcePrimaryRequest => Shard, shards::force_primary;
    /// Queues a split of a shard
    POST   "/v1/shards/{id}/split",         Operator, Leader(Write),        NOTHING, SplitRequest => With<202, Shard>, splits::start;
    /// Cancels the split of a shard
    DELETE "/v1/shards/{id}/split",         Operator, Leader(Write),        NOTHING, () => With<202, Shard>, splits::cancel;
    /// Makes the data nodes read, compare and repair the copies of one shard or of all
    POST   "/v1/verifications",             Operator, Leader(Write),        NOTHING, VerificationRequest => With<202, Verification>, verifications::start;
    /// Returns the progress or the result of a verification
    GET    "/v1/verifications/{id}",        Reader,   Leader(LeaderRead),   Only(&["wait_ms", "consistency"]), () => Verification, verifications::get;

    // Collections. `{id}` is a name, an alias or `@ID`.
    /// Lists collections
    GET    "/v1/collections",               Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "dropped", "consistency"]), () => Page<Collection>, collections::list;
    /// Creates a collection
    POST   "/v1/collections",               Manager,  Leader(Write),        NOTHING, CreateCollectionRequest => With<202, Collection>, collections::create;
    /// Returns a collection; can wait until it is created and its last change has settled
    GET    "/v1/collections/{id}",          Routing,  Leader(LeaderRead),   Only(&["wait_ms", "consistency"]), () => Collection, collections::get;
    /// Changes a collection's settings or placement rules
    PATCH  "/v1/collections/{id}",          Manager,  Leader(Write),        NOTHING, PatchCollectionRequest => Collection, collections::patch;
    /// Drops a collection, and purges it after a grace period, which only an admin may shorten
    DELETE "/v1/collections/{id}",          Manager,  Leader(Write),        Only(&["grace_ms"]), () => Collection, collections::delete;
    /// Gives a dropped collection a name again
    POST   "/v1/collections/{id}/undrop",   Admin,    Leader(Write),        NOTHING, UndropRequest => Collection, collections::undrop;
    /// Records when a complete backup of a collection's data started
    POST   "/v1/collections/{id}/backups",  Reader,   Leader(Write),        NOTHING, BackupReport => BackupResponse, data_backups::record;
    /// Records that a restore of a collection's data begins
    POST   "/v1/collections/{id}/restores", Writer,   Leader(Write),        NOTHING, RestoreRequest => Collection, data_backups::begin_restore;
    /// Ends the unfinished restores of a collection's data
    DELETE "/v1/collections/{id}/restores", Writer,   Leader(Write),        Only(&["backup", "partition_hash"]), () => Collection, data_backups::end_restores;
    /// Creates, switches and removes aliases, atomically
    POST   "/v1/aliases",                   Manager,  Leader(Write),        NOTHING, AliasesRequest => AliasesResponse, collections::aliases;

    // Data nodes, for operators.
    /// Lists data nodes
    GET    "/v1/nodes",                     Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "rack", "zone", "consistency"]), () => Page<NodeDetails>, nodes::list;
    /// Returns a data node; can wait until it is safe to stop
    GET    "/v1/nodes/{id}",                Reader,   Leader(LeaderRead),   Only(&["wait_for", "wait_ms", "consistency"]), () => NodeDetails, nodes::get;
    /// Changes a data node's capacity, zone, rack or labels
    PATCH  "/v1/nodes/{id}",                Operator, Leader(Write),        NOTHING, PatchNodeRequest => NodeDetails, nodes::patch;
    /// Removes a data node that has no copies; returns `{revision, warnings?}`
    DELETE "/v1/nodes/{id}",                Operator, Leader(Write),        NOTHING, () => Value, nodes::delete;
    /// Moves all copies off a data node; a dry run returns the plan
    POST   "/v1/nodes/{id}/drain",          Operator, Leader(Write),        NOTHING, DrainRequest => Or<NodeDetails, Plan>, nodes::drain;
    /// Ends a drain, so that the data node can receive copies again
    DELETE "/v1/nodes/{id}/drain",          Operator, Leader(Write),        NOTHING, () => NodeDetails, nodes::end_drain;
    /// Puts a data node into maintenance for a planned outage
    POST   "/v1/nodes/{id}/maintenance",    Operator, Leader(Write),        NOTHING, MaintenanceRequest => NodeDetails, nodes::maintain;
    /// Ends a data node's maintenance
    DELETE "/v1/nodes/{id}/maintenance",    Operator, Leader(Write),        NOTHING, () => NodeDetails, nodes::end_maintenance;
    /// Returns the state of a set of data nodes, and whether they may stop together
    POST   "/v1/node-set/status",           Reader,   Leader(LeaderRead),   NOTHING, NodeSetRequest => NodeSetStatus, node_sets::status;
    /// Moves all copies off a set of data nodes; a dry run returns the plan
    POST   "/v1/node-set/drain",            Operator, Leader(Write),        NOTHING, NodeSetDrainRequest => Or<NodeSetStatus, Plan>, node_sets::drain;
    /// Ends the drains of a set of data nodes
    POST   "/v1/node-set/undrain",          Operator, Leader(Write),        NOTHING, NodeSetRequest => NodeSetStatus, node_sets::end_drain;
    /// Puts a set of data nodes into maintenance, in which they get their turn together
    POST   "/v1/node-set/maintenance",      Operator, Leader(Write),        NOTHING, NodeSetMaintenanceRequest => NodeSetStatus, node_sets::maintain;
    /// Ends the maintenance of a set of data nodes
    POST   "/v1/node-set/end-maintenance",  Operator, Leader(Write),        NOTHING, NodeSetRequest => NodeSetStatus, node_sets::end_maintenance;
    /// Gives up copies that a data node brought along when it joined
    POST   "/v1/nodes/{id}/discard",        Admin,    Leader(Write),        NOTHING, DiscardRequest => NodeDetails, nodes::discard;

    // Called by data nodes.
    /// Reports the progress of a data node that opens its copies
    POST   "/v1/nodes/{id}/starting",       OwnNode,  Leader(Registration), NOTHING, StartReport => StartResponse, nodes::starting;
    /// Registers a data node
    PUT    "/v1/nodes/{id}",                OwnNode,  Leader(Registration), NOTHING, FullRegistration => nodes::Registered, nodes::register;
    /// Renews a data node's lease
    POST   "/v1/nodes/{id}/heartbeat",      OwnNode,  Leader(NodeWrite),    NOTHING, HeartbeatRequest => nodes::LeaseRenewal, nodes::heartbeat;
    /// Reports a data node's persisted history to a restored cluster
    POST   "/v1/nodes/{id}/history",        OwnNode,  Leader(Registration), NOTHING, NodeHistory => CurrentGeneration, resume::recovery::history;
    /// Returns or streams the shard copies assigned to a data node
    GET    "/v1/nodes/{id}/assignments",    OwnNode,  Any,                  Only(&["since", "wait_ms", "delta", "state_id", "consistency"]), () => Events<AssignmentsResponse>, assignments::assignments;
    /// Reports migration progress and the state of a data node's copies
    POST   "/v1/nodes/{id}/reports",        OwnNode,  Leader(NodeWrite),    NOTHING, reports::ReportsRequest => reports::ReportsResponse, reports::report;

    // Migrations and the planner.
    /// Lists migrations
    GET    "/v1/migrations",                Reader,   Leader(LeaderRead),   Only(&["limit", "cursor", "active", "shard", "consistency"]), () => Page<Migration>, migrations::list;
    /// Starts a migration that moves one copy
    POST   "/v1/migrations",                Operator, Leader(Write),        NOTHING, MigrateRequest => With<202, Migration>, migrations::start;
    /// Returns a migration
    GET    "/v1/migrations/{id}",           Reader,   Leader(LeaderRead),   Only(&["wait_ms", "consistency"]), () => Migration, migrations::get;
    /// Cancels a migration
    DELETE "/v1/migrations/{id}",           Operator, Leader(Write),        NOTHING, () => With<202, Migration>, migrations::cancel;
    /// Plans the moves that balance the cluster, and starts them unless it is a dry run
    POST   "/v1/rebalance",                 Operator, Leader(Write),        NOTHING, RebalanceRequest => Or<Plan, With<202, Plan>>, rebalance::rebalance;
    /// Predicts the effects of added nodes, lost nodes or more data, and changes nothing
    POST   "/v1/rebalance/what-if",         Operator, Leader(LeaderRead),   NOTHING, WhatIfRequest => Forecast, rebalance::what_if;
    /// Returns the rebalancing policy
    GET    "/v1/rebalance/policy",          Reader,   Any,                  READ,    () => RebalancePolicy, rebalance::policy;
    /// Replaces the rebalancing policy
    PUT    "/v1/rebalance/policy",          Operator, Leader(Write),        NOTHING, RebalancePolicy => RebalancePolicy, rebalance::set_policy;
    /// Pauses automatic migrations; returns `{paused, revision}`
    POST   "/v1/rebalance/pause",           Operator, Leader(Write),        NOTHING, () => Value, rebalance::pause;
    /// Resumes automatic migrations; returns `{paused, revision}`
    POST   "/v1/rebalance/resume",          Operator, Leader(Write),        NOTHING, () => Value, rebalance::resume;
    /// Lists shards and nodes with a disproportionate load
    GET    "/v1/hotspots",                  Reader,   Leader(LeaderRead),   NOTHING, () => Hotspots, hotspots::hotspots;
    /// Lists each data node's memory, disk and load, now and after the current plan
    GET    "/v1/resources",                 Reader,   Leader(LeaderRead),   NOTHING, () => Resources, resources::resources;

    // The control cluster.
    /// Returns the health of the cluster or of one collection, with a remedy for each problem
    GET    "/v1/health",                    Routing,  Any,                  Only(&["collection", "wait_for", "wait_ms", "consistency"]), () => HealthReport, health::health;
    /// Returns health, control nodes and migration progress; works without a leader
    GET    "/v1/status",                    Reader,   Any,                  NOTHING, () => ClusterStatus, status::status;
    /// Returns this control node's settings and latest log lines
    GET    "/v1/debug",                     Admin,    Any,                  NOTHING, () => DebugReport, status::debug;
    /// Returns the leader, the members and the bootstrap settings
    GET    "/v1/cluster",                   Routing,  Any,                  Only(&["consistency", "state_hash"]), () => cluster::FullClusterView, cluster::cluster;
    /// Returns the settings that can be changed at run time
    GET    "/v1/settings",                  Routing,  Any,                  READ,    () => RuntimeSettings, settings::get;
    /// Changes the given settings
    PATCH  "/v1/settings",                  Manager,  Leader(Write),        NOTHING, PatchSettingsRequest => RuntimeSettings, settings::patch;
    /// Returns the settings, the policy, the collections and the operator's labels as a TOML file
    GET    "/v1/cluster-file",              Reader,   Any,                  Only(&["aliases", "consistency"]), () => ClusterFile, cluster_file::export;
    /// Compares a TOML file with the cluster, and changes nothing
    POST   "/v1/cluster-file/diff",         Reader,   Leader(LeaderRead),   NOTHING, FileRequest => FileDifference, cluster_file::diff;
    /// Makes the cluster equal to a TOML file; repeat it until it is `finished`
    POST   "/v1/cluster-file/apply",        Manager,  Leader(Write),        NOTHING, FileRequest => AppliedFile, cluster_file::apply;
    /// Resumes service after a restore
    POST   "/v1/cluster/resume",            Admin,    Leader(Write),        NOTHING, ResumeOptions => resume::Resumed, resume::resume;
    /// Lets a restored cluster accept the data nodes of an earlier restore
    POST   "/v1/cluster/adopt",             Admin,    Leader(Write),        NOTHING, resume::recovery::AdoptRequest => CurrentGeneration, resume::recovery::adopt;
    /// Raises the command version, after which the control nodes can't be downgraded
    POST   "/v1/cluster/upgrade",           Admin,    Leader(Write),        NOTHING, () => upgrade::Upgraded, upgrade::upgrade;
    /// Lists events and their actors
    GET    "/v1/events",                    Reader,   Any,                  Only(&["since", "kind", "node", "shard", "after", "before", "order", "limit", "cursor", "consistency"]), () => Page<Event>, events::list;
    /// Downloads a backup of the replicated state
    GET    "/v1/snapshot",                  Admin,    Any,                  READ,    () => File, backup::snapshot;
    /// Lists control nodes
    GET    "/v1/members",                   Reader,   Leader(LeaderRead),   LIST,    () => Page<members::ListedMember>, members::list;
    /// Adds a running control node
    POST   "/v1/members",                   Admin,    Leader(Write),        NOTHING, AddMemberRequest => Member, members::add;
    /// Removes a control node; returns `{members}`
    DELETE "/v1/members/{id}",              Admin,    Leader(Write),        NOTHING, () => Value, members::remove;
    /// Transfers leadership; returns `{leader}`
    POST   "/v1/leader/transfer",           Operator, Leader(Write),        NOTHING, TransferRequest => Value, members::transfer;

    // Security.
    /// Lists tokens
    GET    "/v1/tokens",                    Admin,    Any,                  Only(&["limit", "cursor"]), () => Page<TokenInfo>, tokens::list;
    /// Adds a token by its hash
    POST   "/v1/tokens",                    Admin,    Leader(Write),        NOTHING, CreateTokenRequest => With<201, TokenInfo>, tokens::create;
    /// Revokes a token; returns `{revision}`
    DELETE "/v1/tokens/{id}",               Admin,    Leader(Write),        NOTHING, () => Value, tokens::revoke;
    /// Returns each node's certificates and recently denied requests
    GET    "/v1/security",                  Admin,    Leader(LeaderRead),   NOTHING, () => SecurityStatus, security::status;
    /// Starts or stops denying unauthorized requests; returns `{enforced, revision}`
    POST   "/v1/security/enforce",          Admin,    Leader(Write),        NOTHING, EnforceRequest => Value, security::enforce;
    /// Begins or finishes the move from the built-in CA to an external one; returns `{revision}`
    POST   "/v1/security/move",             Admin,    Leader(Write),        NOTHING, MoveRequest => Value, external_ca::move_ca;
    /// Refuses the key of an external CA's certificate until that expires; returns `{revision}`
    POST   "/v1/security/deny",             Admin,    Leader(Write),        NOTHING, DenyRequest => Value, external_ca::deny;
    /// Accepts an external CA's certificates for a removed node's name again; returns `{revision}`
    POST   "/v1/security/readmit",          Admin,    Leader(Write),        NOTHING, ReadmitRequest => Value, external_ca::readmit;
    /// Replaces the gossip key of a cluster with an external CA; returns `{revision}`
    POST   "/v1/security/gossip-key",       Admin,    Leader(Write),        NOTHING, () => Value, external_ca::replace_gossip_key;
    /// Issues a certificate for a data node's key
    POST   "/v1/nodes/{id}/certificate",    Joiner,   Leader(Registration), NOTHING, CertificateRequest => Issued, certificates::sign;
    /// Returns the tokens and keys that a data node should accept
    POST   "/v1/nodes/{id}/roster",         OwnNode,  Leader(Registration), NOTHING, SecurityReport => RosterResponse, certificates::roster;
    /// Clears a data node's recorded key; returns `{revision}`
    POST   "/v1/nodes/{id}/rekey",          Admin,    Leader(Write),        NOTHING, () => Value, certificates::rekey;

    // Called by other control nodes.
    POST   "/v1/security/report",           Control,  Peers,                Ignored, () => SecurityReport, security::report;
    POST   "/v1/security/sync",             Control,  Any,                  NOTHING, SyncRequest => RosterResponse, external_ca::sync;
    POST   "/v1/self",                      Control,  Peers,                Ignored, () => Value, self_report::get;
    GET    "/v1/hello",                     Reader,   Any,                  NOTHING, () => Value, cluster::hello;
    GET    "/v1/troubles",                  Reader,   Leader(LeaderRead),   READ,    () => Value, leader_report::get;
    POST   "/v1/told",                      Control,  Peers,                Ignored, Value => Value, row_views::get;
    POST   "/v1/vector-count",              Control,  Peers,                Ignored, () => Value, vector_count::get;
    POST   "/v1/lowered",                   Control,  Peers,                Ignored, () => Value, statuses::for_follower;

    // Probes.
    /// Liveness probe; returns `{status}`
    GET    "/livez",                        Anyone,   Any,                  Ignored, () => Value, probes::livez;
    /// Readiness probe, which needs a linearizable read to succeed; returns `{status, leader, lag_entries}`
    GET    "/readyz",                       Anyone,   Any,                  Ignored, () => Value, probes::readyz;
    /// Returns metrics for Prometheus
    GET    "/metrics",                      Reader,   Any,                  Ignored, () => Metrics, scrape::metrics;
    /// Returns `{name, version, wire_version, command_version}` of this build
    GET    "/version",                      Reader,   Any,                  Ignored, () => Value, probes::version;

    // For browsers and client generators.
    /// Returns this document, as `/openapi.json` does
    GET    "/v1/openapi.json",              Anyone,   Any,                  Ignored, () => Value, document;
    GET    "/openapi.json",                 Anyone,   Any,                  Ignored, () => Value, document;
    GET    "/v1/statuses",                  Reader,   Any,                  READ,    () => Value, statuses::list;
    GET    "/",                             Anyone,   Any,                  Ignored, () => With<307, Empty>, dashboard::redirect;
    GET    "/ui",                           Anyone,   Any,                  Ignored, () => With<307, Empty>, dashboard::redirect;
    GET    "/ui/",                          Anyone,   Any,                  Ignored, () => File, dashboard::file;
    GET    "/ui/{id}",                      Anyone,   Any,                  Ignored, () => File, dashboard::file;
};

async fn document() -> impl IntoResponse {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| openapi::document(ROUTES).to_string());
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str())
}
