//! Remembers the data nodes that are ahead of the cluster (see `admission/rollback.rs`), and the nodes that they stop.
//!
//! Nothing here is replicated. A refused node keeps registering, so a new leader soon learns of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use tokio::time::Instant;

use crate::engine::health::issue::Issue;
use crate::engine::health::rolled_back;

/// Long enough for an operator to see it, and for a refused node to restart.
const RETAINED_FOR: Duration = Duration::from_secs(60);

/// Bounds the memory that made-up node names can use.
const MAX_RETAINED: usize = 10_000;

/// The nodes whose registrations or heartbeats were recently rejected for being ahead.
#[derive(Debug, Default)]
pub(crate) struct NodesAhead(Mutex<BTreeMap<NodeId, Ahead>>);

#[derive(Debug)]
struct Ahead {
    at: Instant,
    /// What the cluster lacks, such as "revision 70".
    evidence: String,
    /// The nodes that must not serve because of this.
    stopped: BTreeSet<NodeId>,
}

impl NodesAhead {
    fn recent(&self) -> MutexGuard<'_, BTreeMap<NodeId, Ahead>> {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.retain(|_, ahead| ahead.at.elapsed() < RETAINED_FOR);
        nodes
    }

    /// Records that `node` is ahead, and that the nodes in `stopped` must not serve.
    pub(crate) fn observe(&self, node: &NodeId, evidence: String, mut stopped: BTreeSet<NodeId>) {
        let mut nodes = self.recent();
        match nodes.remove(node) {
            Some(earlier) => stopped.extend(earlier.stopped),
            None if nodes.len() >= MAX_RETAINED => return,
            None => tracing::warn!(%node, evidence, "a data node has seen a state that this cluster lacks"),
        }
        nodes.insert(node.clone(), Ahead { at: Instant::now(), evidence, stopped });
    }

    /// Forgets that the registration of `node` was refused: it has come back with another disk.
    pub(crate) fn forget_refusal(&self, node: &NodeId) {
        self.recent().retain(|id, ahead| id != node || ahead.stopped.is_empty());
    }

    /// Returns a node that is ahead, and because of which `node` must not serve.
    pub(crate) fn stopping(&self, node: &NodeId) -> Option<NodeId> {
        self.recent().iter().find(|(_, ahead)| ahead.stopped.contains(node)).map(|(id, _)| id.clone())
    }

    pub(crate) fn finding(&self) -> Option<Issue> {
        let nodes = self.recent();
        let stopped = nodes.values().flat_map(|ahead| &ahead.stopped).collect();
        let evidence = nodes.iter().map(|(node, ahead)| (node, ahead.evidence.as_str())).collect();
        rolled_back::nodes_ahead(&evidence, &stopped)
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::wire::HealthStatus::Unavailable;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_named_and_stops_its_peers_for_a_while() {
        let (ahead, [d1, d2]) = (NodesAhead::default(), ["d1", "d2"].map(|id| NodeId::new(id).unwrap()));
        ahead.observe(&d1, "revision 70".to_owned(), BTreeSet::new());
        assert!(ahead.finding().unwrap().detail.contains("lacks: d1 (revision 70);"));
        assert_eq!(ahead.stopping(&d2), None);
        ahead.observe(&d1, "revision 70".to_owned(), BTreeSet::from([d2.clone()]));
        assert_eq!((ahead.finding().unwrap().status, ahead.stopping(&d2)), (Unavailable, Some(d1)));
        tokio::time::advance(RETAINED_FOR).await;
        assert_eq!((ahead.finding(), ahead.stopping(&d2)), (None, None));
    }
}
