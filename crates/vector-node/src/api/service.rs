//! Holds the state that the handlers share.

use axum::extract::FromRequestParts;
use axum::http::Uri;
use axum::http::request::Parts;
use ruvector_cluster_data_node::node::{DataNode, RequestError, SearchOptions};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_server::http::{
    ApiError, Operation, ResponseBudget, for_caller, in_partition, known_parameters, named_collection,
    operation_of, requested_options, with_write_id,
};

use super::classify;
use super::effect::Effect;
use super::shards::Shards;
use super::vocabulary::{CHANGE_PARAMETERS, Names, READ_PARAMETERS};
use crate::store::{Points, StoreOptions};

/// As an extractor, its `node` and `options` are those of the request's collection.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) node: DataNode<Points>,
    pub(super) options: StoreOptions,
    pub(super) responses: ResponseBudget,
}

impl Service {
    /// Narrows the service to the partition that a request names, if any.
    pub(super) fn in_partition(&self, name: Option<&str>) -> Result<Self, ApiError> {
        let node = in_partition(&self.node, name)?;
        Ok(Self { node, options: self.options.clone(), responses: self.responses.clone() })
    }

    /// Returns the service for an update or a delete that reads what it changes: the points `ids`, or else any.
    pub(super) async fn for_selected_points(
        &self,
        effect: Effect,
        ids: Option<&[Key]>,
    ) -> Result<Self, ApiError> {
        let mut service = self.clone();
        if effect == Effect::Real {
            service.node = service.node.for_selected_rows(ids).await?;
        }
        Ok(service)
    }

    /// Returns the shards, to be queried with the consistency that the request asks for.
    pub(super) fn shards(&self, uri: &Uri) -> Result<Shards<'_>, ApiError> {
        Ok(Shards { options: requested_options(uri)?, ..self.primaries() })
    }

    pub(super) fn primaries(&self) -> Shards<'_> {
        Shards {
            node: &self.node,
            options: SearchOptions::default(),
            reservation: self.responses.reservation(self.node.collection_id(), self.node.partition()),
        }
    }
}

/// Extracts the service for the request's collection. That is `default`, unless the path names one.
impl FromRequestParts<Self> for Service {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, default: &Self) -> Result<Self, ApiError> {
        check_parameters(head)?;
        let mut service = match named_collection::<Points>(head) {
            Some(node) => {
                Self { options: node.store_options().clone(), node, responses: default.responses.clone() }
            }
            None => Self {
                node: for_caller(&default.node, head),
                options: default.options.clone(),
                responses: default.responses.clone(),
            },
        };
        service.node = with_write_id(service.node, &head.headers)?;
        if service.options.is_named_only() {
            let operation = operation_of(head.uri.path()).unwrap_or_default();
            return Err(RequestError::NoCollection(format!(
                "this node runs without --dimensions, so it does not serve the collection `default`: use \
                 /v1/collections/NAME/{operation:.64}, after `ruvector-cluster collections create NAME --dimensions N`"
            ))
            .into());
        }
        Ok(service)
    }
}

/// Refuses the query parameters that the request's route doesn't take, and an invalid `consistency`.
fn check_parameters(head: &Parts) -> Result<(), ApiError> {
    if head.uri.query().is_none() {
        return Ok(());
    }
    let known = match operation_of(head.uri.path()).map_or(Operation::Other, classify) {
        Operation::Read | Operation::Search => READ_PARAMETERS,
        Operation::Other if head.method.is_safe() => READ_PARAMETERS,
        Operation::Selection | Operation::Other => CHANGE_PARAMETERS,
    };
    known_parameters::<Names>(&head.uri, known)?;
    requested_options(&head.uri).map(drop)
}
