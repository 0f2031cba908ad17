//! The sizes of a node's indexes. A heartbeat may list only their changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::ShardId;
use serde::{Serialize, Serializer};

/// The bytes of each index, sorted by shard. A clone shares the list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct IndexSizes(Arc<Vec<(ShardId, u64)>>);

impl IndexSizes {
    /// Takes the sizes of a heartbeat, except those of shards from `id_bound` on.
    pub(super) fn new(mut listed: Vec<(ShardId, u64)>, id_bound: u32) -> Self {
        listed.retain(|(shard, _)| shard.0 < id_bound);
        listed.sort_by_key(|(shard, _)| *shard);
        listed.dedup_by_key(|(shard, _)| *shard);
        listed.shrink_to_fit();
        Self(Arc::new(listed))
    }

    /// Returns these sizes after `changes`, in which 0 stands for an index that is gone.
    pub(super) fn with(&self, changes: &Self) -> Self {
        if changes.is_empty() {
            return self.clone();
        }
        let mut sizes = Vec::with_capacity(self.0.len());
        let mut rest = self.0.as_slice();
        for &(shard, bytes) in changes.0.iter() {
            let (before, from_shard) = rest.split_at(rest.partition_point(|(known, _)| *known < shard));
            sizes.extend_from_slice(before);
            let is_replaced = from_shard.first().is_some_and(|(known, _)| *known == shard);
            rest = &from_shard[usize::from(is_replaced)..];
            if bytes > 0 {
                sizes.push((shard, bytes));
            }
        }
        sizes.extend_from_slice(rest);
        Self(Arc::new(sizes))
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<u64> {
        let at = self.0.binary_search_by_key(&shard, |(known, _)| *known).ok()?;
        Some(self.0[at].1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<BTreeMap<ShardId, u64>> for IndexSizes {
    fn from(sizes: BTreeMap<ShardId, u64>) -> Self {
        Self(Arc::new(sizes.into_iter().collect()))
    }
}

impl Serialize for IndexSizes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(listed: &[(u32, u64)]) -> IndexSizes {
        IndexSizes::new(listed.iter().map(|(shard, bytes)| (ShardId(*shard), *bytes)).collect(), 100)
    }

    #[test]
    fn changes_add_replace_and_remove_sizes() {
        let known = sizes(&[(7, 70), (2, 20), (4, 40), (500, 1)]);
        let changed = known.with(&sizes(&[(1, 10), (2, 0), (3, 0), (4, 44), (9, 90)]));
        assert_eq!(changed, sizes(&[(1, 10), (4, 44), (7, 70), (9, 90)]));
        assert_eq!([4, 2, 500].map(|shard| changed.get(ShardId(shard))), [Some(44), None, None]);
    }
}
