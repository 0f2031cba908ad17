//! Stores which of this node's faults are its own, and which it shares with the other nodes. Only the leader knows that, and
//! only readiness depends on it.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::FailingCopy;

/// The leader's verdict on the fault of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Another node does better.
    Own,
    /// The shard's other nodes have a fault in the same collection.
    Shared,
}

/// The verdicts of the last heartbeat that got a response.
#[derive(Debug, Default)]
pub(crate) struct FaultVerdicts(RwLock<BTreeMap<ShardId, Verdict>>);

impl FaultVerdicts {
    /// Records a heartbeat's failing copies, and the `shared_faults` of its response.
    pub(crate) fn on_response(&self, reported: &[FailingCopy], shared: &[ShardId]) {
        let mut verdicts: BTreeMap<_, _> = reported.iter().map(|copy| (copy.shard, Verdict::Own)).collect();
        verdicts.extend(shared.iter().map(|shard| (*shard, Verdict::Shared)));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = verdicts;
    }

    /// Returns `None` if the leader knows of no fault.
    pub(crate) fn of(&self, shard: ShardId) -> Option<Verdict> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&shard).copied()
    }
}
