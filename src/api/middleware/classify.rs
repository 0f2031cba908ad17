//! Decides the class of work of a request, from its route and its caller. That comes before authorization, since a request
//! that will be denied takes a share too.

use http::header;
use http::request::Parts;
use ruvector_cluster_protocol::control::{NODE_ID, OPERATOR};
use ruvector_cluster_security::{Class, Identity, Need, Peer};

use super::authorization::outsider;
use crate::api::app::App;
use crate::api::extract::{Forwarded, path_id};
use crate::api::parameters::Params;
use crate::api::route::{AnsweredBy, Query, Route};

/// The probes, the metrics, health, and what a health check or a joining control node asks for.
const MONITORING: [&str; 8] =
    ["/livez", "/readyz", "/metrics", "/version", "/v1/health", "/v1/status", "/v1/troubles", "/v1/hello"];

pub(super) fn class_of(app: &App, route: &Route, parts: &Parts) -> Class {
    // The node that received the request has decided. One of 0.1.17 doesn't say.
    if let Some(class) = parts.extensions.get::<Class>() {
        return *class;
    }
    let has = |need| has_permission(app, route, parts, need);
    let class = match route.need {
        _ if route.answered_by == AnsweredBy::Peers && parts.extensions.get::<Forwarded>().is_some() => {
            return Class::Cluster;
        }
        Need::OwnNode | Need::Joiner | Need::Control => Class::Cluster,
        Need::Operator | Need::Manager | Need::Admin => Class::Operator,
        _ if MONITORING.contains(&route.path) => Class::Monitoring,
        Need::Routing if parts.headers.contains_key(NODE_ID) => Class::Cluster,
        // The route's own permission would admit any reader.
        _ if parts.headers.contains_key(OPERATOR) => {
            return Class::Operator.for_caller(Need::Operator, has);
        }
        _ => Class::Client,
    };
    class.for_caller(route.need, has)
}

/// Returns the class that a request tries before its own. In an open cluster, any caller can fill the operators' class with writes
/// or scrapes, and nothing else uses the monitoring class.
pub(super) fn preferred_class(app: &App, class: Class, parts: &Parts) -> Class {
    let is_vital = class == Class::Operator && matches!(parts.uri.path(), "/v1/health" | "/readyz");
    if is_vital && app.security.is_none() { Class::Monitoring } else { class }
}

fn has_permission(app: &App, route: &Route, parts: &Parts, need: Need) -> bool {
    let is_outsider = outsider(app, parts).is_some();
    let Some(security) = &app.security else { return !is_outsider };
    let roster = security.roster(&app.published());
    if !roster.enforced && !is_outsider {
        return true;
    }
    let proof = Peer::proof(&parts.headers, &parts.extensions);
    let node = path_id(route.path, &parts.uri).ok().flatten();
    roster.judge_in(None, &proof, need, node.as_deref(), security.now_ms()).is_ok()
}

/// Returns the caller's token or certificate, if it has a valid one.
pub(super) fn identify(app: &App, parts: &Parts) -> Option<Identity> {
    let security = app.security.as_ref()?;
    let proof = Peer::proof(&parts.headers, &parts.extensions);
    security.roster(&app.published()).identify(&proof, security.now_ms()).ok()
}

/// Returns whether the request is a stream or a long poll.
pub(super) fn is_wait(route: &Route, parts: &Parts) -> bool {
    if !matches!(route.query, Query::Only(names) if names.contains(&"wait_ms")) {
        return false;
    }
    let accept = parts.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_stream =
        route.path == "/v1/watch" || accept.is_some_and(|accept| accept.contains("text/event-stream"));
    let has_wait =
        || Params::of(&parts.uri).and_then(|params| params.wait()).is_ok_and(|wait| !wait.is_zero());
    is_stream || (parts.uri.query().is_some() && has_wait())
}
