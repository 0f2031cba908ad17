//! Names a fixed set of a collection's key hashes, and finds the shards that have them now.

use std::fmt;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use serde::{Deserialize, Serialize};

/// The key hashes that a shard had after a number of cuts. Failovers, moves and later cuts don't change that set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Piece {
    /// The shard.
    pub shard: ShardId,
    /// The number of cuts that led to it.
    pub cuts: usize,
}

impl Piece {
    /// Returns the shards that together have exactly the piece's keys. Returns `None` if `collection` has no such piece in `map`,
    /// which may be older than the piece.
    pub fn shards(&self, map: &CompactMap, collection: CollectionId) -> Option<Vec<ShardId>> {
        if map.collection_of(self.shard) != Some(collection) || map.cut_count(self.shard) < self.cuts {
            return None;
        }
        let parts = map.parts_of(self.shard, self.cuts);
        // A shard is listed again if one of the later cuts created it.
        parts.iter().skip(1).all(|part| *part != self.shard).then_some(parts)
    }
}

impl fmt::Display for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.shard, self.cuts)
    }
}
