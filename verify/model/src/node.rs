//! A model data node: its disk, the production `Replica` of its copy, its lease, and its pending requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ruvector_cluster_data_node::agent::Lease;
use ruvector_cluster_data_node::replica::memory::MemoryCopy;
use ruvector_cluster_data_node::replica::store::StoreAction;
use ruvector_cluster_data_node::replica::{CallId, OpId, Replica, Ticket, Value};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, HeldShard, Role};

use crate::ghost::{Began, Seen};

/// The model's only shard.
pub(crate) const SHARD: ShardId = ShardId(0);

/// The key that is written and read.
pub(crate) const KEY: &str = "k";

/// The sender of a request that is waiting for the node's response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Waiter {
    Node {
        from: usize,
        run: Incarnation,
        call: CallId,
    },
    /// A client, with its key, the value to write, and what had been observed when it called.
    Client {
        key: &'static str,
        value: Option<Value>,
        began: Began,
    },
}

/// A read that the primary has admitted, and has not returned to the client yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Reading {
    pub(crate) epoch: Epoch,
    pub(crate) began: Began,
    /// `None` until the store has been read.
    pub(crate) found: Option<Seen>,
}

/// A data node.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Node {
    pub(crate) name: NodeId,
    /// Whether the node runs the current build, whose primaries are fenced by copies. Otherwise it runs a released build.
    pub(crate) is_fenced: bool,
    /// How far the node's clock is ahead of the model's time.
    pub(crate) ahead_ms: u64,
    /// The incarnation, or 0 while the node is stopped or has not registered.
    pub(crate) run: Incarnation,
    pub(crate) replica: Option<Replica>,
    /// What is on disk.
    pub(crate) disk: Option<MemoryCopy>,
    /// The state that the disk may be rolled back to.
    pub(crate) snapshot: Option<MemoryCopy>,
    /// The incarnation that is on the disk, or 0.
    pub(crate) stored_run: Incarnation,
    /// The incarnation that is in the snapshot.
    pub(crate) snapshot_run: Incarnation,
    /// Identifies the store. A wipe increments it.
    pub(crate) store: u32,
    /// Actions that the store has not executed yet.
    pub(crate) queue: VecDeque<(OpId, StoreAction)>,
    pub(crate) lease: Lease,
    /// The lease expiry that was last reported to the replica.
    pub(crate) informed_until_ms: u64,
    pub(crate) installed: Revision,
    /// The revision that is being installed, and is not on disk yet.
    pub(crate) installing: Option<Revision>,
    pub(crate) assignment: Option<Assignment>,
    pub(crate) waiters: BTreeMap<Ticket, Waiter>,
    pub(crate) readings: Vec<Reading>,
    /// The nodes that this node's failure detector suspects.
    pub(crate) suspects: BTreeSet<NodeId>,
    last_ticket: u64,
    /// The time and the installed revision of the last heartbeat.
    pub(crate) beat: (u64, Revision),
}

impl Node {
    /// Creates a node that has never run.
    pub(crate) fn off(at: usize, name: Option<NodeId>, is_fenced: bool) -> Self {
        let name = name.unwrap_or_else(|| unreachable!("n{at} is a legal name"));
        Self {
            name,
            is_fenced,
            ahead_ms: 0,
            run: Incarnation(0),
            replica: None,
            disk: None,
            snapshot: None,
            stored_run: Incarnation(0),
            snapshot_run: Incarnation(0),
            store: 0,
            queue: VecDeque::new(),
            lease: Lease::default(),
            informed_until_ms: 0,
            installed: Revision(0),
            installing: None,
            assignment: None,
            waiters: BTreeMap::new(),
            readings: Vec::new(),
            suspects: BTreeSet::new(),
            last_ticket: 0,
            beat: (0, Revision(0)),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.replica.is_some()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.run > Incarnation(0)
    }

    /// Whether it is assigned as the shard's primary.
    pub(crate) fn leads(&self) -> bool {
        self.is_on() && self.assignment.as_ref().is_some_and(|assignment| assignment.role == Role::Primary)
    }

    /// Returns the store id that the node registers with.
    pub(crate) fn store_id(&self) -> String {
        format!("{}-{}", self.name, self.store)
    }

    /// Returns the copies that the node lists in its heartbeats.
    pub(crate) fn held(&self) -> Vec<HeldShard> {
        let status = self.replica.as_ref().map(Replica::status).filter(|status| status.held);
        let held = |status: ruvector_cluster_data_node::replica::Status| HeldShard {
            id: SHARD,
            epoch: status.position.epoch,
            position: status.position.n,
            filling: status.filling,
            begins: status.begins,
            ..HeldShard::default()
        };
        status.map(held).into_iter().collect()
    }

    pub(crate) fn wait(&mut self, waiter: Waiter) -> Ticket {
        if self.waiters.is_empty() {
            // Restart the numbering, so that equivalent states get the same fingerprint.
            self.last_ticket = 0;
        }
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.waiters.insert(ticket, waiter);
        ticket
    }

    /// Returns the key's last write on disk. The model never deletes keys.
    pub(crate) fn found(&self, key: &str) -> Seen {
        let Some(copy) = &self.disk else { return Seen::default() };
        copy.writes
            .get(key)
            .map(|write| Seen { position: write.position, value: write.value.clone() })
            .unwrap_or_default()
    }
}
