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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_change_type_is_read_as_other() {
        let text =
            r#"{"revision":12,"changes":[{"type":"balloon","x":1},{"type":"node_removed","id":"d2"}]}"#;
        let event: WatchEvent = serde_json::from_str(text).unwrap();
        assert_eq!(
            event.changes,
            [WatchChange::Other, WatchChange::NodeRemoved { id: "d2".parse().unwrap() }]
        );
    }

    #[test]
    fn a_change_round_trips_with_its_type() {
        let text = concat!(
            r#"{"type":"shard","id":1,"epoch":2,"primary":"d2","replicas":["d1"],"learners":[],"in_sync":["d2"],"#,
            r#""in_sync_version":3,"status":"active","size_bytes":null,"vectors":null,"revision":11}"#
        );
        let change: WatchChange = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&change).unwrap(), text);
    }
}
