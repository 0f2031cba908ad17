//! Tracks the data nodes that are ahead of the cluster, so that `GET /v1/health` can list them. Each heartbeat names the revision
//! of the assignments that the data node has. The node is *ahead* if that revision is higher than the revision of the control
//! nodes' state.
//!
//! A node that is ahead is a sign that the control nodes' disks were rolled back.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::HealthStatus::Degraded;
use ruvector_cluster_protocol::wire::operator::Finding;
use tokio::time::Instant;

use crate::health::Remedy;
use crate::text::some;

/// Long enough for an operator to see it. The node itself stops sending that revision when the cluster reaches it.
const RETAINED_FOR: Duration = Duration::from_secs(60);

/// Registered nodes whose heartbeats were recently rejected for their revision.
#[derive(Debug, Default)]
pub(crate) struct NodesAhead(Mutex<BTreeMap<NodeId, (Instant, Revision)>>);

impl NodesAhead {
    fn recent(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, Revision)>> {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.retain(|_, (at, _)| at.elapsed() < RETAINED_FOR);
        nodes
    }

    pub(super) fn observe(&self, node: &NodeId, installed: Revision) {
        self.recent().insert(node.clone(), (Instant::now(), installed));
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        let nodes = self.recent();
        nodes.first_key_value()?;
        let detail = format!(
            "data nodes report revisions that the cluster has not reached: {}; if the control nodes' disks were rolled back, \
             shards may be served from copies that lack acknowledged writes",
            some(nodes.iter().map(|(node, (_, revision))| format!("{node} ({revision})")))
        );
        let advice = "If the disks were rolled back, save a backup now and restore it: \
                      `cluster resume` then chooses the newest copies";
        Some(
            Finding::new(Degraded, "nodes_ahead", detail)
                .about(nodes.keys())
                .remedy(advice, "snapshot restore --help"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_named_for_a_while() {
        let ahead = NodesAhead::default();
        ahead.observe(&"d1".parse().unwrap(), Revision(70));
        assert!(ahead.finding().unwrap().detail.contains("not reached: d1 (70);"));
        tokio::time::advance(RETAINED_FOR).await;
        assert_eq!(ahead.finding(), None);
    }
}
