//! The keys of a run, their roles, and the acknowledged versions of each.
//!
//! Each shard has the same number of keys, all written once before measuring starts. The load repeatedly writes some of them. One
//! belongs to the writer that runs while the shard moves, and some to the clients whose history is checked. The rest never
//! change, so a search for one of them has exactly one right result.
//!
//! A value carries its version, which is unique per key. A key has at most one write in flight, except for the keys of the
//! history. The load stops writing a key once a write to it has an unknown outcome.

use ruvector_cluster_protocol::hashing::shard_of_key;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_witness::ledger::Ledger;
use serde_json::{Value, json};

/// Components of each vector.
pub(crate) const DIMENSIONS: usize = 128;
/// Keys per shard for the clients whose history is checked.
const HISTORY_KEYS: usize = 8;
/// The load writes one in this many keys.
const LIVE_IN: usize = 10;

/// The index of a key.
pub(crate) type KeyIndex = usize;

/// The number of independent directions that dominate a vector of [`Shape::Correlated`].
const LATENT_DIMENSIONS: u64 = 16;

/// The distribution of the vectors.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// All components are independent. No index has a useful recall on such vectors.
    Uniform,
    /// The vectors lie near a subspace of [`LATENT_DIMENSIONS`] dimensions.
    Correlated,
}

/// All keys.
pub(crate) struct Keys {
    names: Vec<String>,
    per_shard: usize,
    shape: Shape,
    pub(crate) ledger: Ledger<KeyIndex>,
}

impl Keys {
    /// Generates `per_shard` keys for each of `shards` shards.
    pub(crate) fn new(shards: u32, per_shard: usize) -> Self {
        let mut by_shard: Vec<Vec<String>> = vec![Vec::new(); shards as usize];
        let mut missing = by_shard.len() * per_shard;
        for n in 0_u64.. {
            if missing == 0 {
                break;
            }
            let name = format!("v{n}");
            let of_shard = &mut by_shard[shard_of_key(&name, shards).0 as usize];
            if of_shard.len() < per_shard {
                of_shard.push(name);
                missing -= 1;
            }
        }
        let names: Vec<String> = by_shard.into_iter().flatten().collect();
        Self { names, per_shard, shape: Shape::Uniform, ledger: Ledger::default() }
    }

    pub(crate) fn with_shape(self, shape: Shape) -> Self {
        Self { shape, ..self }
    }

    /// Returns the vector for a version of a key.
    pub(crate) fn vector(&self, key: KeyIndex, version: u32) -> Vec<f32> {
        vector_of(self.name(key), version, self.shape)
    }

    /// Returns the version in a vector, if the vector belongs to this key.
    pub(crate) fn version_of(&self, key: KeyIndex, vector: &[f32]) -> Option<u32> {
        let version = *vector.first()? as u32;
        (self.vector(key, version) == vector).then_some(version)
    }

    /// A point as `POST /v1/vectors` takes it.
    pub(crate) fn point(&self, key: KeyIndex, version: u32) -> Value {
        json!({"id": self.name(key), "vector": self.vector(key, version), "metadata": {"version": version}})
    }

    pub(crate) fn count(&self) -> usize {
        self.names.len()
    }

    /// Returns the number of shards.
    pub(crate) fn shards(&self) -> u32 {
        u32::try_from(self.names.len() / self.per_shard).unwrap_or(u32::MAX)
    }

    pub(crate) fn name(&self, key: KeyIndex) -> &str {
        &self.names[key]
    }

    pub(crate) fn shard(&self, key: KeyIndex) -> ShardId {
        ShardId(u32::try_from(key / self.per_shard).unwrap_or(u32::MAX))
    }

    /// The key that the writer of `shard` writes while it moves.
    pub(crate) fn moving(&self, shard: ShardId) -> KeyIndex {
        shard.0 as usize * self.per_shard
    }

    /// The keys of `shard` whose history is checked.
    pub(crate) fn history_keys(&self, shard: ShardId) -> std::ops::Range<KeyIndex> {
        let first = self.moving(shard) + 1;
        first..first + HISTORY_KEYS
    }

    /// Picks a key that the load writes, using the random number `choice`.
    pub(crate) fn live(&self, choice: usize) -> KeyIndex {
        let live = self.per_shard / LIVE_IN;
        let (shard, index) = (choice % self.shards() as usize, choice / self.shards() as usize % live);
        shard * self.per_shard + 1 + HISTORY_KEYS + index
    }

    /// Picks a key that never changes, using the random number `choice`.
    pub(crate) fn read_only(&self, choice: usize) -> KeyIndex {
        let first = 1 + HISTORY_KEYS + self.per_shard / LIVE_IN;
        let (shard, index) = (choice % self.shards() as usize, choice / self.shards() as usize);
        shard * self.per_shard + first + index % (self.per_shard - first)
    }
}

/// Returns the vector for a version of a key. Its components are small exact numbers, and the first one is the version.
pub(crate) fn vector_of(name: &str, version: u32, shape: Shape) -> Vec<f32> {
    // Seed with FNV-1a, then take one splitmix64 step per component.
    let seed = name
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    let component = |index: u64| {
        let mut mixed = seed.wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // Ten bits: exact as a float and as a decimal.
        ((mixed >> 54) as f32 - 512.0) / 64.0
    };
    let shaped = |index| match shape {
        Shape::Uniform => component(index),
        Shape::Correlated => component(index % LATENT_DIMENSIONS) + component(index).round() / 8.0,
    };
    let mut vector: Vec<f32> = (0..DIMENSIONS as u64).map(shaped).collect();
    // Exact below 2^24.
    vector[0] = version as f32;
    vector
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_lie_in_their_shards_and_have_one_use() {
        let keys = Keys::new(3, 100);
        assert_eq!((keys.count(), keys.shards()), (300, 3));
        for key in 0..keys.count() {
            assert_eq!(shard_of_key(keys.name(key), 3), keys.shard(key));
        }
        let live: std::collections::BTreeSet<_> = (0..1_000).map(|choice| keys.live(choice)).collect();
        let read_only: std::collections::BTreeSet<_> =
            (0..1_000).map(|choice| keys.read_only(choice)).collect();
        assert_eq!((live.len(), read_only.len()), (30, 3 * (100 - 9 - 10)));
        let history_keys = |shard| keys.history_keys(ShardId(shard));
        for other in (0..3).flat_map(|shard| history_keys(shard).chain([keys.moving(ShardId(shard))])) {
            assert!(!live.contains(&other) && !read_only.contains(&other));
        }
        assert!(live.is_disjoint(&read_only));
    }

    #[test]
    fn vector_encodes_its_key_and_version() {
        for shape in [Shape::Uniform, Shape::Correlated] {
            let keys = Keys::new(1, 100).with_shape(shape);
            let vector = keys.vector(7, 77);
            assert_eq!((keys.version_of(7, &vector), keys.version_of(8, &vector)), (Some(77), None));
            let through_json: Vec<f32> = serde_json::from_value(json!(vector)).unwrap();
            assert_eq!(through_json, vector);
        }
    }
}
