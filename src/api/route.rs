//! The types of an entry in the route table.

use std::sync::Arc;

use axum::routing::MethodRouter;
use ruvector_cluster_security::Need;
use schemars::{Schema, SchemaGenerator};

use super::app::App;
use super::limits::Place;
use super::shapes::Answers;

/// One endpoint.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Route {
    /// `GET`, `POST` and so on.
    pub method: &'static str,
    /// The path, with `{id}` as the placeholder for a name.
    pub path: &'static str,
    /// The permission that the caller needs in a secure cluster.
    pub need: Need,
    /// Which control node handles the request.
    pub answered_by: AnsweredBy,
    /// The accepted query parameters.
    pub query: Query,
    /// Returns the name of the request body's type, or `()` if there is no body.
    pub body: fn() -> &'static str,
    /// Returns the name of the response type.
    pub answer: fn() -> &'static str,
    /// The OpenAPI summary. Empty for a route that the OpenAPI document omits.
    pub summary: &'static str,
    /// The handler's name. Generated clients derive function names from it, so it must not change.
    pub(super) name: &'static str,
    pub(super) describe_body: fn(&mut SchemaGenerator) -> Schema,
    pub(super) describe_answer: fn(&mut Answers<'_>),
    pub(super) handler: fn() -> MethodRouter<Arc<App>>,
}

impl Route {
    /// Returns whether the route reads or changes security settings. Such a route is protected even before security is enforced.
    pub(super) fn is_of_security(&self) -> bool {
        self.path
            .split('/')
            .any(|word| matches!(word, "tokens" | "security" | "certificate" | "roster" | "rekey"))
    }
}

/// Which control node handles a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// Any control node, from its published state.
    Any,
    /// The leader. Followers forward the request, which takes this kind of permit.
    Leader(Place),
    /// Any control node, but only for requests from other control nodes.
    Peers,
}

/// The query parameters that a route accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// Only these names, each at most once.
    Only(&'static [&'static str]),
    /// The query is ignored, since probes may add arbitrary parameters.
    Ignored,
}
