//! API types for a cluster that is restored from a backup.
//!
//! This module defines the format of the restored cluster's id. The module also defines the request in which a data node tells
//! the restored control nodes what it has stored about the cluster, such as the generation and its peers. The node's information
//! may be newer than the backup.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, NodeId, Revision};
use crate::wire::security::Digest;

/// A parsed cluster id. A restored cluster has the id `ORIGIN-rSTART-RANDOM`.
///
/// From the id alone, a control node can recognize an earlier restore of its own cluster, even if its backup predates that
/// restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lineage<'a> {
    /// The id of the cluster that was bootstrapped, before any restore.
    pub origin: &'a str,
    /// The initial value of the restored cluster's revisions, epochs and incarnations. 0 for the origin.
    pub start: u64,
}

impl<'a> Lineage<'a> {
    /// Parses a cluster id. An id of any other form is treated as an origin.
    pub fn of(cluster_id: &'a str) -> Self {
        let restored = cluster_id
            .rsplit_once("-r")
            .and_then(|(origin, rest)| Some(Self { origin, start: rest.split_once('-')?.0.parse().ok()? }));
        restored.unwrap_or(Self { origin: cluster_id, start: 0 })
    }

    /// Returns the id for a restore of this cluster that begins at `start`.
    pub fn restored_id(self, start: u64, random: u32) -> String {
        format!("{}-r{start}-{random:08x}", self.origin)
    }

    /// Whether `other` is the origin of this cluster, or an earlier restore of it.
    pub fn follows(self, other: Lineage<'_>) -> bool {
        self.origin == other.origin && self.start > other.start
    }
}

/// The request body of `POST /v1/nodes/{id}/history`: what a data node has stored about the cluster. If the cluster's generation
/// is above 1, the node sends this after registration and before its first heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct NodeHistory {
    /// The cluster that the node belonged to before this registration.
    pub cluster_id: Option<String>,
    /// The highest generation that the node has stored.
    pub generation: u64,
    /// An epoch that the node was assigned. None of its assignments had an epoch more than 2^31 above this one.
    pub epoch: Epoch,
    /// The data nodes that this node has shared a shard with, each with a revision at which it did. At most 1,000.
    pub peers: BTreeMap<NodeId, Revision>,
    /// How the cluster's roster differs from the one that the node had before the restore.
    pub roster: Option<FormerRoster>,
    /// The `edited_labels` of the last heartbeat that granted the node a lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited_labels: Option<EditedLabels>,
}

impl NodeHistory {
    /// Maximum number of entries in `peers`.
    pub const MAX_PEERS: usize = 1_000;
}

/// The labels of a data node that an operator has changed. Its registrations don't replace them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct EditedLabels {
    /// The node's revision when it had these values.
    pub revision: Revision,
    /// The value of each label, or null if the operator has removed it. At most 128.
    pub values: BTreeMap<String, Option<String>>,
}

/// The roster (valid tokens and keys) that a data node had before a restore, compared with the restored one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FormerRoster {
    /// The revision of the former roster.
    pub revision: Revision,
    /// Hashes of the tokens and keys that are in the restored roster but were not in the former one.
    pub lacked: Vec<Digest>,
}

impl FormerRoster {
    /// Creates a value from its fields.
    pub fn new(revision: Revision, lacked: Vec<Digest>) -> Self {
        Self { revision, lacked }
    }
}

/// The response of `POST /v1/nodes/{id}/history` and `POST /v1/cluster/adopt`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CurrentGeneration {
    /// The cluster's generation, which the request may have raised.
    pub generation: u64,
}

impl CurrentGeneration {
    /// Creates a response with this generation.
    pub fn new(generation: u64) -> Self {
        Self { generation }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_follows_its_origin_and_earlier_restores_only() {
        let first = Lineage::of("c1").restored_id(100, 7);
        let second = Lineage::of(&first).restored_id(200, 7);
        assert_eq!(second, "c1-r200-00000007");
        let follows = |later, earlier| Lineage::of(later).follows(Lineage::of(earlier));
        assert!(follows(&first, "c1") && follows(&second, "c1") && follows(&second, &first));
        assert!(!follows(&first, &second) && !follows("c1", &first) && !follows(&first, &first));
        assert!(!follows(&second, "c2") && !follows(&second, "c2-r100-00000007"));
        assert_eq!(Lineage::of("east-rack-1"), Lineage { origin: "east-rack-1", start: 0 });
    }
}
