//! Which copies of a data node have an index that is not ready for searches, and which of those make progress.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::IndexBacklog;
use serde::{Deserialize, Serialize};

/// The copies of one node whose index is not ready.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Backlogs(
    #[serde(deserialize_with = "super::by_shard::<_, Backlog, _>")] BTreeMap<ShardId, Backlog>,
);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) rows: u64,
    /// Only a new minimum counts as progress, so a wait ends even if writes keep outrunning the index.
    lowest_rows: u64,
    /// If the copy can be searched without its index: when this report arrived, on the boot clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scans_at_ms: Option<u64>,
    /// Present while the index is fetched from another copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) received_bytes: Option<u64>,
}

impl Backlogs {
    /// Retains the backlogs of the shards below `id_bound`.
    pub(super) fn new(listed: &[IndexBacklog], id_bound: u32, received_ms: u64) -> Self {
        let entry = |&IndexBacklog { shard, rows, scans, received_bytes, .. }: &IndexBacklog| {
            (
                shard,
                Backlog {
                    rows,
                    lowest_rows: rows,
                    scans_at_ms: scans.then_some(received_ms),
                    received_bytes,
                },
            )
        };
        Self(listed.iter().filter(|backlog| backlog.shard.0 < id_bound).map(entry).collect())
    }

    pub(super) fn inherit(&mut self, previous: &Self) {
        for (shard, backlog) in &mut self.0 {
            // Writes raise the backlog during a transfer, so the minimum counts from its end.
            if let Some(known) = previous.0.get(shard).filter(|known| known.received_bytes.is_none()) {
                backlog.lowest_rows = backlog.lowest_rows.min(known.lowest_rows);
            }
        }
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<&Backlog> {
        self.0.get(&shard)
    }

    /// Iterates over the shards whose index has become ready, has reached a new minimum, or was being fetched.
    pub(crate) fn progressed_since(&self, previous: &Self) -> impl Iterator<Item = ShardId> {
        let has_progressed = |(shard, known): &(&ShardId, &Backlog)| {
            known.received_bytes.is_some()
                || self.0.get(shard).is_none_or(|backlog| backlog.lowest_rows < known.lowest_rows)
        };
        previous.0.iter().filter(has_progressed).map(|(shard, _)| *shard)
    }
}
