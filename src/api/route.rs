//! The types of an entry in the route table.

use axum::routing::MethodFilter;
use ruvector_cluster_security::Need;
use schemars::{Schema, SchemaGenerator};

use crate::api::error::HttpError;
use crate::api::extract::{HandlerFuture, Incoming};
use crate::api::limits::PermitKind;
use crate::api::shapes::Responses;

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
    pub(crate) name: &'static str,
    pub(crate) describe_body: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) describe_response: fn(&mut Responses<'_>),
    pub(crate) method_filter: MethodFilter,
    /// Extracts the handler's arguments and calls it.
    pub(crate) handler: fn(&Incoming<'_>) -> Result<HandlerFuture, HttpError>,
}

impl Route {
    /// Calls the handler.
    ///
    /// # Errors
    /// 400 or 412 if an argument of the handler is invalid.
    pub(crate) fn start(&self, request: &Incoming<'_>) -> Result<HandlerFuture, HttpError> {
        (self.handler)(request)
    }

    /// Returns whether requests have a JSON body.
    pub(crate) fn has_body(&self) -> bool {
        (self.body)() != std::any::type_name::<()>()
    }

    /// Returns whether the route reads or changes security settings. Such a route is protected even before security is enforced.
    pub(crate) fn is_security_route(&self) -> bool {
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
    Leader(PermitKind),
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
