//! Keeps the copies of restarting nodes, and exempts the shards that can't wait.
//!
//! An awaited node (`metadata/restarts.rs`) is only away, so that its copies stay. An exempt shard gets a class in which the
//! node is dead. That also relaxes the shard's caps, as it must if the node is the only one in its rack.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::ShardId;

use super::{Source, place_of};
use crate::engine::metadata::NodeRow;
use crate::engine::placement::problem::{Access, NodeIndex, NodeSpec, NodeUse, Problem};

impl<'a> Source<'a> {
    /// Marks the dead nodes that are awaited as away, and returns them.
    pub(super) fn await_restarts(&self, specs: &mut [NodeSpec]) -> Vec<(NodeIndex, &'a NodeRow)> {
        let is_awaited = |(node, row): &(NodeIndex, &NodeRow)| {
            specs[*node].usage == NodeUse::Dead
                && self.assume_draining != Some(&row.id)
                && self.metadata.awaited_until_ms(row, self.policy) > Some(self.log_ms)
        };
        let awaited: Vec<_> = self.metadata.nodes().enumerate().filter(is_awaited).collect();
        awaited.iter().for_each(|(node, _)| specs[*node].usage = NodeUse::Away);
        awaited
    }

    /// Fills [`Problem::urgent`]. `shards` has the ids of the problem's shards.
    pub(super) fn exempt_urgent(
        &self,
        problem: &mut Problem,
        shards: &[ShardId],
        awaited: &[(NodeIndex, &NodeRow)],
    ) {
        let held = awaited.iter().flat_map(|(_, row)| self.metadata.shards_of(&row.id));
        let is_urgent = |place: &usize| {
            self.metadata.shard(shards[*place]).is_some_and(|row| !self.metadata.can_await_restart(row))
        };
        let urgent: BTreeSet<usize> = held.filter_map(|id| place_of(shards, id)).filter(is_urgent).collect();
        let mut urgent_classes = BTreeMap::new();
        for shard in urgent {
            let usual = problem.class_of(shard);
            let class = urgent_classes.entry(usual).or_insert_with(|| {
                let mut class = problem.classes[usual].clone();
                class.access.resize(problem.nodes.len(), Access::Usual);
                for (node, _) in awaited {
                    if class.access[*node] == Access::Usual {
                        class.access[*node] = Access::NotAwaited;
                    }
                }
                problem.classes.push(class);
                problem.classes.len() - 1
            });
            problem.urgent.insert(shard, *class);
        }
    }
}
