//! Finds what follows for a node's shards when its address, incarnation or verdict changes. Those fields appear in the
//! assignments of all nodes that share a shard with it, and the verdict affects each shard's status.
//!
//! A node may have thousands of shards, which are scattered in memory. So one pass reads each row once.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::ShardStatus;

use super::tx::Before;
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::state::Metadata;

/// The effects of the nodes that a command changed.
pub(super) struct NodeEffects {
    /// For each node, the shards whose assignments show a changed node. No list is empty.
    pub(super) refreshed: BTreeMap<NodeId, Vec<ShardId>>,
    /// The current statuses of the changed nodes' shards.
    pub(super) statuses: Vec<(ShardId, ShardStatus)>,
}

impl NodeEffects {
    /// `state` has the command's rows, and the holdings from before it.
    pub(super) fn of(state: &Metadata, before: &Before) -> Self {
        let (mut shards, mut holders) = (Vec::new(), Holders { state, by_node: BTreeMap::new() });
        for (node, row) in before.node_rows() {
            if state.node(node).map(shown) != row.map(shown) {
                shards.extend(state.shards_of(node));
                // A retiring copy appears in no other node's assignment.
                state.retiring_of(node).for_each(|row| holders.get(node).shards.push(row.shard));
            }
        }
        // Merges sorted runs.
        shards.sort();
        shards.dedup();
        let mut statuses = Vec::with_capacity(shards.len());
        for row in state.shards_at(&shards) {
            let mut alive = 0;
            for node in row.copies() {
                let holder = holders.get(node);
                holder.shards.push(row.id);
                alive += usize::from(holder.is_alive && row.is_in_sync(node));
            }
            state.retiring_in(row.id).for_each(|retiring| holders.get(&retiring.node).shards.push(row.id));
            statuses.push((row.id, state.shard_status_with(row, || alive)));
        }
        let refreshed = holders.by_node.into_iter().map(|(node, holder)| (node, holder.shards));
        Self { refreshed: refreshed.collect(), statuses }
    }
}

/// Returns the fields of a node that appear in other nodes' assignments.
fn shown(row: &NodeRow) -> (&str, u64, bool) {
    (&row.addr, row.incarnation.0, row.is_down())
}

/// The nodes with a copy of a visited shard.
struct Holders<'a> {
    state: &'a Metadata,
    by_node: BTreeMap<NodeId, Holder>,
}

struct Holder {
    is_alive: bool,
    shards: Vec<ShardId>,
}

impl Holders<'_> {
    fn get(&mut self, node: &NodeId) -> &mut Holder {
        let state = self.state;
        self.by_node
            .entry(node.clone())
            .or_insert_with(|| Holder { is_alive: state.is_alive(node), shards: Vec::new() })
    }
}
