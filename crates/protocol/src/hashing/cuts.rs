//! Maps a key to its shard after shards have split.
//!
//! A *cut* divides a shard's keys by one bit of their hash. The first cut on a key's path uses the lowest bit, the second cut the
//! next bit, and so on. Keys with a 0 stay in the shard, and keys with a 1 go to a new, *split-off* shard.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{hash_of_key, jump_hash};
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
}

impl Cut {
    /// Creates a cut.
    pub fn new(from: ShardId, into: ShardId, epoch: Epoch) -> Self {
        Self { from, into, epoch }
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
        if self.is_empty() {
            return true;
        }
        let (hash, next_shards) = (hash_of_key(key), self.iter().skip(1).map(|cut| cut.from).chain([shard]));
        self.iter()
            .zip(next_shards)
            .enumerate()
            .all(|(depth, (cut, next))| bit(hash, depth) == (next == cut.into))
    }

    /// Whether the cut after these gives `key` to the split-off shard.
    pub fn next_moves(&self, key: &str) -> bool {
        bit(hash_of_key(key), self.len())
    }
}

fn bit(hash: u64, depth: usize) -> bool {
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

/// Like [`follow_cuts`], for a key of `collection`, which was created with `num_shards` shards.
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
