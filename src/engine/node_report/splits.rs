//! What a data node has reported about splits.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{DominantPartition, HalvesReport, HeartbeatRequest, SplitReport};
use serde::{Deserialize, Serialize};

use crate::engine::metadata::Metadata;

/// The reports of one incarnation that can split its copies.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReportedSplits {
    /// The cuts of its copies, as of its last full heartbeat. They don't change while the cluster is suspended.
    #[serde(deserialize_with = "super::by_shard::<_, Cuts, _>")]
    pub(crate) cuts: Arc<BTreeMap<ShardId, Cuts>>,
    pub(crate) halves: Option<HalvesReport>,
    /// The entries of its last heartbeat for shards of partitioned collections, sorted by shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dominant: Vec<DominantPartition>,
    /// The boot clock time at which `halves` last changed.
    pub(crate) changed_ms: u64,
}

impl ReportedSplits {
    pub(super) fn new(report: SplitReport, state: &Metadata, received_ms: u64) -> Self {
        let mut dominant = report.dominant;
        dominant.retain(|entry| state.separator_of(entry.shard).is_some());
        dominant.sort_by_key(|entry| entry.shard);
        dominant.dedup_by_key(|entry| entry.shard);
        dominant.shrink_to_fit();
        Self {
            dominant,
            cuts: Arc::new(report.cuts.into_iter().collect()),
            halves: report.halves,
            changed_ms: received_ms,
        }
    }

    pub(crate) fn dominant(&self, shard: ShardId) -> Option<DominantPartition> {
        self.dominant.binary_search_by_key(&shard, |entry| entry.shard).ok().map(|index| self.dominant[index])
    }

    pub(super) fn inherit(&mut self, previous: Option<&Self>, beat: &HeartbeatRequest) {
        if beat.partial {
            self.cuts = previous.map(|known| known.cuts.clone()).unwrap_or_default();
        }
        if let Some(known) = previous.filter(|known| known.halves == self.halves) {
            self.changed_ms = known.changed_ms;
        }
    }
}
