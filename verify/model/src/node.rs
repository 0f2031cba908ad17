//! A model data node: its process, its lease, and its part of each shard.

use std::collections::BTreeSet;
use std::sync::Arc;

use ruvector_cluster_data_node::replica::memory::MemoryCopy;
use ruvector_cluster_data_node::unstable::Lease;
use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{HeldShard, SplitReport};

use crate::copy::LocalCopy;

/// Number of data nodes.
pub(crate) const NODES: usize = 3;

/// The only shard at bootstrap. Split-off shards get the following ids.
pub(crate) const SHARD: ShardId = ShardId(0);

/// A node's progress in making a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Splitter {
    Idle,
    /// It waits for the undivided copy to close.
    Closing(Cut),
    /// The split-off copy is durable, and the undivided copy is not replaced yet. The node installs no assignments meanwhile.
    BetweenDiskSteps(Cut),
}

/// A data node.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Node {
    pub(crate) name: NodeId,
    /// Whether the node's primaries are fenced by copies. Otherwise they rely on its lease.
    pub(crate) is_fenced: bool,
    /// How far the node's clock is ahead of the model's time.
    pub(crate) ahead_ms: u64,
    /// The incarnation, or 0 while the node is stopped or has not registered.
    pub(crate) run: Incarnation,
    /// One entry for each shard that the scenario can have, by id.
    pub(crate) copies: Vec<Arc<LocalCopy>>,
    pub(crate) splitter: Splitter,
    /// The undivided copy that the disk may be rolled back to.
    pub(crate) snapshot: Option<MemoryCopy>,
    /// The incarnation that is on the disk, or 0.
    pub(crate) stored_run: Incarnation,
    /// The incarnation that is in the snapshot.
    pub(crate) snapshot_run: Incarnation,
    /// Identifies the store. A wipe increments it.
    pub(crate) store: u32,
    pub(crate) lease: Lease,
    /// The lease expiry that was last reported to the replicas.
    pub(crate) informed_until_ms: u64,
    pub(crate) installed: Revision,
    /// The revision that is being installed, and is not on disk yet.
    pub(crate) installing: Option<Revision>,
    /// The nodes that this node's failure detector suspects.
    pub(crate) suspects: BTreeSet<NodeId>,
    /// The time and the installed revision of the last heartbeat.
    pub(crate) beat: (u64, Revision),
}

impl Node {
    /// Creates a node that has never run.
    pub(crate) fn off(at: usize, name: Option<NodeId>, is_fenced: bool, shards: usize) -> Self {
        let name = name.unwrap_or_else(|| unreachable!("n{at} is a legal name"));
        Self {
            name,
            is_fenced,
            ahead_ms: 0,
            run: Incarnation(0),
            copies: (0..shards).map(|_| Arc::default()).collect(),
            splitter: Splitter::Idle,
            snapshot: None,
            stored_run: Incarnation(0),
            snapshot_run: Incarnation(0),
            store: 0,
            lease: Lease::default(),
            informed_until_ms: 0,
            installed: Revision(0),
            installing: None,
            suspects: BTreeSet::new(),
            beat: (0, Revision(0)),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.copies[0].replica.is_some()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.run > Incarnation(0)
    }

    /// Whether it is assigned as the primary of any shard.
    pub(crate) fn leads(&self) -> bool {
        self.copies.iter().any(|copy| copy.leads())
    }

    pub(crate) fn has_data(&self) -> bool {
        self.copies.iter().any(|copy| copy.disk.is_some())
    }

    pub(crate) fn has_queued_actions(&self) -> bool {
        self.copies.iter().any(|copy| !copy.queue.is_empty())
    }

    /// Replaces the disk by one that has at most an undivided copy.
    pub(crate) fn replace_disk(&mut self, mut undivided: Option<MemoryCopy>, stored_run: Incarnation) {
        for copy in self.copies.iter_mut().map(Arc::make_mut) {
            (copy.disk, copy.cuts) = (undivided.take(), Cuts::default());
        }
        self.stored_run = stored_run;
    }

    /// Returns the store id that the node registers with.
    pub(crate) fn store_id(&self) -> String {
        format!("{}-{}", self.name, self.store)
    }

    /// Returns the copies that the node lists in its heartbeats.
    pub(crate) fn held(&self) -> Vec<HeldShard> {
        self.copies.iter().zip(0..).filter_map(|(copy, id)| copy.held(ShardId(id))).collect()
    }

    /// Returns the cuts that the node lists in its heartbeats.
    pub(crate) fn split_report(&self) -> SplitReport {
        let divided = self.copies.iter().zip(0..).filter(|(copy, _)| !copy.cuts.is_empty());
        let mut report = SplitReport::default();
        report.cuts = divided.map(|(copy, id)| (ShardId(id), copy.cuts.clone())).collect();
        report
    }
}
