//! Counts the client's requests per shard, so that they can be attributed to nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use ruvector_cluster_protocol::hashing::shard_of_key;
use ruvector_cluster_protocol::ids::NodeId;

use crate::map::{Map, holders};

/// Successful requests per shard since the start.
#[derive(Debug)]
pub(crate) struct ShardRequests {
    reads: Vec<AtomicU64>,
    writes: Vec<AtomicU64>,
}

/// A snapshot of the read and write counts.
pub(crate) struct Counts(Vec<(u64, u64)>);

impl ShardRequests {
    pub(crate) fn new(num_shards: u32) -> Self {
        let zeros = || (0..num_shards).map(|_| AtomicU64::new(0)).collect();
        Self { reads: zeros(), writes: zeros() }
    }

    fn shard(&self, key: &str) -> usize {
        let count = u32::try_from(self.reads.len()).unwrap_or(u32::MAX);
        shard_of_key(key, count).0 as usize
    }

    /// Counts a read.
    pub(crate) fn read(&self, key: &str) {
        self.reads[self.shard(key)].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a write.
    pub(crate) fn wrote(&self, key: &str) {
        self.writes[self.shard(key)].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a search as a read of every shard.
    pub(crate) fn searched(&self) {
        self.reads.iter().for_each(|reads| {
            reads.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Returns a snapshot of the counts.
    pub(crate) fn counts(&self) -> Counts {
        let both = self.reads.iter().zip(&self.writes);
        Counts(
            both.map(|(reads, writes)| (reads.load(Ordering::Relaxed), writes.load(Ordering::Relaxed)))
                .collect(),
        )
    }
}

impl Counts {
    /// Returns the requests per node since `before`. Reads count for the primary, and writes for every copy.
    pub(crate) fn by_node(&self, before: &Counts, map: &Map, nodes: &[NodeId]) -> BTreeMap<NodeId, u64> {
        let mut loads: BTreeMap<NodeId, u64> = nodes.iter().map(|node| (node.clone(), 0)).collect();
        for ((now, before), shard) in self.0.iter().zip(&before.0).zip(map.digits().shards()) {
            let (reads, writes) = (now.0 - before.0, now.1 - before.1);
            for node in holders(shard) {
                let reads =
                    if shard.primary().is_some_and(|primary| primary.id == node.id) { reads } else { 0 };
                *loads.entry(node.id.clone()).or_default() += reads + writes;
            }
        }
        loads
    }
}

/// The distribution of a quantity over the nodes.
pub(crate) struct Spread {
    /// The node with the maximum.
    pub(crate) max_node: NodeId,
    /// The maximum.
    pub(crate) max: u64,
    /// The minimum.
    pub(crate) min: u64,
    /// The maximum divided by the mean.
    pub(crate) factor: f64,
}

impl Spread {
    /// Returns `None` if the total is 0.
    pub(crate) fn of(loads: &BTreeMap<NodeId, u64>) -> Option<Self> {
        let (max_node, max) = loads.iter().max_by_key(|(_, load)| **load)?;
        let min = *loads.values().min()?;
        let sum: u64 = loads.values().sum();
        let factor = *max as f64 * loads.len() as f64 / sum as f64;
        (sum > 0).then(|| Self { max_node: max_node.clone(), max: *max, min, factor })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    #[test]
    fn spread_compares_maximum_with_mean() {
        let loads = BTreeMap::from([(id("a"), 30), (id("b"), 10), (id("c"), 20)]);
        let spread = Spread::of(&loads).unwrap();
        assert_eq!((spread.max_node, spread.max, spread.min, spread.factor), (id("a"), 30, 10, 1.5));
        assert!(Spread::of(&BTreeMap::new()).is_none());
        assert!(Spread::of(&BTreeMap::from([(id("a"), 0)])).is_none());
    }

    #[test]
    fn requests_count_for_their_shard() {
        let requests = ShardRequests::new(4);
        let before = requests.counts();
        requests.read("a");
        requests.wrote("a");
        requests.searched();
        let now = requests.counts();
        let sums = now.0.iter().zip(&before.0).map(|(now, before)| now.0 + now.1 - before.0 - before.1);
        let mut sums: Vec<u64> = sums.collect();
        sums.sort_unstable();
        assert_eq!(sums, [1, 1, 1, 3]);
    }
}
