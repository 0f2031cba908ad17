//! Compares a data node's reported memory with the setting `memory_watermark`. The planner, migrations,
//! splits and health all use these rules. A node that reports no memory has no limit.
//!
//! Caveat: a copy's size is a lower bound for its memory, since it excludes indexes.

use ruvector_cluster_protocol::ids::NodeId;

use super::LeaderView;
use crate::metadata::{Metadata, ShardRow};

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

    /// Returns how many more bytes of copies fit, or `None` if memory doesn't limit them.
    pub(crate) fn left_bytes(self) -> Option<u64> {
        (self.holds_copies || self.is_over()).then(|| self.watermark_bytes.saturating_sub(self.used_bytes))
    }
}

impl LeaderView {
    pub(crate) fn memory_use(&self, state: &Metadata, node: &NodeId) -> Option<MemoryUse> {
        let report = self.liveness.limits_of(node).memory?;
        let watermark = u128::from(report.total_bytes) * u128::from(state.memory_watermark().0) / 1_000;
        Some(MemoryUse {
            used_bytes: report.total_bytes.saturating_sub(report.available_bytes),
            total_bytes: report.total_bytes,
            watermark_bytes: u64::try_from(watermark).unwrap_or(u64::MAX),
            holds_copies: report.holds_copies,
        })
    }

    /// Returns a node of the shard that lacks the memory for a split, which holds the shard twice.
    pub(crate) fn node_without_memory<'a>(
        &self,
        state: &Metadata,
        shard: &'a ShardRow,
    ) -> Option<&'a NodeId> {
        shard.full_copies().find(|node| {
            let needed = self.held(node, shard.id).map_or(0, |held| held.size_bytes).max(1);
            self.memory_use(state, node).and_then(MemoryUse::left_bytes).is_some_and(|left| left < needed)
        })
    }
}
