//! What data nodes and control nodes exchange about collections.

use serde::{Deserialize, Serialize};

use super::CollectionRecord;
use crate::ids::{CollectionId, Revision, ShardId};

/// The collection of some of a node's assigned shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AssignedCollection {
    /// The collection's current record.
    pub record: CollectionRecord,
    /// Its shards among those of the response, sorted by id.
    pub shards: Vec<ShardId>,
}

impl AssignedCollection {
    /// Creates an entry.
    pub fn new(record: CollectionRecord, shards: Vec<ShardId>) -> Self {
        Self { record, shards }
    }
}

/// The field `collections` of a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(default)]
pub struct CollectionsReport {
    /// The named collections that the node has files of, sorted by id.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stored: Vec<StoredCollection>,
    /// The collections whose assignments the node can't install, sorted by id.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<CollectionError>,
    /// The collections that serve, but whose config doesn't suit their data, sorted by id.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<ConfigNotice>,
    /// All records that the node has stored, for a restored cluster. They are part of each full heartbeat until the node's
    /// incarnation is first granted a lease.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<CollectionRecord>,
    /// The last 1,000 collections whose files the node has deleted because they were purged. They are sent when `records` are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub purged: Vec<StoredCollection>,
    /// The field `partitions` of the node's registration. Only a leader of 0.1.17 reads it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub partitions: bool,
}

/// A collection that a data node has files of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StoredCollection {
    /// The collection's id.
    pub id: CollectionId,
    /// The field `created` of its record, or null if that is damaged. Control nodes that were rolled back may have given the id
    /// to another collection, whose purge must not delete these files.
    pub created: Option<Revision>,
}

impl StoredCollection {
    /// Creates an entry.
    pub fn new(id: CollectionId, created: Option<Revision>) -> Self {
        Self { id, created }
    }
}

/// Why a collection's config doesn't suit the data on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ConfigNotice {
    /// The collection's id.
    pub id: CollectionId,
    /// The problem, and what to change. The leader retains 256 bytes of it.
    pub detail: String,
}

impl ConfigNotice {
    /// Creates an entry.
    pub fn new(id: CollectionId, detail: String) -> Self {
        Self { id, detail }
    }
}

/// Why a data node can't create the copies of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CollectionError {
    /// The collection's id.
    pub id: CollectionId,
    /// The cause, such as an invalid config. The leader retains 256 bytes of it.
    pub detail: String,
}

impl CollectionError {
    /// Creates an entry.
    pub fn new(id: CollectionId, detail: String) -> Self {
        Self { id, detail }
    }
}
