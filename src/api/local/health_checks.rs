//! The health checks and scrapes that concurrent requests share.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_protocol::wire::operator::Moving;

use super::batches::Batches;
use crate::api::error::HttpError;
use crate::api::peers::messages::SelfReport;
use crate::engine::health::issue::Assessment;
use crate::engine::metadata::Metadata;

/// The result of one health check.
#[derive(Clone)]
pub(crate) struct HealthCheck {
    pub(crate) state: Arc<Metadata>,
    /// Names a leader only if a quorum has confirmed it.
    pub(crate) health: Assessment,
    pub(crate) members: Vec<Member>,
    /// One entry per member. `None` if the member didn't respond.
    pub(crate) reports: Vec<Option<SelfReport>>,
    pub(crate) moving: Moving,
}

#[derive(Default)]
pub(crate) struct HealthChecks {
    pub(crate) linearizable: Batches<HealthCheck>,
    pub(crate) stale: Batches<(Revision, Assessment)>,
    pub(crate) scrapes: Batches<Result<String, HttpError>>,
}
