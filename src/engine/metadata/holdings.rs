//! Indexes a node's roles, and when its assignment of each shard last changed.
//!
//! This index is derived, not replicated. A control node that loads from rows has no history before `known_since`, so a
//! delta from an earlier revision needs the full assignments instead.
//!
//! The layout favours apply, which runs on every control node and delays linearizable reads:
//! - There is no index by revision. A delta scans the node's roles, as each of its heartbeats does.
//! - A verdict or a restart of another node changes assignments all over the index, but no role. Such a *refresh* is
//!   stored as one list of shards, since stamping each entry would copy most of the index.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Revision, ShardId};
use ruvector_cluster_protocol::wire::Role;

use super::cow::CowMap;

/// Minimum number of tombstones (shards that left a node) retained per node for assignment deltas.
const MIN_GONE: u64 = 1_000;

/// Maximum number of refreshes that are stored as lists. A lookup may search each of them.
const MAX_REFRESHES: usize = 32;

/// A revision, and the sorted shards whose assignments it changed.
type Refresh = (Revision, Arc<[ShardId]>);

/// The index of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Holdings {
    /// The role per shard. A bounded number of removed shards remain as tombstones (`role: None`) for deltas.
    pub(super) held: CowMap<ShardId, Held>,
    /// The latest refreshes, oldest first. `held` does not reflect them yet.
    refreshes: Arc<[Refresh]>,
    /// The number of primaries.
    pub(super) primaries: u64,
    /// The number of primary, replica and learner copies.
    pub(super) copies: u64,
    /// The number of tombstones.
    pub(super) gone: u64,
    /// Deltas from this revision on are complete.
    pub(super) known_since: Revision,
}

/// A node's role in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) role: Option<Role>,
    changed: Revision,
}

impl Holdings {
    pub(super) fn new(known_since: Revision) -> Self {
        Self { known_since, ..Self::default() }
    }

    /// Iterates over the node's roles in shard order, including `retiring`.
    pub(super) fn roles(&self) -> impl Iterator<Item = (ShardId, Role)> {
        self.held.iter().filter_map(|(shard, held)| held.role.map(|role| (*shard, role)))
    }

    /// Iterates in order over the shards for which the node is primary, replica or learner copy.
    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.roles().filter(|(_, role)| *role != Role::Retiring).map(|(shard, _)| shard)
    }

    /// Returns the revision at which the assignment of `shard` last changed.
    pub(super) fn changed_at(&self, shard: ShardId) -> Option<Revision> {
        let stamped = self.held.get(&shard)?.changed;
        let refresh = self.refreshes_after(stamped).find(|(_, shards)| shards.binary_search(&shard).is_ok());
        Some(refresh.map_or(stamped, |(revision, _)| *revision))
    }

    /// Returns in order the shards whose assignments changed after `since`, which must not precede `known_since`.
    pub(super) fn changed_after(&self, since: Revision) -> Vec<ShardId> {
        let stamped = self.held.iter().filter(|(_, held)| held.changed > since).map(|(shard, _)| shard);
        let refreshed = self.refreshes_after(since).flat_map(|(_, shards)| shards.iter());
        let mut shards: Vec<ShardId> = stamped.chain(refreshed).copied().collect();
        shards.sort();
        shards.dedup();
        shards
    }

    /// Iterates from the newest refresh backwards.
    fn refreshes_after(&self, since: Revision) -> impl Iterator<Item = &Refresh> {
        self.refreshes.iter().rev().take_while(move |(revision, _)| *revision > since)
    }

    /// Records that the assignments of `shards` changed at `revision`. The node must have a role in each.
    pub(super) fn refresh(&mut self, mut shards: Vec<ShardId>, revision: Revision) {
        shards.sort();
        self.refreshes = self.refreshes.iter().cloned().chain([(revision, Arc::from(shards))]).collect();
        // The second limit bounds the memory of the lists, and the work of stamping them.
        let listed: usize = self.refreshes.iter().map(|(_, shards)| shards.len()).sum();
        if self.refreshes.len() <= MAX_REFRESHES && listed <= 2 * self.held.len() {
            return;
        }
        for (revision, shards) in std::mem::take(&mut self.refreshes).iter() {
            for shard in shards.iter() {
                if let Some(held) = self.held.get_mut(shard) {
                    held.changed = held.changed.max(*revision);
                }
            }
        }
    }

    /// Records the node's role in a shard as of `revision`.
    pub(super) fn set(&mut self, shard: ShardId, role: Option<Role>, revision: Revision) {
        let before = self.held.insert(shard, Held { role, changed: revision });
        if let Some(before) = before {
            self.tally(before.role, |count| count.saturating_sub(1));
        }
        self.tally(role, |count| count + 1);
    }

    fn tally(&mut self, role: Option<Role>, change: impl Fn(u64) -> u64) {
        match role {
            Some(Role::Primary) => {
                self.primaries = change(self.primaries);
                self.copies = change(self.copies);
            }
            Some(Role::Replica | Role::Learner) => self.copies = change(self.copies),
            Some(Role::Retiring) => {}
            None => self.gone = change(self.gone),
        }
    }

    /// Drops the tombstones once there are too many. This raises the oldest revision from which a delta can be served.
    pub(super) fn trim(&mut self) {
        if self.gone <= MIN_GONE.max(self.copies.saturating_mul(2)) {
            return;
        }
        let gone = self.held.iter().filter(|(_, held)| held.role.is_none());
        let gone: Vec<_> = gone.map(|(shard, held)| (held.changed, *shard)).collect();
        for (changed, shard) in gone {
            self.held.remove(&shard);
            self.known_since = self.known_since.max(changed);
        }
        self.gone = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SHARDS: u32 = 40;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn refresh_is_equivalent_to_stamping_each_shard(
            steps in prop::collection::vec((any::<bool>(), prop::collection::vec(0..SHARDS, 1..5)), 1..150),
        ) {
            let mut holdings = Holdings::default();
            (0..SHARDS).for_each(|shard| holdings.set(ShardId(shard), Some(Role::Replica), Revision(0)));
            let mut model = [0; SHARDS as usize];
            for (revision, (is_refresh, shards)) in (1_u64..).zip(steps) {
                shards.iter().for_each(|shard| model[*shard as usize] = revision);
                let shards = shards.into_iter().map(ShardId);
                if is_refresh {
                    holdings.refresh(shards.collect(), Revision(revision));
                } else {
                    shards.for_each(|shard| holdings.set(shard, Some(Role::Primary), Revision(revision)));
                }
                prop_assert!(holdings.refreshes.len() <= MAX_REFRESHES);
                for (shard, changed) in (0..).zip(model) {
                    prop_assert_eq!(holdings.changed_at(ShardId(shard)), Some(Revision(changed)));
                }
                let since = revision.saturating_sub(7);
                let expected = (0..SHARDS).filter(|shard| model[*shard as usize] > since).map(ShardId);
                prop_assert_eq!(holdings.changed_after(Revision(since)), expected.collect::<Vec<_>>());
            }
        }
    }
}
