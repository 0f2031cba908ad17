//! Names the keys of a shard independently of its id, which stands for fewer keys after each split.
//!
//! This module does not use the routing code, so that the checkers can detect its bugs.

use ruvector_cluster_protocol::hashing::{Cut, hash_of_key};
use ruvector_cluster_protocol::ids::ShardId;

/// The keys of one bootstrap shard whose hashes end in given bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeySet {
    origin: ShardId,
    mask: u64,
    bits: u64,
}

impl KeySet {
    /// Returns the keys of `shard`, which has `cuts`.
    #[must_use]
    pub fn of_shard(shard: ShardId, cuts: &[Cut]) -> Self {
        let whole = Self { origin: shard, mask: 0, bits: 0 };
        cuts.iter().rev().fold(whole, |set, cut| Self {
            origin: cut.from,
            mask: set.mask << 1 | 1,
            bits: set.bits << 1 | u64::from(set.origin == cut.into),
        })
    }

    /// Returns the set of only `key`, whose shard at bootstrap is `origin`.
    #[must_use]
    pub fn of_key(origin: ShardId, key: &str) -> Self {
        Self { origin, mask: u64::MAX, bits: hash_of_key(key) }
    }

    /// Whether the sets share a key. One of them then contains the other.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.origin == other.origin && self.separating_cut(other).is_none()
    }

    /// Returns the index of the cut that separates two sets of the same bootstrap shard, unless they overlap.
    pub(crate) fn separating_cut(self, other: Self) -> Option<usize> {
        let differing = (self.bits ^ other.bits) & self.mask & other.mask;
        (differing != 0).then(|| differing.trailing_zeros() as usize)
    }
}
