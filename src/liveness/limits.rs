//! What data nodes have reported to the leader for the settings `memory_watermark` and `min_in_sync`.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{FullHeartbeat, MemoryReport};
use serde::{Deserialize, Serialize};

use super::Liveness;

/// The values in an incarnation's last heartbeat. The default stands for no heartbeat yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReportedLimits {
    pub(crate) memory: Option<MemoryReport>,
    pub(crate) ignores_min_in_sync: bool,
}

impl Liveness {
    pub(crate) fn observe_limits(&mut self, node: &NodeId, beat: &FullHeartbeat) {
        if let Some(lease) = self.nodes.get_mut(node).filter(|lease| lease.incarnation == beat.incarnation) {
            lease.limits = ReportedLimits {
                memory: beat.memory.clone().filter(|memory| memory.total_bytes > 0),
                ignores_min_in_sync: !beat.enforces_min_in_sync,
            };
        }
    }

    pub(crate) fn limits_of(&self, node: &NodeId) -> &ReportedLimits {
        static UNKNOWN: ReportedLimits = ReportedLimits { memory: None, ignores_min_in_sync: false };
        self.nodes.get(node).map_or(&UNKNOWN, |lease| &lease.limits)
    }
}
