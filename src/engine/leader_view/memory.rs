//! Compares a data node's reported memory with the setting `memory_watermark`. The planner, migrations,
//! splits and health all use these rules. A node that reports no memory has no limit.
//!
//! A copy's memory is its size times a *ratio*, which nodes report for each collection. Indexes raise it, and quantization lowers
//! it. Caveat: the ratio is an estimate, and a node that has no copy of a collection yet may turn out to have a higher one.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Thousandths};

use super::LeaderView;
use crate::engine::metadata::{Metadata, ShardRow};

/// A node's use of its memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryUse {
    pub(crate) used_bytes: u64,
    pub(crate) total_bytes: u64,
    watermark_bytes: u64,
    holds_copies: bool,
}

impl MemoryUse {
    /// Whether the node has reached the watermark.
    pub(crate) fn is_over(self) -> bool {
        self.used_bytes >= self.watermark_bytes
    }

    /// Whether the node has also used half of the reserve above the watermark.
    pub(crate) fn is_critical(self) -> bool {
        self.used_bytes >= self.watermark_bytes.midpoint(self.total_bytes)
    }

    /// Returns how many more bytes of copies fit, or `None` if memory doesn't limit them. Negative above the watermark.
    pub(crate) fn left_bytes(self) -> Option<i64> {
        let left = || {
            i64::try_from(self.watermark_bytes).unwrap_or(i64::MAX).saturating_sub_unsigned(self.used_bytes)
        };
        (self.holds_copies || self.is_over()).then(left)
    }
}

/// The highest ratio that a live node reports for each collection.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryRatios(BTreeMap<CollectionId, Thousandths>);

impl MemoryRatios {
    pub(crate) fn of(&self, collection: CollectionId) -> Option<Thousandths> {
        self.0.get(&collection).copied()
    }

    /// Returns the size of a copy that takes `memory_bytes`.
    pub(super) fn size_bytes(&self, collection: CollectionId, memory_bytes: u64) -> u64 {
        let ratio = self.0.get(&collection).unwrap_or(&Thousandths::ONE);
        memory_bytes.saturating_mul(Thousandths::ONE.0) / ratio.0.max(1)
    }
}

/// Multiplies `bytes` by a ratio, if there is one.
pub(crate) fn scaled(bytes: u64, ratio: Option<Thousandths>) -> u64 {
    ratio.map_or(bytes, |ratio| bytes.saturating_mul(ratio.0).div_ceil(Thousandths::ONE.0))
}

impl LeaderView {
    pub(crate) fn memory_use(&self, state: &Metadata, node: &NodeId) -> Option<MemoryUse> {
        let report = self.report(node).limits.memory.as_ref()?;
        let watermark = u128::from(report.total_bytes) * u128::from(state.memory_watermark().0) / 1_000;
        Some(MemoryUse {
            used_bytes: report.total_bytes.saturating_sub(report.available_bytes),
            total_bytes: report.total_bytes,
            watermark_bytes: u64::try_from(watermark).unwrap_or(u64::MAX),
            holds_copies: report.holds_copies,
        })
    }

    pub(crate) fn memory_ratios(&self, state: &Metadata) -> MemoryRatios {
        let mut ratios = BTreeMap::new();
        let live = state.nodes().filter(|row| !row.is_down());
        let reports = live.filter_map(|row| self.report(&row.id).limits.memory.as_ref());
        for entry in reports.flat_map(|report| &report.collections) {
            let highest = ratios.entry(entry.id).or_insert(entry.ratio);
            *highest = entry.ratio.max(*highest);
        }
        MemoryRatios(ratios)
    }

    /// Returns the memory that a copy takes on its node, by that node's own ratio.
    fn memory_of_copy(&self, state: &Metadata, node: &NodeId, shard: &ShardRow) -> u64 {
        let collection = state.collection_of(shard.id);
        let mut entries = self.report(node).limits.memory.iter().flat_map(|report| &report.collections);
        let ratio = entries.find(|entry| entry.id == collection).map(|entry| entry.ratio);
        scaled(self.held(node, shard.id).map_or(0, |held| held.size_bytes), ratio)
    }

    /// Returns a node of the shard that lacks the memory for a split, which holds the shard twice.
    pub(crate) fn node_without_memory<'a>(
        &self,
        state: &Metadata,
        shard: &'a ShardRow,
    ) -> Option<&'a NodeId> {
        shard.full_copies().find(|node| {
            let left = self.memory_use(state, node).and_then(MemoryUse::left_bytes);
            left.is_some_and(|left| i128::from(left) < self.memory_of_copy(state, node, shard).max(1).into())
        })
    }
}
