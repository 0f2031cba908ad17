//! The split-off shards of a cached map, and the cuts that lead to them.

use std::collections::BTreeMap;

use crate::ids::ShardId;

/// The shards that have taken part in a split.
#[derive(Clone, Debug, Default)]
pub(super) struct Splits {
    /// The row index and the parent of each split-off shard. Their ids may have gaps.
    pub(super) split_off: BTreeMap<ShardId, (usize, ShardId)>,
    /// For each cut that leads to a shard, the shard that it split off.
    paths: BTreeMap<ShardId, Vec<ShardId>>,
}

impl Splits {
    pub(super) fn add(&mut self, from: ShardId, into: ShardId, row: usize) {
        let path = [self.path(from), &[into]].concat();
        self.paths.extend([(from, path.clone()), (into, path)]);
        self.split_off.insert(into, (row, from));
    }

    #[inline]
    pub(super) fn path(&self, shard: ShardId) -> &[ShardId] {
        self.paths.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Returns the size in bytes, excluding allocator overhead.
    pub(super) fn bytes(&self) -> usize {
        let paths =
            self.paths.values().map(|path| size_of::<(ShardId, Vec<ShardId>)>() + size_of_val(&path[..]));
        paths.sum::<usize>() + self.split_off.len() * size_of::<(ShardId, usize, ShardId)>()
    }
}
