//! Chooses the keys that clients write, and tracks which of them a split may have separated.
//!
//! A run divides a shard at most [`MAX_DEPTH`] times. Each round has one key for each of the smallest possible shards, so the clients
//! reach every shard. Key number `n` is in the bootstrap shard `n % SHARDS`, and the lowest bits of its hash are `n / SHARDS`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ruvector_cluster_protocol::hashing::{hash_of_key, shard_of_key};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;

use crate::cluster::SHARDS;

/// The maximum number of cuts that lead to a shard.
pub(crate) const MAX_DEPTH: usize = 3;
/// The number of keys per round.
pub(crate) const KEYS: usize = (SHARDS as usize) << MAX_DEPTH;

/// Returns a round's keys with their shards at bootstrap. The history uses those, so that a split does not divide a key's history.
pub(crate) fn keys_of(round: u32) -> Vec<(String, ShardId)> {
    let mut candidates = (0_u64..).map(|n| format!("s{round}-{n}"));
    let find = |n: usize| {
        let (shard, bits) = (ShardId(n as u32 % SHARDS), n as u64 / u64::from(SHARDS));
        let fits =
            |key: &String| shard_of_key(key, SHARDS) == shard && hash_of_key(key) % (1 << MAX_DEPTH) == bits;
        Some((candidates.find(fits)?, shard))
    };
    (0..KEYS).filter_map(find).collect()
}

/// Returns the numbers of the keys in `shard`. They are the same in every round.
pub(crate) fn keys_in(map: &CompactMap, shard: ShardId) -> Vec<usize> {
    let keys = keys_of(0);
    (0..KEYS).filter(|n| map.shard_of_key(&keys[*n].0) == shard).collect()
}

/// For each key, an upper bound on the number of cuts that lead to its shard. Clones share it.
#[derive(Clone)]
pub(crate) struct Depths(Arc<[AtomicUsize]>);

impl Depths {
    pub(crate) fn new() -> Self {
        Self((0..KEYS).map(|_| AtomicUsize::new(0)).collect())
    }

    /// Raises the bound of `keys`. Call this before requesting their split.
    pub(crate) fn raise(&self, keys: &[usize], depth: usize) {
        for key in keys {
            self.0[*key].fetch_max(depth, Ordering::SeqCst);
        }
    }

    /// Returns the keys that have certainly been in the same shard as `key` until now, including `key`.
    pub(crate) fn together_with(&self, key: usize) -> impl Iterator<Item = usize> {
        let step = (SHARDS as usize) << self.0[key].load(Ordering::SeqCst);
        (key % step..KEYS).step_by(step)
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::hashing::follow_cuts;

    use super::*;

    #[test]
    fn keys_are_spread_evenly_and_stay_together_until_a_cut() {
        let (keys, depths) = (keys_of(3), Depths::new());
        for depth in 0..=MAX_DEPTH {
            let split_off =
                |shard: ShardId, cuts| (cuts < depth).then(|| ShardId(shard.0 + (SHARDS << cuts)));
            let shard_of = |key: usize| follow_cuts(&keys[key].0, SHARDS, split_off);
            for key in 0..KEYS {
                depths.raise(&[key], depth);
                let together: Vec<usize> =
                    (0..KEYS).filter(|other| shard_of(*other) == shard_of(key)).collect();
                assert_eq!(together.len(), 1 << (MAX_DEPTH - depth));
                assert_eq!(depths.together_with(key).collect::<Vec<_>>(), together);
            }
        }
    }
}
