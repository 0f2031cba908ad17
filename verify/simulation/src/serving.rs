//! Checks which data nodes serve each key, from inside the nodes.
//!
//! A replaced primary may still consider itself primary, and may finish a request that arrived before its successor served. So
//! two nodes may serve a shard at once. These rules hold nevertheless. The first two apply to all shards that share a key, so
//! they also compare an undivided shard with its halves.
//!
//! 1. No request that arrives after a newer epoch has begun to serve is served under an older epoch. Stale reads are exempt.
//! 2. Only one node serves under each epoch.
//! 3. With `without_quorum=stop`, a node serves no request without a lease.
//! 4. A node that is declared down has no lease under which it could act as a replaced primary.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_check::Violation;
use ruvector_cluster_check::data::{OLD_EPOCH, TWO_PRIMARIES};
use ruvector_cluster_check::key_set::KeySet;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::wire::WithoutQuorum;

use crate::data::store::DataDisk;

/// Rule 3.
const STOPS: &str = "with without_quorum=stop, no request is served without a lease";

/// The number of polls within which a copy must stop serving. A replica updates its status only on each tick.
const TICK_LOOKS: u32 = 4;

/// Checks rules 1 to 3. All data nodes share it.
#[derive(Clone, Debug, Default)]
pub struct Served(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// All primaries, in the order in which they began to serve.
    primaries: Vec<Primary>,
    without_lease: u64,
    violations: Vec<Violation>,
}

#[derive(Debug, PartialEq, Eq)]
struct Primary {
    epoch: Epoch,
    keys: KeySet,
    node: NodeId,
}

/// Returns the keys that the copy of `shard` on `disk` had under `epoch`.
pub(crate) fn keys_served(disk: &DataDisk, shard: ShardId, epoch: Epoch) -> KeySet {
    let cuts = disk.last_cuts(shard);
    KeySet::of_shard(shard, &cuts[..cuts.partition_point(|cut| cut.epoch < epoch)])
}

/// The number of primaries that had served when a request arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival(usize);

impl Served {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this when a request arrives at a node.
    pub(crate) fn arrival(&self) -> Arrival {
        Arrival(self.state().primaries.len())
    }

    /// Records that `node` served a request as the primary of `keys` under `epoch`.
    pub(crate) fn observe_response(
        &self,
        Arrival(known): Arrival,
        keys: KeySet,
        epoch: Epoch,
        node: &NodeId,
    ) {
        self.observe_primary(keys, epoch, node);
        let mut state = self.state();
        let is_newer = |other: &&Primary| other.epoch > epoch && other.keys.overlaps(keys);
        if let Some(newer) = state.primaries[..known].iter().find(is_newer) {
            let detail = format!("{node} served {keys:?} under epoch {epoch}, after {newer:?} had served");
            state.violations.push(Violation { rule: OLD_EPOCH, detail });
        }
    }

    /// Records that `node` is ready to serve `keys` as primary under `epoch`.
    pub(crate) fn observe_primary(&self, keys: KeySet, epoch: Epoch, node: &NodeId) {
        let (mut state, primary) = (self.state(), Primary { epoch, keys, node: node.clone() });
        if state.primaries.iter().rev().any(|known| *known == primary) {
            return;
        }
        if let Some(other) =
            state.primaries.iter().find(|other| other.epoch == epoch && other.keys.overlaps(keys))
        {
            let detail = format!("{other:?} and {primary:?} both served");
            state.violations.push(Violation { rule: TWO_PRIMARIES, detail });
        }
        state.primaries.push(primary);
    }

    /// Counts a request whose node had no lease from the arrival until the response.
    pub(crate) fn count_without_lease(&self) {
        self.state().without_lease += 1;
    }

    /// Returns the number of requests that were served without a lease.
    #[must_use]
    pub fn without_lease(&self) -> u64 {
        self.state().without_lease
    }

    /// Returns the violations so far. All requests must have been sent under the setting `without_quorum`.
    #[must_use]
    pub fn violations(&self, without_quorum: WithoutQuorum) -> Vec<Violation> {
        let state = self.state();
        let detail = format!("requests served without a lease: {}", state.without_lease);
        let has_served = without_quorum == WithoutQuorum::Stop && state.without_lease > 0;
        state
            .violations
            .iter()
            .cloned()
            .chain(has_served.then_some(Violation { rule: STOPS, detail }))
            .collect()
    }
}

/// Checks rule 4. Counts the consecutive polls in which a replaced primary on a down node served under a valid lease.
#[derive(Debug, Default)]
pub struct ReplacedPrimaries(BTreeMap<(ShardId, Epoch, NodeId), u32>);

impl ReplacedPrimaries {
    /// Records the current set of such primaries. Reports a primary once if it stays in the set for too long.
    pub fn look(&mut self, primaries: Vec<(ShardId, Epoch, NodeId)>) -> Vec<String> {
        let count = |primary| {
            let looks = self.0.get(&primary).copied().unwrap_or(0) + 1;
            (primary, looks)
        };
        self.0 = primaries.into_iter().map(count).collect();
        let late = self.0.iter().filter(|(_, looks)| **looks == TICK_LOOKS);
        late.map(|((shard, epoch, node), _)| {
            format!("{node} is down, but has a lease and serves shard {shard} under the old epoch {epoch}")
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::hashing::Cut;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn whole() -> KeySet {
        KeySet::of_shard(SHARD, &[])
    }

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn rules(served: &Served, without_quorum: WithoutQuorum) -> Vec<&'static str> {
        served.violations(without_quorum).into_iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn old_primary_may_finish_only_requests_that_arrived_before_its_successor_served() {
        let served = Served::default();
        let early = served.arrival();
        served.observe_primary(whole(), Epoch(4), &node("d2"));
        served.observe_response(early, whole(), Epoch(3), &node("d1"));
        served.observe_response(served.arrival(), KeySet::of_shard(ShardId(2), &[]), Epoch(3), &node("d1"));
        assert_eq!(served.violations(WithoutQuorum::Serve), []);
        served.observe_response(served.arrival(), whole(), Epoch(3), &node("d1"));
        assert_eq!(rules(&served, WithoutQuorum::Serve), [OLD_EPOCH]);
    }

    #[test]
    fn halves_are_independent_but_each_ends_the_undivided_shard() {
        let (served, cut) = (Served::default(), Cut::new(SHARD, ShardId(9), Epoch(2)));
        served.observe_primary(KeySet::of_shard(cut.into, &[cut]), Epoch(4), &node("d2"));
        let late = served.arrival();
        for epoch in [Epoch(3), Epoch(4)] {
            served.observe_response(late, KeySet::of_shard(SHARD, &[cut]), epoch, &node("d1"));
        }
        assert_eq!(served.violations(WithoutQuorum::Serve), []);
        served.observe_response(late, whole(), Epoch(1), &node("d1"));
        assert_eq!(rules(&served, WithoutQuorum::Serve), [OLD_EPOCH]);
    }

    #[test]
    fn two_primaries_of_one_epoch_are_reported() {
        let served = Served::default();
        served.observe_primary(whole(), Epoch(3), &node("d1"));
        served.observe_response(served.arrival(), whole(), Epoch(3), &node("d2"));
        assert_eq!(rules(&served, WithoutQuorum::Serve), [TWO_PRIMARIES]);
    }

    #[test]
    fn request_without_lease_is_reported_only_with_stop() {
        let served = Served::default();
        assert_eq!(served.violations(WithoutQuorum::Stop), []);
        served.count_without_lease();
        assert_eq!(served.violations(WithoutQuorum::Serve), []);
        assert_eq!(rules(&served, WithoutQuorum::Stop), [STOPS]);
    }

    #[test]
    fn lasting_lease_of_down_primary_is_reported_once() {
        let found = |looks: &[bool]| {
            let mut replaced = ReplacedPrimaries::default();
            let primaries = |serves: bool| Vec::from_iter(serves.then(|| (SHARD, Epoch(3), node("d1"))));
            looks.iter().map(|serves| replaced.look(primaries(*serves)).len()).sum::<usize>()
        };
        assert_eq!(found(&[true; 3]), 0, "a tick may be due");
        assert_eq!(found(&[true; 9]), 1);
        assert_eq!(found(&[true, true, false, true, true]), 0, "the polls are not consecutive");
    }
}
