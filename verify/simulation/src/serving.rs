//! Checks that at most one node serves a shard at a time.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};

/// The number of polls within which a copy must stop serving. A replica checks its lease only on each tick.
const TICK_LOOKS: u32 = 4;

/// Counts the consecutive polls in which a node served a shard under an epoch while another node served it too.
#[derive(Debug, Default)]
pub struct Twice(BTreeMap<(ShardId, Epoch, NodeId), u32>);

impl Twice {
    /// Records which nodes currently serve which shards, under which epochs. Reports a shard once if two nodes serve it for too
    /// long.
    pub fn look(&mut self, serving: &[(ShardId, Epoch, NodeId)]) -> Vec<String> {
        let mut by_shard: BTreeMap<ShardId, BTreeSet<(Epoch, &NodeId)>> = BTreeMap::new();
        for (shard, epoch, node) in serving {
            by_shard.entry(*shard).or_default().insert((*epoch, node));
        }
        let mut looks = BTreeMap::new();
        let mut found = Vec::new();
        for (shard, nodes) in by_shard.iter().filter(|(_, nodes)| nodes.len() > 1) {
            // The highest epoch is valid, so the node with the lower one must stop.
            let Some(((epoch, node), _)) = nodes.iter().zip(nodes.iter().skip(1)).next() else { continue };
            let key = (*shard, *epoch, (*node).clone());
            let count = self.0.get(&key).copied().unwrap_or(0) + 1;
            if count == TICK_LOOKS {
                found.push(format!("shard {shard} is served by {nodes:?}"));
            }
            looks.insert(key, count);
        }
        self.0 = looks;
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serves(node: &str, epoch: u64) -> (ShardId, Epoch, NodeId) {
        (ShardId(1), Epoch(epoch), NodeId::new(node).unwrap())
    }

    fn found(looks: &[&[(ShardId, Epoch, NodeId)]]) -> usize {
        let mut twice = Twice::default();
        looks.iter().map(|serving| twice.look(serving).len()).sum()
    }

    #[test]
    fn lasting_overlap_is_reported_once() {
        for other in [serves("d2", 4), serves("d2", 3)] {
            let both = [serves("d1", 3), other];
            assert_eq!(found(&[&both, &both, &both]), 0, "a tick may be due");
            assert_eq!(found(&[&both, &both, &both, &both, &both]), 1);
            assert_eq!(found(&[&both, &both, &[], &both, &both]), 0, "not one after the other");
        }
        assert_eq!(found(&[&[serves("d1", 3)][..]; 9]), 0);
    }
}
