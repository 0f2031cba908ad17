//! Tracks the data nodes that are *ahead* of the cluster: they have seen a state that the control nodes lack.
//! That happens if the control nodes' disks were rolled back.
//!
//! The outdated state may name the wrong primaries, in-sync sets and cuts. So the leader refuses to register
//! a node that is ahead. It also refuses the nodes that share a shard with it, whose older copies would
//! otherwise take over. A restore then chooses the newest copies.
//!
//! Nothing here is replicated. A refused node keeps registering, so a new leader soon learns of it.
//!
//! Caveat: a heartbeat that is ahead may come from a faulty node. It is reported, but stops no other node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Unavailable};
use ruvector_cluster_protocol::wire::SeenState;
use ruvector_cluster_protocol::wire::operator::Finding;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::error::{ApiError, Code};
use crate::health::Remedy;
use crate::metadata::{Metadata, RejectionCode, ShardRow};
use crate::text::some;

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
    pub(super) fn observe(&self, node: &NodeId, evidence: String, mut stopped: BTreeSet<NodeId>) {
        let mut nodes = self.recent();
        match nodes.remove(node) {
            Some(earlier) => stopped.extend(earlier.stopped),
            None if nodes.len() >= MAX_RETAINED => return,
            None => tracing::warn!(%node, evidence, "a data node has seen a state that this cluster lacks"),
        }
        nodes.insert(node.clone(), Ahead { at: Instant::now(), evidence, stopped });
    }

    /// Returns a node that is ahead, and because of which `node` must not serve.
    pub(super) fn stopping(&self, node: &NodeId) -> Option<NodeId> {
        self.recent().iter().find(|(_, ahead)| ahead.stopped.contains(node)).map(|(id, _)| id.clone())
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        let nodes = self.recent();
        nodes.first_key_value()?;
        let stopped: BTreeSet<&NodeId> = nodes.values().flat_map(|ahead| &ahead.stopped).collect();
        let (status, effect) = if stopped.is_empty() {
            (Degraded, "shards may be served from copies that lack acknowledged writes".to_owned())
        } else {
            (Unavailable, format!("these nodes keep their copies, but serve nothing: {}", some(stopped)))
        };
        let detail = format!(
            "the control nodes' disks seem to be rolled back, because data nodes have seen changes that the \
             cluster lacks: {}; {effect}",
            some(nodes.iter().map(|(node, ahead)| format!("{node} ({})", ahead.evidence)))
        );
        let advice = "Don't force primaries or empty any data node. Restart the control nodes with their \
                      up-to-date disks, if those exist. Otherwise save a backup now and restore it: \
                      `cluster resume` then chooses the newest copies";
        Some(
            Finding::new(status, "nodes_ahead", detail)
                .about(nodes.keys())
                .remedy(advice, "snapshot restore --help"),
        )
    }
}

/// Describes the part of `seen` that `state` lacks, if any.
fn evidence(state: &Metadata, seen: &SeenState) -> Option<String> {
    let is_own = seen.cluster_id.as_ref() == Some(&state.founded()?.cluster_id);
    match seen.last_split_off.filter(|shard| is_own && state.has_lost_split(*shard)) {
        Some(shard) => Some(format!("split-off shard {shard}")),
        None => Some(format!("revision {}", state.lost_revision(seen.state_id.as_ref()?)?)),
    }
}

/// Refuses the registration of a node that is ahead, or that shares a shard with such a node.
pub(super) async fn check_registration(
    app: &App,
    node: &NodeId,
    seen: Option<&SeenState>,
) -> Result<(), ApiError> {
    // A new leader may not have applied everything yet, so only a linearizable read is proof.
    if let Some(seen) = seen.filter(|seen| evidence(&app.published(), seen).is_some()) {
        let state = Box::pin(app.read_linearizable()).await?;
        if let Some(evidence) = evidence(&state, seen) {
            let shards = state.shards_of(node).filter_map(|shard| state.shard(shard));
            app.nodes_ahead.observe(node, evidence, shards.flat_map(ShardRow::copies).cloned().collect());
            return Err(refusal(node));
        }
    }
    // A node that was refused has come back with another disk.
    app.nodes_ahead.recent().retain(|id, ahead| id != node || ahead.stopped.is_empty());
    app.nodes_ahead.stopping(node).map_or(Ok(()), |ahead| Err(refusal(&ahead)))
}

fn refusal(ahead: &NodeId) -> ApiError {
    let detail = format!(
        "the control nodes were rolled back: they lack changes that data node {ahead} has seen. Keep this \
         node's data directory, and follow `ruvector-cluster health`"
    );
    ApiError::new(Code::Conflict, detail)
}

/// Returns the error that makes a running data node stop serving, and register again.
pub(crate) fn end_of_session() -> ApiError {
    let detail = "the control nodes were rolled back: stop serving, and register again";
    ApiError::new(Code::Rejected(RejectionCode::StaleIncarnation), detail)
}

#[cfg(test)]
mod tests {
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
