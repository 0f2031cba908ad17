//! Keeps the planner away from the copies that data nodes have brought along.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};

use super::{Source, index, place_of};
use crate::engine::metadata::brought::Start;
use crate::engine::placement::problem::{ShardSpec, ShardUse};

impl Source<'_> {
    /// Bars each such node from its shard. Pins the shards that may start only from such a copy, which the coordinator assigns.
    pub(super) fn spare_brought(&self, nodes: &[NodeId], ids: &[ShardId], specs: &mut [ShardSpec]) {
        let state = self.metadata;
        if state.all_brought().next().is_none() && !state.adopts_shards() {
            return;
        }
        for (shard, copy) in state.all_brought() {
            if let Some(place) = place_of(ids, shard).filter(|_| state.keeps_brought(shard, &copy.node)) {
                specs[place].barred.extend(index(nodes, &copy.node));
            }
        }
        for (id, spec) in ids.iter().zip(specs).filter(|(_, spec)| spec.usage == ShardUse::Unassigned) {
            if state.shard(*id).is_some_and(|row| !matches!(state.start_of_shard(row), Start::Anywhere)) {
                spec.usage = ShardUse::Initializing;
            }
        }
    }
}
