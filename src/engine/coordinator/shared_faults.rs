//! Tells a data node which of its faults it shares with the other nodes. Those don't make it unready.
//!
//! A bad row or config fails on every node that holds it. If all of them left the load balancer, no collection would get
//! requests, and nobody could delete that row. So a shard's fault is *shared* if each live node with an in-sync copy has a
//! fault in the shard's collection. It need not be in the same shard: a lack of file descriptors hits other shards on each
//! node.
//!
//! This runs under the lock that all heartbeats share. It costs nothing for a node without faults.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::CopyFault;

use crate::engine::leader_view::LeaderView;
use crate::engine::liveness::Failing;
use crate::engine::metadata::Metadata;

/// Returns the shards on `node` whose fault is shared, sorted by id.
pub(super) fn of(state: &Metadata, view: &LeaderView, node: &NodeId) -> Vec<ShardId> {
    let conditions = view.conditions(state);
    if conditions.failing_on(node).next().is_none() && view.report(node).errors.is_empty() {
        return Vec::new();
    }
    let has_error =
        |node: &NodeId, id: CollectionId| view.report(node).errors.iter().any(|(of, _)| *of == id);
    let cause = |node: &NodeId, shard| {
        conditions.failure(node, shard).filter(|one| may_be_shared(one)).map(|one| one.cause)
    };
    let has_fault = |node: &NodeId, id: CollectionId| {
        has_error(node, id)
            || conditions
                .failing_on(node)
                .any(|(shard, one)| may_be_shared(one) && state.collection_of(shard) == id)
    };
    let (mut shared, mut known) = (Vec::new(), BTreeMap::new());
    for row in state.shards_of(node).filter_map(|shard| state.shard(shard)) {
        let id = state.collection_of(row.id);
        // A replica can't catch up with a primary whose storage fails.
        let of_primary = row.primary.as_ref().and_then(|primary| cause(primary, row.id));
        let is_affected = cause(node, row.id).is_some()
            || has_error(node, id)
            || of_primary.is_some_and(|cause| cause != CopyFault::Index);
        let mut holders = row.in_sync.iter().filter(|holder| state.is_alive(holder));
        if is_affected
            && holders.all(|holder| *known.entry((holder, id)).or_insert_with(|| has_fault(holder, id)))
        {
            shared.push(row.id);
        }
    }
    shared.sort_unstable();
    shared
}

/// A full or stalled disk is a fault of the node, whatever the other nodes report.
fn may_be_shared(failing: &Failing) -> bool {
    !matches!(failing.cause, CopyFault::DiskFull | CopyFault::Stalled)
}
