//! Reports how much memory and disk space the copies of each collection take, so that the leader can tell which copies fit on a node.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{CollectionDisk, CollectionMemory, HeldShard, MemoryReport};

use super::Collections;
use crate::copies::CopySize;
use crate::store::ShardStore;

/// A smaller copy says little about the disk space of larger ones, since fixed costs may dominate it.
const MIN_MEASURED_BYTES: u64 = 64 << 10;

impl<S: ShardStore> Collections<S> {
    /// Compares the `disk_bytes` of the `held` copies with their sizes. A copy that is being filled lacks its index, and is left out.
    pub(crate) fn disk_ratios(
        &self,
        held: &[HeldShard],
        disk_bytes: impl Fn(ShardId) -> Option<u64>,
    ) -> Vec<CollectionDisk> {
        let mut sums = BTreeMap::<CollectionId, (u64, u64)>::new();
        for copy in held.iter().filter(|copy| !copy.filling && copy.size_bytes >= MIN_MEASURED_BYTES) {
            let Some(bytes) = disk_bytes(copy.id) else { continue };
            let id = self.read().by_shard.get(&copy.id).copied().unwrap_or(CollectionId::DEFAULT);
            let (disk, size) = sums.entry(id).or_default();
            (*disk, *size) = (disk.saturating_add(bytes), *size + copy.size_bytes);
        }
        let entry = |(id, (disk, size)): (CollectionId, (u64, u64))| {
            CollectionDisk::new(id, Thousandths(disk.saturating_mul(Thousandths::ONE.0).div_ceil(size)))
        };
        sums.into_iter().map(entry).collect()
    }

    /// Adds the database's estimates for the `held` copies to `report`. A collection without rows is left out.
    pub(crate) fn report_memory(&self, held: &[HeldShard], report: &mut MemoryReport) {
        let (state, mut sizes) = (self.read(), BTreeMap::<CollectionId, CopySize>::new());
        for copy in held.iter().filter(|copy| copy.size_bytes > 0) {
            let id = state.by_shard.get(&copy.id).copied().unwrap_or(CollectionId::DEFAULT);
            let size = sizes.entry(id).or_default();
            (size.vectors, size.bytes) = (size.vectors + copy.vectors, size.bytes + copy.size_bytes);
        }
        let entry = |(id, size): (CollectionId, CopySize)| {
            let options =
                if id.is_default() { &self.options } else { state.by_id.get(&id)?.options.as_ref().ok()? };
            let ratio =
                S::memory_bytes(options, size).saturating_mul(Thousandths::ONE.0).div_ceil(size.bytes);
            Some(CollectionMemory::new(id, Thousandths(ratio)))
        };
        report.holds_copies = S::memory_bytes(&self.options, CopySize { vectors: 1, bytes: 1 }) > 0;
        if report.holds_copies {
            report.collections = sizes.into_iter().filter_map(entry).collect();
        }
    }
}
