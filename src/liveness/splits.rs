//! What data nodes have reported to the leader about splits.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{FullHeartbeat, HalvesReport};
use serde::{Deserialize, Serialize};

use super::Liveness;

/// The reports of one incarnation that can split its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReportedSplits {
    /// The cuts of its copies, as of its last full heartbeat. They don't change while the cluster is suspended.
    pub(crate) cuts: Arc<BTreeMap<ShardId, Cuts>>,
    pub(crate) halves: Option<HalvesReport>,
    /// The boot clock time at which `halves` last changed.
    pub(crate) changed_ms: u64,
}

impl Liveness {
    pub(crate) fn observe_splits(&mut self, node: &NodeId, beat: &FullHeartbeat, now_ms: u64) {
        let lease = self.nodes.get_mut(node).filter(|lease| lease.incarnation == beat.incarnation);
        let (Some(lease), Some(report)) = (lease, &beat.splits) else { return };
        let known = lease
            .splits
            .get_or_insert_with(|| ReportedSplits { changed_ms: now_ms, ..ReportedSplits::default() });
        if !beat.partial {
            known.cuts = Arc::new(report.cuts.iter().cloned().collect());
        }
        if known.halves != report.halves {
            (known.halves, known.changed_ms) = (report.halves.clone(), now_ms);
        }
    }

    /// Returns the node's reports, or `None` unless it is known to be able to split.
    pub(crate) fn splits_of(&self, node: &NodeId) -> Option<&ReportedSplits> {
        self.nodes.get(node)?.splits.as_ref()
    }
}
