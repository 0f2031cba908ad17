//! Computes the size above which a shard splits. The coordinator, health and what-if plans all use these rules.
//!
//! A search visits every shard, so a collection should have few. With `split_auto`, its `split_bytes` applies only
//! until it has as many shards as eligible nodes. From then on, a shard may take about a tenth of a node.
//!
//! Invariant: a split can't be undone, so nothing temporary lowers a limit. The limits ignore free space and the
//! watermarks, and a node that has not reported yet counts as unlimited.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::Intent;

use super::{LeaderView, MemoryRatios};
use crate::metadata::collections::CollectionRow;
use crate::metadata::{Metadata, NodeRow, ShardRow};

/// A shard with fewer keys is not split automatically, since its halves would be uneven.
pub(crate) const MIN_KEYS: u64 = 1_000;
/// This many shards of the largest size fill a node's memory, or its `capacity_bytes`.
const SHARDS_PER_NODE: u64 = 10;
/// The same for its disk, of which indexes, garbage and the halves of a split take about half.
const SHARDS_PER_DISK: u64 = 2 * SHARDS_PER_NODE;
/// The lowest limit that a node's size results in, so that a mistyped size can't shatter a collection.
const MIN_NODE_LIMIT_BYTES: u64 = 64 << 20;

/// When the shards of one collection split for their size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SplitRule {
    /// The limit while the collection has fewer than `early_shards` shards. At most `bytes`.
    early_bytes: u64,
    early_shards: usize,
    bytes: u64,
}

impl SplitRule {
    /// Returns the rule for a cluster of these `nodes`, or `None` if the collection doesn't split by size.
    pub(crate) fn of<'a>(
        state: &Metadata,
        view: &LeaderView,
        ratios: &MemoryRatios,
        collection: &CollectionRow,
        nodes: impl Iterator<Item = &'a NodeRow>,
    ) -> Option<Self> {
        let split_bytes = collection.settings.split_bytes.filter(|_| !collection.is_dropped)?;
        if !collection.settings.split_auto {
            return Some(Self { early_bytes: split_bytes, early_shards: 0, bytes: split_bytes });
        }
        let limit_on = |node: &NodeRow| {
            if !view.nodes.contains_key(&node.id) {
                return u64::MAX;
            }
            let report = view.report(&node.id);
            // Memory counts even without `holds_copies`, since a sidecar's program usually has its index there.
            let memory = report.limits.memory.as_ref();
            let limits = [
                memory.map(|memory| ratios.size_bytes(collection.id, memory.total_bytes / SHARDS_PER_NODE)),
                report.disk_total_bytes.map(|bytes| bytes / SHARDS_PER_DISK),
                node.capacity_bytes.map(|bytes| bytes / SHARDS_PER_NODE),
            ];
            limits.into_iter().flatten().min().map_or(split_bytes, |bytes| bytes.max(MIN_NODE_LIMIT_BYTES))
        };
        let is_eligible = |node: &&NodeRow| node.capacity.0 > 0 && state.exclusion(collection.id, node).is_none();
        let mut limits: Vec<u64> = nodes.filter(is_eligible).map(limit_on).collect();
        // The median, so that one small node doesn't split the shards of all others.
        let middle = limits.len().checked_sub(1)? / 2;
        let bytes = *limits.select_nth_unstable(middle).1;
        Some(Self { early_bytes: split_bytes.min(bytes), early_shards: limits.len(), bytes })
    }

    /// Returns the limit for the largest of a collection's `shards` shards.
    pub(crate) fn limit_bytes(self, shards: usize) -> u64 {
        if shards < self.early_shards { self.early_bytes } else { self.bytes }
    }
}

/// The size above which a shard splits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SplitLimit {
    pub(crate) bytes: u64,
    /// Names the limit in a sentence.
    pub(crate) name: &'static str,
}

/// The current limits of all shards.
pub(crate) struct SplitLimits<'a> {
    state: &'a Metadata,
    rules: BTreeMap<CollectionId, SplitRule>,
    /// The largest shards of each collection, one for each shard that it lacks.
    early: BTreeSet<ShardId>,
}

impl<'a> SplitLimits<'a> {
    pub(crate) fn new(state: &'a Metadata, view: &LeaderView) -> Self {
        let mut limits = Self { state, rules: BTreeMap::new(), early: BTreeSet::new() };
        let ratios = view.memory_ratios(state);
        // A down node counts until its copies are rebuilt, so that a restart changes no limit.
        let stays = |node: &&NodeRow| {
            matches!(node.intent, Intent::Schedulable | Intent::Maintenance)
                && (!node.is_down() || state.copies_of(&node.id) > 0)
        };
        let nodes: Vec<&NodeRow> = state.nodes().filter(stays).collect();
        for collection in state.collections() {
            if let Some(rule) = SplitRule::of(state, view, &ratios, &collection, nodes.iter().copied()) {
                limits.rules.insert(collection.id, rule);
                limits.choose_early(view, collection.id, rule.early_shards);
            }
        }
        limits
    }

    fn choose_early(&mut self, view: &LeaderView, collection: CollectionId, wanted: usize) {
        let state = self.state;
        let (splitting, mut others): (Vec<&ShardRow>, Vec<&ShardRow>) =
            state.shards_in(collection).take(wanted).partition(|row| state.split_of(row.id).is_some());
        let lacking = wanted.saturating_sub(others.len() + 2 * splitting.len());
        if lacking > 0 {
            let size_bytes = |row: &ShardRow| Some(view.held(row.primary.as_ref()?, row.id)?.size_bytes);
            others.sort_by_cached_key(|row| Reverse(size_bytes(row)));
            self.early.extend(others.iter().take(lacking).map(|row| row.id));
        }
    }

    /// Returns `None` if the shard doesn't split for its size.
    pub(crate) fn of(&self, shard: ShardId) -> Option<SplitLimit> {
        let rule = self.rules.get(&self.state.collection_of(shard))?;
        let bytes = if self.early.contains(&shard) { rule.early_bytes } else { rule.bytes };
        let is_setting = self.state.split_policy_of(shard).bytes == Some(bytes);
        Some(SplitLimit { bytes, name: if is_setting { "split_bytes" } else { "the limit of split_auto" } })
    }
}
