//! Maps a key to its shard after shards have split.
//!
//! A *cut* divides a shard's keys by one bit of their hash. The first cut on a key's path uses the lowest bit, the second cut the
//! next bit, and so on. Keys with a 0 stay in the shard, and keys with a 1 go to a new, *split-off* shard.
//! In a partitioned collection, that is the hash of the key's partition, unless the cut spreads that partition.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::spread::{HashedKey, first_shard};
use super::{CutSide, PartitionHash, Separator, hash_of_key, jump_hash};
use crate::ids::{CollectionId, Epoch, ShardId};

/// The maximum number of cuts that lead to one shard.
pub const MAX_CUTS: usize = 32;

/// One division of a shard. It is part of the Raft log and of data nodes' files, so its fields are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Cut {
    /// The shard that was divided. It keeps its id.
    pub from: ShardId,
    /// The split-off shard.
    pub into: ShardId,
    /// An epoch without a primary. The undivided shard had lower epochs, and both halves have higher ones.
    pub epoch: Epoch,
    /// The collection's separator, if it is partitioned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub separator: Option<Separator>,
    /// The hash of the partition whose keys the cut divides. All other partitions stay whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<PartitionHash>,
}

impl Cut {
    /// Creates a cut.
    pub fn new(from: ShardId, into: ShardId, epoch: Epoch) -> Self {
        Self { from, into, epoch, separator: None, spread: None }
    }

    /// Sets the collection's separator, and the partition that the cut spreads.
    #[must_use]
    pub fn partitioned(self, separator: Option<Separator>, spread: Option<PartitionHash>) -> Self {
        Self { separator, spread, ..self }
    }
}

/// The cuts that lead to a shard, oldest first. Both halves of a cut have the same list. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Cuts(Arc<[Cut]>);

impl Deref for Cuts {
    type Target = [Cut];

    fn deref(&self) -> &[Cut] {
        &self.0
    }
}

impl Cuts {
    /// Returns these cuts, followed by `cut`.
    #[must_use]
    pub fn with(&self, cut: Cut) -> Self {
        Self(self.iter().copied().chain([cut]).collect())
    }

    /// Returns the epoch of the last cut, which identifies it, or 0 if there is none.
    pub fn last_epoch(&self) -> Epoch {
        self.last().map_or(Epoch(0), |cut| cut.epoch)
    }

    /// Returns the shard that `shard` was split off from, if any.
    pub fn parent_of(&self, shard: ShardId) -> Option<ShardId> {
        self.iter().find(|cut| cut.into == shard).map(|cut| cut.from)
    }

    /// Whether `shard`, which has these cuts, has `key`. The key must belong to the shard that the first cut divided.
    pub fn leave_key_in(&self, shard: ShardId, key: &str) -> bool {
        self.first().is_none_or(|cut| self.lead_to(shard, HashedKey::new(key, cut.separator)))
    }

    /// Whether `shard`, which has these cuts, has `key`, which may be any text. The shard belongs to the partitioned
    /// `collection`, which was created with `num_shards` shards.
    pub fn routes_key_to(
        &self,
        shard: ShardId,
        (collection, num_shards): (CollectionId, u32),
        separator: Separator,
        key: &str,
    ) -> bool {
        let hashed = HashedKey::new(key, Some(separator));
        separator.partition_of(key).is_ok()
            && first_shard(collection, hashed.partition, num_shards) == self.origin_of(shard)
            && self.lead_to(shard, hashed)
    }

    /// Whether the cut after these gives `key` to the split-off shard, in a collection without partitions.
    pub fn next_moves(&self, key: &str) -> bool {
        self.next_moves_by(key, None, None)
    }

    /// Whether the cut after these gives `key` to the split-off shard, if that cut has `separator` and `spread`.
    pub fn next_moves_by(
        &self,
        key: &str,
        separator: Option<Separator>,
        spread: Option<PartitionHash>,
    ) -> bool {
        HashedKey::new(key, separator).moves(self.len(), spread)
    }

    /// Returns the shard that had the keys of `shard` before any cut.
    fn origin_of(&self, shard: ShardId) -> ShardId {
        self.first().map_or(shard, |cut| cut.from)
    }

    fn sides(&self, shard: ShardId) -> impl Iterator<Item = CutSide> {
        let next_shards = self.iter().skip(1).map(|cut| cut.from).chain([shard]);
        self.iter()
            .zip(next_shards)
            .map(|(cut, next)| CutSide { split_off: next == cut.into, spread: cut.spread })
    }

    fn lead_to(&self, shard: ShardId, key: HashedKey<'_>) -> bool {
        self.sides(shard).enumerate().all(|(depth, side)| key.moves(depth, side.spread) == side.split_off)
    }
}

#[inline]
pub(super) fn bit(hash: u64, depth: usize) -> bool {
    depth < MAX_CUTS && hash >> depth & 1 == 1
}

/// Returns the shard of `key`. `split_off(shard, n)` returns the shard that was split off from `shard` when that had `n` cuts.
#[inline]
pub fn follow_cuts(
    key: &str,
    num_shards: u32,
    split_off: impl Fn(ShardId, usize) -> Option<ShardId>,
) -> ShardId {
    follow_cuts_in(CollectionId::DEFAULT, key, num_shards, split_off)
}

/// Like [`follow_cuts`], for a key of `collection`, which was created with `num_shards` shards and without partitions.
#[inline]
pub fn follow_cuts_in(
    collection: CollectionId,
    key: &str,
    num_shards: u32,
    split_off: impl Fn(ShardId, usize) -> Option<ShardId>,
) -> ShardId {
    let hash = hash_of_key(key);
    let mut shard = ShardId(collection.0.saturating_add(jump_hash(hash, num_shards)));
    for depth in 0..MAX_CUTS {
        let Some(into) = split_off(shard, depth) else { break };
        if bit(hash, depth) {
            shard = into;
        }
    }
    shard
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn routing_and_the_check_of_a_copy_agree_with_the_documented_examples() {
        let keys = ["vector-74", "vector-28", "vector-297", "vector-123"];
        let mut shards = BTreeMap::from([(ShardId(8), Cuts::default())]);
        for (from, into, expected) in
            [(8, 64, [8, 8, 64, 64]), (8, 65, [8, 65, 64, 64]), (64, 66, [8, 65, 64, 66])]
        {
            let (from, into) = (ShardId(from), ShardId(into));
            let cuts = shards[&from].with(Cut::new(from, into, Epoch(into.0.into())));
            shards.extend([(from, cuts.clone()), (into, cuts)]);
            for (key, expected) in keys.into_iter().zip(expected.map(ShardId)) {
                assert_eq!(follow_cuts(key, 64, |shard, n| Some(shards[&shard].get(n)?.into)), expected);
                for (shard, cuts) in &shards {
                    assert_eq!(cuts.leave_key_in(*shard, key), *shard == expected, "{key} in {shard}");
                }
            }
        }
    }
}
