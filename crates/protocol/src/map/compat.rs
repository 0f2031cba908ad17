//! The deprecated methods for a [`ShardMap`], which has only the shards from bootstrap.

use super::{CompactMap, MapCache};
use crate::wire::ShardMap;

impl MapCache {
    /// Like [`MapCache::install_full`]. The map has no split-off shards, so it does not replace a map of its generation that has
    /// some.
    #[deprecated(note = "use `install_full`")]
    pub fn install(&self, map: ShardMap) -> bool {
        self.install_full(map.into())
    }
}

impl CompactMap {
    /// Like [`CompactMap::from_full`], without split-off shards.
    #[deprecated(note = "use `from_full`")]
    pub fn from_wire(map: ShardMap) -> Self {
        Self::from_full(map.into())
    }

    /// Like [`CompactMap::to_full`], without the split-off shards.
    #[deprecated(note = "use `to_full`")]
    pub fn to_wire(&self) -> ShardMap {
        self.to_full().map
    }
}
