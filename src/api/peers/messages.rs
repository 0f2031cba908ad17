//! The bodies of the internal calls between control nodes. Their JSON must stay readable by released builds.

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::Member;
use ruvector_cluster_protocol::wire::security::{CertificateEnd, ExternalReport};
use serde::{Deserialize, Serialize};

use crate::api::local::read_queue::{Row, RowView};
use crate::engine::health::certificates::TlsReport;
use crate::engine::health::control_links::RoundTrips;
use crate::engine::health::issue::Issue;

pub(crate) const HEARTBEAT_ROUTE: &str = "/v1/nodes/{id}/heartbeat";

/// The path on which a follower fetches the soft fields of rows from the leader.
pub(super) const ROW_VIEWS_PATH: &str = "/v1/told";

/// A control node's report about itself.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SelfReport {
    pub(crate) version: Option<String>,
    pub(crate) certificates: Vec<CertificateEnd>,
    pub(crate) last_backup_ms: Option<u64>,
    pub(crate) findings: Vec<Issue>,
    pub(crate) tls: Option<TlsReport>,
    /// The roots of an external CA, by node. The leader includes those of data nodes.
    pub(crate) roots: Vec<(String, ExternalReport)>,
    pub(crate) round_trips: RoundTrips,
    /// What this node does about a failed voter while it leads.
    pub(crate) replacement: Option<crate::engine::health::control_nodes::Replacement>,
}

/// The rows whose soft fields a follower requests.
#[derive(Serialize, Deserialize)]
pub(crate) struct RowViewsRequest {
    pub(crate) rows: Vec<Row>,
}

/// The leader's response to a [`RowViewsRequest`].
#[derive(Serialize, Deserialize)]
pub(crate) struct RowViewsResponse {
    /// The revision that the follower must reach for its reads to be linearizable.
    pub(crate) revision: Revision,
    /// In the order of the requested rows.
    #[serde(rename = "known")]
    pub(crate) views: Vec<RowView>,
}

/// The response to `GET /v1/members`, without its cursor.
#[derive(Deserialize)]
pub(super) struct MemberList {
    pub(super) members: Vec<Member>,
}
