//! Decides which keys a copy of a partitioned collection has (docs/reference/hashing.md).
//!
//! A copy of another collection checks only its cuts, since every sender computes the same first shard for a key. Here, a sender
//! that doesn't know partitions would compute another one. So the copy checks each key's whole route.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::hashing::{Cut, Cuts, PartitionHash, Separator};
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::cutting::has_key;

/// The fields of a partitioned collection's record that route its keys. They never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Partitioning {
    collection: CollectionId,
    num_shards: u32,
    pub(crate) separator: Separator,
}

impl Partitioning {
    /// Returns `None` for a collection without partitions.
    pub fn of(record: &CollectionRecord) -> Option<Self> {
        Some(Self {
            collection: record.id,
            num_shards: record.num_shards,
            separator: record.partition_separator?,
        })
    }
}

/// Whether a copy of `shard` that has made `cuts` may serve `key`.
pub(crate) fn is_routed_to(
    shard: ShardId,
    cuts: &Cuts,
    partitioning: Option<Partitioning>,
    key: &str,
) -> bool {
    match partitioning.filter(|_| !is_on(Mutant::RouteUnchecked)) {
        Some(Partitioning { collection, num_shards, separator }) => {
            cuts.routes_key_to(shard, (collection, num_shards), separator, key)
        }
        None => has_key(shard, cuts, key),
    }
}

/// How a cut divides keys. Halves are built by it before the cut is committed. The default is for a collection without partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CutRule {
    pub(crate) separator: Option<Separator>,
    pub(crate) spread: Option<PartitionHash>,
}

impl CutRule {
    /// Returns the rule of a committed cut.
    pub fn of(cut: Cut) -> Self {
        Self { separator: cut.separator, spread: cut.spread }
    }

    /// Whether the cut after `cuts` gives `key` to the split-off shard.
    pub fn moves(self, cuts: &Cuts, key: &str) -> bool {
        cuts.next_moves_by(key, self.separator, self.spread)
    }
}
