//! The keys that clients use: a few per shard, found by hashing candidate keys.
//!
//! *Shared* keys are written by all clients and never deleted, so a linearizability checker can check them by value alone. *Own*
//! keys are written and deleted by a single client, so their possible values are known without such a checker.

use ruvector_cluster_check::key_set::KeySet;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::hashing::{hash_of_key, shard_of_key};
use ruvector_cluster_protocol::ids::ShardId;

/// A key with its shard and owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlacedKey {
    /// Its shard at bootstrap.
    pub shard: ShardId,
    /// The key.
    pub key: Key,
    /// The only client that writes the key, or `None` for a shared key.
    pub owner: Option<u32>,
}

impl PlacedKey {
    /// Whether `keys` contains this key.
    #[must_use]
    pub fn is_in(&self, keys: KeySet) -> bool {
        keys.overlaps(KeySet::of_key(self.shard, &self.key))
    }
}

/// Returns four shared keys for every shard. After two levels of splits, each part has one of them.
#[must_use]
pub fn shared_for_splits(num_shards: u32) -> Vec<PlacedKey> {
    let find = |(shard, quarter)| {
        let fits = |key: &String| shard_of_key(key, num_shards) == shard && hash_of_key(key) % 4 == quarter;
        Some(PlacedKey { shard, key: (0..u64::MAX).map(|n| format!("k{n}")).find(fits)?.into(), owner: None })
    };
    (0..num_shards)
        .flat_map(|shard| (0..4).map(move |quarter| (ShardId(shard), quarter)))
        .filter_map(find)
        .collect()
}

/// Returns `each` shared keys for every shard, sorted.
#[must_use]
pub fn shared(num_shards: u32, each: usize) -> Vec<PlacedKey> {
    spread("k", None, num_shards, each)
}

/// Returns `each` keys of client `owner` for every shard, sorted.
#[must_use]
pub fn own(num_shards: u32, each: usize, owner: u32) -> Vec<PlacedKey> {
    spread(&format!("own{owner}-"), Some(owner), num_shards, each)
}

fn spread(prefix: &str, owner: Option<u32>, num_shards: u32, each: usize) -> Vec<PlacedKey> {
    let mut left = vec![each; num_shards as usize];
    let mut found = Vec::new();
    let mut n = 0_u64;
    while left.iter().any(|left| *left > 0) {
        let key = format!("{prefix}{n}");
        let shard = shard_of_key(&key, num_shards);
        if let Some(left) = left.get_mut(shard.0 as usize).filter(|left| **left > 0) {
            *left -= 1;
            found.push(PlacedKey { shard, key: key.into(), owner });
        }
        n += 1;
    }
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_has_its_keys() {
        let keys = shared(7, 3);
        assert_eq!(keys.len(), 21);
        assert!(keys.iter().all(|key| shard_of_key(&key.key, 7) == key.shard && key.owner.is_none()));
        assert!((0..7).all(|shard| keys.iter().filter(|key| key.shard.0 == shard).count() == 3));
    }
}
