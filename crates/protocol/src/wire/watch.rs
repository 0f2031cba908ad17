//! Wire types for the events of `GET /v1/watch`.

use serde::{Deserialize, Serialize};

use super::{Migration, Node, Shard};
use crate::ids::{NodeId, Revision};

/// One change in a `change` event of `GET /v1/watch`. It has a `type` field, and the fields of the changed object at that
/// revision. Fields that are not replicated are null.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", tag = "type")]
pub enum WatchChange {
    /// A shard changed. The event has its new state.
    Shard(Shard),
    /// A data node registered or changed.
    Node(Node),
    /// A data node was deleted.
    NodeRemoved {
        /// The node's id.
        id: NodeId,
    },
    /// A migration started, advanced or ended.
    Migration(Migration),
    /// The rebalance policy was set, or rebalancing was paused or resumed.
    Policy {
        /// The revision of the policy.
        revision: Revision,
    },
    /// A type of change that only newer control nodes know. Clients must ignore it.
    #[serde(other)]
    Other,
}

/// The data of a `change` event: all changes of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WatchEvent {
    /// The revision of the changes, which is also the event's id.
    pub revision: Revision,
    /// The changes, in the order in which they were applied.
    pub changes: Vec<WatchChange>,
}

impl WatchEvent {
    /// Whether it has a change that [`WatchChange`] can't represent, such as that of a collection.
    pub(crate) fn has_other(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, WatchChange::Other))
    }
}

/// The response of `GET /v1/watch` to a long poll (`wait_ms`, or `Accept: application/json`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WatchResponse {
    /// `events` has all changes up to this revision. The next request continues from it.
    pub revision: Revision,
    /// The events, in order. More may exist after `revision`.
    pub events: Vec<WatchEvent>,
}

/// The data of a `bookmark` event: the stream has sent all changes up to this revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchBookmark {
    /// The event's id.
    pub revision: Revision,
}
