//! The source of all choices that the generators make.

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};

use crate::engine::metadata::{Metadata, RequestKey};

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Choices, taken from a list that proptest shrinks. After its end, each choice is the first option.
pub(super) struct Dice(std::vec::IntoIter<u16>);

impl Dice {
    pub(super) fn new(choices: Vec<u16>) -> Self {
        Self(choices.into_iter())
    }

    pub(super) fn seeded(mut seed: u64, choices: usize) -> Self {
        let next = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 40) as u16
        };
        Self::new(std::iter::repeat_with(next).take(choices).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        usize::from(self.0.next().unwrap_or(0)) % bound.max(1)
    }

    pub(super) fn number(&mut self, bound: usize) -> u64 {
        self.below(bound) as u64
    }

    pub(super) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == n - 1
    }

    pub(super) fn of<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let all = Vec::from_iter(all);
        let at = self.below(all.len());
        all.into_iter().nth(at)
    }

    /// Returns one of the values in a third of the cases.
    pub(super) fn maybe<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        if self.one_in(3) { self.of(all) } else { None }
    }

    pub(super) fn node(&mut self) -> NodeId {
        NodeId::new(NODES[self.below(NODES.len())]).unwrap()
    }

    pub(super) fn shard(&mut self, state: &Metadata) -> ShardId {
        self.of(state.shards()).map_or(ShardId(0), |row| row.id)
    }

    /// Returns no precondition, one that holds, or a stale one.
    pub(super) fn if_match(&mut self, current: Revision) -> Option<Revision> {
        self.maybe([current, current, Revision(0)])
    }

    /// Sometimes returns an idempotency key, and never the same one twice.
    pub(super) fn key(&mut self) -> Option<RequestKey> {
        self.one_in(6).then(|| RequestKey { key: format!("k{}", self.0.len()), fingerprint: "f".to_owned() })
    }
}
