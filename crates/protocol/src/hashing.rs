//! Maps a key to its shard. The key's UTF-8 bytes are hashed with XXH64 (seed 0), and jump consistent hash turns the result into
//! a shard id. A partitioned collection hashes the key's [`Partition`] instead ([`follow_partitioned_cuts`]).
//!
//! Clients, data nodes and control nodes, in every language and version, must compute the same shard for a key.
//! `tests/data/hash_vectors.json` has test vectors computed by other implementations.
//!
//! A hash determines only the shard, not the nodes that store the shard. Clients look up those nodes in the shard map. The
//! consistent hash [`Ring`] plays no part in routing. The control nodes can optionally use the ring to place copies, and
//! measurements of placement use it as a baseline.
//!
//! For ports to other languages, this is XXH64 as pseudocode. Arithmetic wraps around at 2^64, `>>` shifts zeros in, `^` is
//! exclusive or, and `rotl` rotates left. "Left" in a condition means not yet consumed.
//!
//! ```text
//! P1 = 0x9E3779B185EBCA87    P2 = 0xC2B2AE3D27D4EB4F    P3 = 0x165667B19E3779F9
//! P4 = 0x85EBCA77C2B2AE63    P5 = 0x27D4EB2F165667C5
//!
//! round(acc, word) = rotl(acc + word * P2, 31) * P1
//!
//! xxh64(bytes):                                    seed = 0; words are little-endian on every machine
//!     if length(bytes) >= 32:
//!         a = seed + P1 + P2;  b = seed + P2;  c = seed;  d = seed - P1
//!         while 32 bytes are left:                 take four words w1, w2, w3, w4 of 8 bytes
//!             a = round(a, w1);  b = round(b, w2);  c = round(c, w3);  d = round(d, w4)
//!         acc = rotl(a, 1) + rotl(b, 7) + rotl(c, 12) + rotl(d, 18)
//!         for each lane of a, b, c, d, in this order:
//!             acc = (acc ^ round(0, lane)) * P1 + P4
//!     else:
//!         acc = seed + P5
//!     acc = acc + length(bytes)                    the whole length
//!     while 8 bytes are left:                      take a word of 8 bytes
//!         acc = rotl(acc ^ round(0, word), 27) * P1 + P4
//!     if 4 bytes are left:                         take a word of 4 bytes
//!         acc = rotl(acc ^ (word * P1), 23) * P2 + P3
//!     while a byte is left:                        take it
//!         acc = rotl(acc ^ (byte * P5), 11) * P1
//!     acc = (acc ^ (acc >> 33)) * P2
//!     acc = (acc ^ (acc >> 29)) * P3
//!     return acc ^ (acc >> 32)
//! ```
//!
//! For example, the key `vector-123` has the bytes `76 65 63 74 6f 72 2d 31 32 33`. `acc` starts as P5 + 10 =
//! `0x27d4eb2f165667cf`. The first 8 bytes form the word `0x312d726f74636576`, and `round(0, word)` is `0xd237af63ec2339e9`.
//! `acc` becomes `0x065827f6ef1de4a5` after that word, `0x06051810fce6b370` after the byte `0x32`, and `0xd0c6e86b7d634e8d` after
//! `0x33`. The hash is `0xcd304dedcf105e7f`.

mod cuts;
mod partition;
mod ring;
mod spread;

pub use cuts::{Cut, Cuts, MAX_CUTS, follow_cuts, follow_cuts_in};
pub use partition::{Partition, PartitionError, PartitionHash, Separator};
pub use ring::Ring;
pub(crate) use spread::parts_of_partition;
pub use spread::{CutSide, Lineage, follow_partitioned_cuts, shards_of_partition};

use twox_hash::XxHash64;

use crate::ids::ShardId;

/// The name of [`hash_of_key`] in the shard map.
pub const KEY_HASH: &str = "xxh64";
/// The name of [`jump_hash`] in the shard map.
pub const SHARD_HASH: &str = "jump";

/// Returns the XXH64 of the key's UTF-8 bytes, with seed 0.
pub fn hash_of_key(key: &str) -> u64 {
    XxHash64::oneshot(0, key.as_bytes())
}

/// Returns the shard of `key` before any split ([`follow_cuts`]). A `num_shards` of 0 is treated as 1.
pub fn shard_of_key(key: &str, num_shards: u32) -> ShardId {
    ShardId(jump_hash(hash_of_key(key), num_shards))
}

/// Computes the jump consistent hash (Lamping and Veach, 2014): a bucket below `buckets`. Adding the n-th bucket moves 1 in n
/// hashes. A `buckets` of 0 is treated as 1.
///
/// Each iteration depends on the previous one, so its latency determines the cost per key. The published code converts to an
/// integer and back in each iteration. This version stays in floating point with the same rounding; a test compares the two.
pub fn jump_hash(mut hash: u64, buckets: u32) -> u32 {
    // Adding 2^52 to a double in [1, 2^32) rounds it to an integer. Subtracting it again is exact.
    const ROUND: f64 = (1_u64 << 52) as f64;
    let buckets = f64::from(buckets.max(1));
    // The current bucket plus one.
    let mut after = 1.0_f64;
    loop {
        hash = hash.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let leap = (1_u64 << 31) as f64 / (hash >> 33).cast_signed().wrapping_add(1) as f64;
        let next = after * leap;
        if next >= buckets {
            // The result fits in a u32, since it was below `buckets` in the previous iteration.
            return (after - 1.0) as u32;
        }
        let (nearest, above) = (next + ROUND - ROUND, next + ROUND - (ROUND - 1.0));
        after = if nearest > next { nearest } else { above };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(serde::Deserialize)]
    struct Vector {
        key: String,
        xxh64: String,
        shard: BTreeMap<String, u32>,
    }

    #[derive(serde::Deserialize)]
    struct Vectors {
        vectors: Vec<Vector>,
    }

    #[test]
    fn all_published_vectors_hash_to_their_shards() {
        let text = include_str!("../tests/data/hash_vectors.json");
        let file: Vectors = serde_json::from_str(text).unwrap();
        assert_eq!(file.vectors.len(), 131);
        for vector in &file.vectors {
            assert_eq!(hash_of_key(&vector.key).to_string(), vector.xxh64, "{:?}", vector.key);
            assert_eq!(vector.shard.len(), 8);
            for (count, shard) in &vector.shard {
                let found = shard_of_key(&vector.key, count.parse().unwrap());
                assert_eq!(found, ShardId(*shard), "{:?} of {count}", vector.key);
            }
        }
    }

    /// The algorithm as published.
    fn published_jump_hash(mut key: u64, buckets: u32) -> u32 {
        let (mut b, mut j) = (-1_i64, 0_i64);
        while j < i64::from(buckets) {
            b = j;
            key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
            j = ((b + 1) as f64 * ((1_i64 << 31) as f64 / ((key >> 33) + 1) as f64)) as i64;
        }
        u32::try_from(b).unwrap()
    }

    #[test]
    fn jump_hash_matches_published_algorithm() {
        let sizes = [1, 2, 3, 7, 64, 1_000, 65_536, 1_000_000, 1 << 31, u32::MAX];
        let corners = [0, 1, u64::MAX, 1 << 33, (1 << 33) - 1, 0x9E37_79B9_7F4A_7C15];
        let spread = (0..20_000_u64).map(|i| i.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(17));
        for hash in spread.chain(corners) {
            for buckets in sizes {
                assert_eq!(
                    jump_hash(hash, buckets),
                    published_jump_hash(hash, buckets),
                    "{hash} of {buckets}"
                );
            }
        }
        assert_eq!(jump_hash(7, 0), 0);
    }

    /// Floating-point rounding matters for this hash: ports that use integer arithmetic get 48 (docs/reference/hashing.md).
    #[test]
    fn jump_hash_rounds_as_doubles_do() {
        assert_eq!(jump_hash(1_673_232_497_983_283_878, 64), 63);
    }

    #[test]
    fn new_bucket_only_gains_keys() {
        for hash in (0..2_000_u64).map(|i| i.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
            for buckets in 1..40 {
                let (before, after) = (jump_hash(hash, buckets), jump_hash(hash, buckets + 1));
                assert!(after == before || after == buckets, "{hash}: {before} -> {after} of {buckets} + 1");
            }
        }
    }

    #[test]
    fn zero_shards_count_as_one() {
        assert_eq!(shard_of_key("vector-123", 0), ShardId(0));
    }
}
