//! Detects the data nodes that are *ahead* of the cluster: they have seen a state that the control nodes lack.
//! That happens if the control nodes' disks were rolled back.
//!
//! The outdated state may name the wrong primaries, in-sync sets and cuts. So the leader refuses to register
//! a node that is ahead. It also refuses the nodes that share a shard with it, whose older copies would
//! otherwise take over. A restore then chooses the newest copies.
//!
//! A state that merely lags looks the same. So only a state that a quorum has confirmed since the request arrived is proof.
//!
//! Caveat: a heartbeat that is ahead may come from a faulty node. It is reported, but stops no other node.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{HeartbeatRequest, SeenState};

use super::Refusal;
use crate::engine::metadata::{Metadata, ShardRow};

/// Describes the part of `seen` that `state` lacks, if any.
pub(crate) fn evidence(state: &Metadata, seen: &SeenState) -> Option<String> {
    let is_own = seen.cluster_id.as_ref() == Some(&state.founded()?.cluster_id);
    let cut = seen.last_split_off.filter(|_| is_own).and_then(|shard| lost_cut(state, shard));
    cut.or_else(|| Some(format!("revision {}", state.lost_revision(seen.state_id.as_ref()?)?)))
}

/// Describes the cut that created `split_off`, if `state` lacks it.
pub(crate) fn lost_cut(state: &Metadata, split_off: ShardId) -> Option<String> {
    state.has_lost_split(split_off).then(|| format!("split-off shard {split_off}"))
}

/// Returns the nodes that must not serve while `ahead` is ahead: those with a copy of one of its shards.
pub(crate) fn nodes_to_stop(state: &Metadata, ahead: &NodeId) -> BTreeSet<NodeId> {
    let shards = state.shards_of(ahead).filter_map(|shard| state.shard(shard));
    shards.flat_map(ShardRow::copies).cloned().collect()
}

/// Returns the refusal of a registration because of the node `ahead`.
pub(crate) fn refusal(ahead: &NodeId) -> Refusal {
    Refusal::Conflict(format!(
        "the control nodes were rolled back: they lack changes that data node {ahead} has seen. Keep this \
         node's data directory, and follow `ruvector-cluster health`"
    ))
}

/// Returns the revision that the heartbeat counts as installed.
///
/// # Errors
/// If the cluster has not reached the `installed_revision`. Otherwise the node would count as up to date forever, and get leases
/// for shards of which it is no longer the primary.
pub(crate) fn installed_revision(
    state: &Metadata,
    node: &NodeId,
    heartbeat: &HeartbeatRequest,
) -> Result<Revision, Refusal> {
    let (installed, current) = (heartbeat.installed_revision, state.revision());
    let is_registered = state.node(node).is_some_and(|row| row.incarnation == heartbeat.incarnation);
    if installed <= current || !is_registered || state.is_suspended() {
        // The revision may be from before a restore. Such a node has to get the 404 or 409 that makes it register, and the suspended
        // cluster needs its list of copies. Neither grants a lease.
        return Ok(installed.min(current));
    }
    Err(Refusal::invalid(format!(
        "field `installed_revision`: {installed} is in the future, the cluster is at revision {current}; no lease was extended. \
         Send the `revision` of the assignments that you have installed. After you register, send 0 until you have read your \
         assignments"
    )))
}
