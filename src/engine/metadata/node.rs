//! The row of a data node: the half of its record that has a revision. `node_record.rs` has the whole record.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, Thousandths};
use ruvector_cluster_protocol::wire::Intent;
use serde::{Deserialize, Serialize};

/// A node's committed liveness. Suspicion is soft state, and is not stored here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Verdict {
    /// Its lease is assumed to be valid.
    Alive,
    /// The leader has waited for its lease to expire.
    Down {
        /// Log time of the verdict, in milliseconds since 1970.
        since_ms: u64,
    },
}

/// A registered data node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRow {
    /// Its name.
    pub id: NodeId,
    /// The `host:port` that it serves on.
    pub addr: String,
    /// The random id of its data directory.
    pub store_id: String,
    /// Failure domain above racks.
    pub zone: Option<String>,
    /// Failure domain above nodes.
    pub rack: Option<String>,
    /// Free-form labels from the operator.
    pub labels: BTreeMap<String, String>,
    /// Its share of copies relative to other nodes. With 0 it receives none.
    pub capacity: Thousandths,
    /// The number of bytes that it may store.
    pub capacity_bytes: Option<u64>,
    /// Alive or down.
    pub verdict: Verdict,
    /// The state that the operator wants it in.
    pub intent: Intent,
    /// Log time at which its maintenance expires.
    pub maintenance_until_ms: Option<u64>,
    /// Raised by each registration.
    pub incarnation: Incarnation,
    /// The last revision that revoked, or began to revoke, a primary role of this node (docs/internals/design.md, "Leases", rule
    /// 4).
    pub assigned_revision: Revision,
    /// The last revision at which something in the node's assignments changed.
    pub assignments_revision: Revision,
    /// Log time of the first registration.
    pub joined_ms: u64,
    /// The revision of the row's last change, not counting `assigned_revision` and `assignments_revision`.
    pub revision: Revision,
}

impl NodeRow {
    /// Returns its zone or its rack, if `level` is one of those words.
    pub(crate) fn location(&self, level: &str) -> Option<&String> {
        match level {
            "zone" => self.zone.as_ref(),
            "rack" => self.rack.as_ref(),
            _ => None,
        }
    }

    /// Whether the verdict is `down`.
    pub fn is_down(&self) -> bool {
        match self.verdict {
            Verdict::Alive => false,
            Verdict::Down { .. } => true,
        }
    }
}
