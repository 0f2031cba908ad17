//! What a model data node has of one shard: the copy on disk, the production `Replica`, and the pending requests.

use std::collections::{BTreeMap, VecDeque};

use ruvector_cluster_data_node::replica::memory::MemoryCopy;
use ruvector_cluster_data_node::replica::store::StoreAction;
use ruvector_cluster_data_node::replica::wire::Request;
use ruvector_cluster_data_node::replica::{self, CallId, OpId, Replica, Ticket, Value};
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, Position, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, HeldShard, Role};

use crate::attempts::Attempt;
use crate::ghost::{Began, Seen};
use crate::key::Key;

/// Identifies one shard on one node. Traces show shard 1 on node 2 as `n2/1`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CopyId {
    pub(crate) node: usize,
    pub(crate) shard: ShardId,
}

impl CopyId {
    /// Returns the id of another shard on the same node.
    pub(crate) fn sibling(self, shard: ShardId) -> Self {
        Self { shard, ..self }
    }
}

impl std::fmt::Debug for CopyId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "n{}/{}", self.node, self.shard)
    }
}

/// Identifies a call to another copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    pub(crate) copy: CopyId,
    pub(crate) run: Incarnation,
    pub(crate) call: CallId,
}

/// A request to another copy of the same shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PeerRequest {
    pub(crate) caller: Caller,
    pub(crate) to: CopyId,
    /// The receiver's incarnation, as the sender knows it. A node that is not fenced names none.
    pub(crate) named: Option<Incarnation>,
    /// The epoch of the last cut that the sender has made or closed for.
    pub(crate) cut: Epoch,
    pub(crate) body: Request,
}

/// The sender of a request that is waiting for the copy's response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Waiter {
    Node(Caller),
    /// A client, with what had been observed when it called. `value` is `None` for a read, and for a write of the key's probe.
    Client {
        key: Key,
        value: Option<Value>,
        if_stamp: Option<Position>,
        began: Began,
        attempt: Option<Attempt>,
    },
}

/// A read that the primary has admitted, and has not returned to the client yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Reading {
    pub(crate) key: Key,
    pub(crate) epoch: Epoch,
    pub(crate) began: Began,
    /// `None` until the store has been read.
    pub(crate) found: Option<Seen>,
}

/// A replica's read of stamps, whose result it has not received yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StampRead {
    pub(crate) op: OpId,
    pub(crate) keys: Vec<replica::Key>,
    /// Whether the disk has been read.
    pub(crate) is_done: bool,
    pub(crate) stamps: Option<Vec<Option<Position>>>,
}

/// An assignment, with its shard's cuts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Assigned {
    pub(crate) assignment: Assignment,
    pub(crate) cuts: Cuts,
}

/// A node's state for one shard, whether or not it holds a copy.
#[derive(Clone, Debug, Default, Hash)]
pub struct LocalCopy {
    /// `None` until the process has opened the shard.
    pub(crate) replica: Option<Replica>,
    /// What is on disk.
    pub(crate) disk: Option<MemoryCopy>,
    /// The cuts that the copy on disk has made.
    pub(crate) cuts: Cuts,
    /// The cuts that the store records when it next creates a copy.
    pub(crate) cuts_of_new_copy: Cuts,
    /// Actions that the store has not executed yet.
    pub(crate) queue: VecDeque<(OpId, StoreAction)>,
    /// The assignment that the replica has.
    pub(crate) assigned: Option<Assigned>,
    /// A newer assignment that waits for a cut.
    pub(crate) held_back: Option<Assigned>,
    /// Other copies' requests that wait for a cut, each with its deadline.
    pub(crate) awaiting_cut: Vec<(PeerRequest, u64)>,
    pub(crate) waiters: BTreeMap<Ticket, Waiter>,
    pub(crate) readings: Vec<Reading>,
    pub(crate) stamp_reads: Vec<StampRead>,
    last_ticket: u64,
}

impl LocalCopy {
    /// Whether the replica is assigned as the shard's primary.
    pub(crate) fn leads(&self) -> bool {
        self.assigned.as_ref().is_some_and(|assigned| assigned.assignment.role == Role::Primary)
    }

    /// Returns the newest assignment that the node has fetched.
    pub(crate) fn fetched(&self) -> Option<&Assigned> {
        self.held_back.as_ref().or(self.assigned.as_ref())
    }

    /// Returns the copy's entry in a heartbeat.
    pub(crate) fn held(&self, id: ShardId) -> Option<HeldShard> {
        let status = self.replica.as_ref().map(Replica::status).filter(|status| status.held)?;
        Some(HeldShard {
            id,
            epoch: status.position.epoch,
            position: status.position.n,
            filling: status.filling,
            begins: status.begins || self.held_back.is_some(),
            ..HeldShard::default()
        })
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
    pub(crate) fn found(&self, key: Key) -> Seen {
        let Some(copy) = &self.disk else { return Seen::default() };
        copy.writes
            .get(key.name())
            .map(|write| Seen { position: write.position, value: write.value.clone() })
            .unwrap_or_default()
    }
}
