//! What a data node reports while it opens its copies, before it registers.

use serde::{Deserialize, Serialize};

use super::{StoredCollection, Time};
use crate::ids::CollectionId;

/// The request body of `POST /v1/nodes/{id}/starting`. It is not a heartbeat, and gives the node no lease and no role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StartReport {
    /// The random id of the node's data directory.
    pub store_id: String,
    /// Any number that differs between two starts of the process.
    pub start_id: u64,
    /// Number of copies that are open. The report gets 422 if this exceeds `copies_total`.
    pub copies_opened: u64,
    /// Number of copies in the data directory.
    pub copies_total: u64,
    /// The bytes that this start has read and written. They show progress within a large copy.
    #[serde(default)]
    pub bytes_processed: u64,
    /// The named collections that the node has files of.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub collections: Vec<StoredCollection>,
}

/// The response to a [`StartReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StartResponse {
    /// The cluster's generation. A data node must ignore a response with a lower one than it has seen.
    pub generation: u64,
    /// Those of the report's collections that were purged. The node may delete them without opening them.
    pub purged: Vec<CollectionId>,
}

/// The progress of a data node that is opening its copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StartProgress {
    /// When the node sent its first report since it last served.
    pub started_at: Time,
    /// Number of starts since then. More than 1 means that a start has failed or was interrupted.
    pub attempts: u64,
    /// Number of copies that are open.
    pub copies_opened: u64,
    /// Number of copies in the node's data directory.
    pub copies_total: u64,
    /// The bytes that this attempt has read and written.
    pub bytes_processed: u64,
    /// Whether the start has stopped advancing, has exceeded `start_limit_ms`, or has failed too often. It then delays no rebuild.
    pub stalled: bool,
}
