//! Counts the writes that this gateway has given up, so that primaries can refuse them after its later writes
//! (`replica/origins.rs`). A write is given up unless its call ends with a response or was never sent. That includes a call that
//! is dropped because its client has disconnected.
//!
//! Invariant: a write that starts after another of its shard was given up has a higher generation, and no lower epoch.
//!
//! Caveat: of two processes that both forward before they have registered, only the wall clock says which is the later one.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, ShardId};

use crate::replica::origins::Origin;

/// A process that has not registered yet uses the incarnation of the one before it, and starts to count above all of that one's
/// numbers.
const UNREGISTERED_FROM: u64 = 1 << 62;

/// The given-up writes of one gateway.
pub(super) struct GiveUps {
    gateway: u64,
    state: Mutex<State>,
}

struct State {
    incarnation: Incarnation,
    first_number: u64,
    /// Only the shards with a given-up write.
    shards: BTreeMap<ShardId, OfShard>,
}

#[derive(Clone, Copy, Default)]
struct OfShard {
    count: u64,
    /// The highest epoch of a given-up write that was ahead of the map. Later writes are routed by the map, so without this
    /// they could reach an earlier primary, and the given-up write would find one that has seen none of them.
    min_epoch: Epoch,
}

/// A call with writes. Dropping it gives them up.
pub(super) struct InFlight<'a> {
    give_ups: Option<&'a GiveUps>,
    shard: ShardId,
    is_ahead_of_map: bool,
    /// The epoch to send.
    pub(super) epoch: Epoch,
    /// The origin to send.
    pub(super) origin: Origin,
}

impl GiveUps {
    /// `stored` is the incarnation on the node's disk, and `wall_ms` the time of the process's start.
    pub(super) fn new(node: &NodeId, stored: Incarnation, wall_ms: u64) -> Self {
        let first_number = UNREGISTERED_FROM.saturating_add(wall_ms.saturating_mul(1_000));
        let state = State { incarnation: stored, first_number, shards: BTreeMap::new() };
        Self { gateway: hash_of_key(node.as_str()), state: Mutex::new(state) }
    }

    /// Starts a call to the primary of `epoch`. The map has `map_epoch`. `incarnation` is the session's, or 0 without one.
    pub(super) fn start(
        &self,
        shard: ShardId,
        epoch: Epoch,
        map_epoch: Epoch,
        incarnation: Incarnation,
    ) -> InFlight<'_> {
        let mut state = self.state();
        if incarnation > state.incarnation {
            state.incarnation = incarnation;
            state.first_number = 0;
        }
        let given_up = state.shards.get(&shard).copied().unwrap_or_default();
        let generation = (state.incarnation, state.first_number.saturating_add(given_up.count));
        InFlight {
            give_ups: Some(self),
            shard,
            is_ahead_of_map: epoch > map_epoch,
            epoch: epoch.max(given_up.min_epoch),
            origin: Origin { gateway: self.gateway, generation },
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InFlight<'_> {
    /// Ends a call that can no longer reach a primary.
    pub(super) fn finish(mut self) {
        self.give_ups = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let Some(give_ups) = self.give_ups else { return };
        let mut state = give_ups.state();
        let given_up = state.shards.entry(self.shard).or_default();
        given_up.count += 1;
        if self.is_ahead_of_map {
            given_up.min_epoch = given_up.min_epoch.max(self.epoch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(stored: u64, wall_ms: u64) -> GiveUps {
        GiveUps::new(&NodeId::new("d1").unwrap(), Incarnation(stored), wall_ms)
    }

    /// Returns the generation of a write that gets a response.
    fn generation(give_ups: &GiveUps, shard: u32, incarnation: u64) -> (Incarnation, u64) {
        let call = give_ups.start(ShardId(shard), Epoch(1), Epoch(1), Incarnation(incarnation));
        let generation = call.origin.generation;
        call.finish();
        generation
    }

    #[test]
    fn dropped_call_raises_the_generation_of_its_shard() {
        let give_ups = process(0, 0);
        let first = generation(&give_ups, 7, 1);
        assert_eq!(generation(&give_ups, 7, 1), first);
        drop(give_ups.start(ShardId(7), Epoch(1), Epoch(1), Incarnation(1)));
        assert!(generation(&give_ups, 7, 1) > first);
        assert_eq!(generation(&give_ups, 8, 1), first);
    }

    #[test]
    fn generation_rises_across_a_restart_although_the_clock_goes_back() {
        let (before, after) = (process(4, 9_000), process(5, 1_000));
        drop(before.start(ShardId(7), Epoch(1), Epoch(1), Incarnation(5)));
        let unregistered = generation(&after, 7, 0);
        let registered = generation(&after, 7, 6);
        assert!(generation(&before, 7, 5) < unregistered && unregistered < registered);
        assert_eq!(generation(&after, 7, 0), registered, "the node is registering again");
    }

    #[test]
    fn later_write_does_not_go_to_an_earlier_epoch() {
        let give_ups = process(0, 0);
        drop(give_ups.start(ShardId(7), Epoch(5), Epoch(4), Incarnation(1)));
        assert_eq!(give_ups.start(ShardId(7), Epoch(4), Epoch(4), Incarnation(1)).epoch, Epoch(5));
    }
}
