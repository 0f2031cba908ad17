//! Routes the keys and the partitions of a partitioned collection.
//!
//! The hash of a key's partition chooses its first shard, and its side of each cut. So a partition stays in one shard, until a
//! cut *spreads* it. Such a cut divides that one partition by the hashes of its keys.
//!
//! Invariant: each key is in one shard, and a request for its partition reaches that shard exactly once, from any older map.
//! `map/partition_tests.rs` has that property.

use serde::{Deserialize, Serialize};

use super::cuts::bit;
use super::{MAX_CUTS, PartitionHash, Separator, hash_of_key, jump_hash};
use crate::ids::{CollectionId, ShardId};

/// A key, with the hash that routes it through all cuts that don't spread its partition.
#[derive(Clone, Copy)]
pub(super) struct HashedKey<'a> {
    key: &'a str,
    pub(super) partition: PartitionHash,
}

impl<'a> HashedKey<'a> {
    /// A key without a partition counts as its own, which is how a collection without partitions routes.
    pub(super) fn new(key: &'a str, separator: Option<Separator>) -> Self {
        let name = separator.and_then(|separator| separator.partition_of(key).ok());
        Self { key, partition: PartitionHash::of(name.unwrap_or(key)) }
    }

    /// Whether a cut after `depth` others gives the key to the split-off shard.
    pub(super) fn moves(self, depth: usize, spread: Option<PartitionHash>) -> bool {
        let hash = if spread == Some(self.partition) { hash_of_key(self.key) } else { self.partition.0 };
        bit(hash, depth)
    }
}

/// The half of a cut that leads to a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CutSide {
    /// Whether it is the split-off half.
    pub split_off: bool,
    /// The partition that the cut spreads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<PartitionHash>,
}

impl CutSide {
    /// Whether this half of a cut after `depth` others gets any keys of `partition`.
    fn takes(self, partition: PartitionHash, depth: usize) -> bool {
        self.spread == Some(partition) || bit(partition.0, depth) == self.split_off
    }
}

/// Says which partitions a shard can have, without a map or any shard ids. Backups store it, so its fields are fixed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lineage {
    /// The number of shards that the collection was created with.
    pub num_shards: u32,
    /// Which of those the shard comes from, counted from 0.
    pub bucket: u32,
    /// The shard's side of each cut since, oldest first.
    pub sides: Vec<CutSide>,
}

impl Lineage {
    /// Whether the shard can have keys of `partition`.
    pub fn may_hold(&self, partition: PartitionHash) -> bool {
        jump_hash(partition.0, self.num_shards) == self.bucket
            && all_take(self.sides.iter().copied(), partition)
    }
}

/// Whether keys of `partition` can take all of `sides`, which begin with a shard's first cut.
fn all_take(sides: impl Iterator<Item = CutSide>, partition: PartitionHash) -> bool {
    sides.enumerate().all(|(depth, side)| side.takes(partition, depth))
}

/// Returns the shard of `partition` before any cut.
pub(super) fn first_shard(collection: CollectionId, partition: PartitionHash, num_shards: u32) -> ShardId {
    ShardId(collection.0.saturating_add(jump_hash(partition.0, num_shards)))
}

/// Like [`follow_cuts_in`](super::follow_cuts_in), for a partitioned collection. `cut_at(shard, n)` returns the split-off shard
/// and the `spread` of the cut that divided `shard` when that had `n` cuts.
///
/// A key without a partition gets a shard too, whose copies refuse it. [`Separator::partition_of`] checks a key.
pub fn follow_partitioned_cuts(
    collection: CollectionId,
    key: &str,
    num_shards: u32,
    separator: Separator,
    cut_at: impl Fn(ShardId, usize) -> Option<(ShardId, Option<PartitionHash>)>,
) -> ShardId {
    let key = HashedKey::new(key, Some(separator));
    let mut shard = first_shard(collection, key.partition, num_shards);
    for depth in 0..MAX_CUTS {
        let Some((into, spread)) = cut_at(shard, depth) else { break };
        if key.moves(depth, spread) {
            shard = into;
        }
    }
    shard
}

/// Returns the shards that can have keys of `partition`, sorted by id. It visits only the cuts that lead to them. `cut_at` is as
/// for [`follow_partitioned_cuts`].
pub fn shards_of_partition(
    collection: CollectionId,
    partition: PartitionHash,
    num_shards: u32,
    cut_at: impl Fn(ShardId, usize) -> Option<(ShardId, Option<PartitionHash>)>,
) -> Vec<ShardId> {
    parts_of_partition(first_shard(collection, partition, num_shards), 0, partition, cut_at)
}

/// Returns the shards that now have the keys of `partition` which `shard` had after `cut_count` cuts, sorted by id.
pub(crate) fn parts_of_partition(
    shard: ShardId,
    cut_count: usize,
    partition: PartitionHash,
    cut_at: impl Fn(ShardId, usize) -> Option<(ShardId, Option<PartitionHash>)>,
) -> Vec<ShardId> {
    let (mut parts, mut pending) = (Vec::new(), vec![(shard, cut_count)]);
    while let Some((shard, depth)) = pending.pop() {
        match cut_at(shard, depth).filter(|_| depth < MAX_CUTS) {
            None => parts.push(shard),
            Some((into, spread)) if spread == Some(partition) => {
                pending.extend([(shard, depth + 1), (into, depth + 1)]);
            }
            Some((into, _)) => pending.push((if bit(partition.0, depth) { into } else { shard }, depth + 1)),
        }
    }
    parts.sort_unstable();
    parts
}
