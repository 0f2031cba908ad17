//! Stores which copies of a data node have an index that is not ready for searches, and notices when one makes progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{FullHeartbeat, IndexBacklog};
use serde::{Deserialize, Serialize};

use super::Liveness;

/// The copies of one node whose index is not ready.
pub(super) type Backlogs = Arc<BTreeMap<ShardId, Backlog>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Backlog {
    rows: u64,
    /// Only a new minimum counts as progress, so a wait ends even if writes keep outrunning the index.
    lowest_rows: u64,
}

impl Liveness {
    /// Records the backlogs of the shards below `id_bound`. Returns the shards whose index has made progress.
    pub(crate) fn observe_indexes(
        &mut self,
        node: &NodeId,
        beat: &FullHeartbeat,
        id_bound: u32,
    ) -> Vec<ShardId> {
        let lease = self.nodes.get_mut(node).filter(|lease| lease.incarnation == beat.incarnation);
        let Some(lease) = lease.filter(|lease| lease.indexes.is_some() || beat.index_backlogs.is_some())
        else {
            return Vec::new();
        };
        let before = lease.indexes.take().unwrap_or_default();
        let entry = |&IndexBacklog { shard, rows, .. }: &IndexBacklog| {
            let lowest_rows = before.get(&shard).map_or(rows, |known| known.lowest_rows.min(rows));
            (shard, Backlog { rows, lowest_rows })
        };
        let listed = beat.index_backlogs.iter().flatten().filter(|backlog| backlog.shard.0 < id_bound);
        let now: BTreeMap<_, _> = listed.map(entry).collect();
        let has_progressed = |(shard, known): &(&ShardId, &Backlog)| {
            now.get(shard).is_none_or(|backlog| backlog.lowest_rows < known.lowest_rows)
        };
        let progressed = before.iter().filter(has_progressed).map(|(shard, _)| *shard).collect();
        lease.indexes = Some(Arc::new(now));
        progressed
    }

    /// Returns whether the node's searches need an index.
    pub(crate) fn needs_indexes(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|lease| lease.indexes.is_some())
    }

    /// Returns the number of rows that the node's index of `shard` lacks, unless it is ready.
    pub(crate) fn index_backlog(&self, node: &NodeId, shard: ShardId) -> Option<u64> {
        Some(self.nodes.get(node)?.indexes.as_ref()?.get(&shard)?.rows)
    }
}
