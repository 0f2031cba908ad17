//! Remembers when each server of shared storage registered or returned, so that the first one back doesn't get all shards
//! (`coordinator/takeovers.rs`).
//!
//! Caveat: to a new leader, every live server has always been there.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use serde::{Deserialize, Serialize};

use crate::engine::metadata::Metadata;

/// A server's last registration or return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Arrival {
    /// On the boot clock.
    pub(crate) at_ms: u64,
    /// How many primaries it then had.
    pub(crate) primaries: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Arrivals(BTreeMap<NodeId, (Incarnation, Option<Arrival>)>);

impl Arrivals {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, node: &NodeId) -> Option<Arrival> {
        self.0.get(node)?.1
    }

    pub(super) fn observe(&mut self, metadata: &Metadata, boot_ms: u64) {
        if metadata.attached_storage() != Some(AttachedStorage::Shared) {
            return self.0.clear();
        }
        let is_new_leader = self.0.is_empty();
        self.0.retain(|node, _| metadata.node(node).is_some());
        for row in metadata.nodes() {
            let is_known = self.0.get(&row.id).is_some_and(|(known, _)| *known == row.incarnation);
            // A down server may return at any moment, so its entry is kept up to date.
            if row.is_down() || !(is_known || is_new_leader) {
                let arrival = Arrival { at_ms: boot_ms, primaries: metadata.primaries_of(&row.id) };
                self.0.insert(row.id.clone(), (row.incarnation, Some(arrival)));
            } else if is_new_leader {
                self.0.insert(row.id.clone(), (row.incarnation, None));
            }
        }
    }
}
