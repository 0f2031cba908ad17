//! The split-off shards of a cached map, and the cuts that lead to them.

use std::collections::BTreeMap;

use crate::hashing::{CutSide, PartitionHash};
use crate::ids::ShardId;

/// The shards that have taken part in a split.
#[derive(Clone, Debug, Default)]
pub(super) struct Splits {
    /// The row index and the parent of each split-off shard. Their ids may have gaps.
    pub(super) split_off: BTreeMap<ShardId, (usize, ShardId)>,
    /// For each cut that leads to a shard, the shard that it split off.
    paths: BTreeMap<ShardId, Vec<ShardId>>,
    /// The partition that a cut spreads, by its split-off shard. Routing in a collection without partitions never reads it.
    pub(super) spreads: BTreeMap<ShardId, PartitionHash>,
}

impl Splits {
    pub(super) fn add(&mut self, from: ShardId, into: ShardId, spread: Option<PartitionHash>, row: usize) {
        let path = [self.path(from), &[into]].concat();
        self.paths.extend([(from, path.clone()), (into, path)]);
        self.split_off.insert(into, (row, from));
        self.spreads.extend(spread.map(|partition| (into, partition)));
    }

    #[inline]
    pub(super) fn path(&self, shard: ShardId) -> &[ShardId] {
        self.paths.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Returns the split-off shard and the spread partition of the cut that divided `shard` when that had `depth` cuts.
    pub(super) fn cut_at(&self, shard: ShardId, depth: usize) -> Option<(ShardId, Option<PartitionHash>)> {
        let into = self.path(shard).get(depth)?;
        Some((*into, self.spreads.get(into).copied()))
    }

    /// Returns the shard that had the keys of `shard` before any cut, and their side of each cut since.
    pub(super) fn trace(&self, shard: ShardId) -> (ShardId, Vec<CutSide>) {
        let (mut origin, mut sides) = (shard, Vec::new());
        for into in self.path(shard).iter().rev() {
            let parent = self.split_off.get(into).filter(|_| *into == origin).map(|(_, from)| *from);
            sides.push(CutSide { split_off: parent.is_some(), spread: self.spreads.get(into).copied() });
            origin = parent.unwrap_or(origin);
        }
        sides.reverse();
        (origin, sides)
    }

    /// Returns the size in bytes, excluding allocator overhead.
    pub(super) fn bytes(&self) -> usize {
        let paths =
            self.paths.values().map(|path| size_of::<(ShardId, Vec<ShardId>)>() + size_of_val(&path[..]));
        paths.sum::<usize>()
            + self.split_off.len() * size_of::<(ShardId, usize, ShardId)>()
            + self.spreads.len() * size_of::<(ShardId, PartitionHash)>()
    }
}
