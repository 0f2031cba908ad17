//! Defines the part of a forwarded request that names its collection. `gateway/fence.rs` has the rules.

use http::StatusCode;
use ruvector_cluster_protocol::hashing::Separator;
use ruvector_cluster_protocol::ids::{CollectionId, Revision};
use serde::{Deserialize, Serialize};

/// The name by which a gateway has found a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameFence {
    pub(crate) collection: CollectionId,
    /// The collection's name, an alias or `@ID`.
    pub(crate) name: String,
    /// The revision of the gateway's record.
    pub(crate) revision: Revision,
    /// The *marker* of a partitioned collection. It shows that the gateway routes and filters by partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partition_separator: Option<Separator>,
}

impl NameFence {
    /// The status of a call that is refused by its fence.
    pub(crate) const REFUSED: StatusCode = StatusCode::GONE;
}
