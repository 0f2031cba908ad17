//! Remembers when each server of shared storage registered or returned, so that the first one back doesn't get all shards
//! (`coordinator/takeovers.rs`).
//!
//! Caveat: to a new leader, every live server has always been there.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use serde::{Deserialize, Serialize};

use crate::engine::metadata::{Metadata, NodeRow};

/// A server's last registration or return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Arrival {
    /// On the boot clock.
    pub(crate) at_ms: u64,
    /// How many of its primaries it has not taken over since. It had them then, or a plan has given them to it.
    pub(crate) primaries: u64,
}

/// A server as it was last observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Server {
    incarnation: Incarnation,
    primaries: u64,
    arrival: Option<Arrival>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Arrivals {
    servers: BTreeMap<NodeId, Server>,
    /// How many shards were unavailable at the last observation.
    unavailable: u64,
}

impl Arrivals {
    pub(super) fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    pub(super) fn get(&self, node: &NodeId) -> Option<Arrival> {
        self.servers.get(node)?.arrival
    }

    pub(super) fn observe(&mut self, metadata: &Metadata, boot_ms: u64) {
        if metadata.attached_storage() != Some(AttachedStorage::Shared) {
            return self.servers.clear();
        }
        let is_new_leader = self.servers.is_empty();
        self.servers.retain(|node, _| metadata.node(node).is_some());
        let was_taken_over = |row: &NodeRow| {
            row.is_down()
                && self
                    .servers
                    .get(&row.id)
                    .is_some_and(|last| metadata.primaries_of(&row.id) < last.primaries)
        };
        // A takeover either comes with its verdict, or makes a shard available again.
        let unavailable = metadata.shard_counts().unavailable;
        let has_takeovers = metadata.nodes().any(was_taken_over) || unavailable < self.unavailable;
        self.unavailable = unavailable;
        for row in metadata.nodes() {
            let primaries = metadata.primaries_of(&row.id);
            let last = self.servers.get(&row.id).filter(|last| last.incarnation == row.incarnation);
            let arrival = match last {
                // A down server may return at any moment, so its entry is kept up to date.
                _ if row.is_down() => Some(Arrival { at_ms: boot_ms, primaries }),
                None if is_new_leader => None,
                None => Some(Arrival { at_ms: boot_ms, primaries }),
                Some(last) if has_takeovers => last.arrival,
                // The difference stems from a plan. If a takeover goes unnoticed, the limit of two shares still holds.
                Some(last) => last.arrival.map(|arrival| Arrival {
                    primaries: (arrival.primaries + primaries).saturating_sub(last.primaries),
                    ..arrival
                }),
            };
            let server = Server { incarnation: row.incarnation, primaries, arrival };
            if last != Some(&server) {
                self.servers.insert(row.id.clone(), server);
            }
        }
    }
}
