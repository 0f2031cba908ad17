//! How long the leader waits for each node's lease, once the failure timeout has changed. `metadata/timeout.rs` has the rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::{Liveness, has_passed, with_drift};
use crate::engine::metadata::timeout::SettleTimeout;
use crate::engine::metadata::{MAX_BATCH, Metadata};

/// What the leader has adopted of the replicated failure timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Waits {
    /// The revision of the adopted row.
    revision: Revision,
    /// No lease of an earlier length was granted after this time, by this or any other leader.
    since_ms: u64,
    /// The incarnations that may use the lease length of their registration, with that length.
    registered: Arc<BTreeMap<NodeId, (Incarnation, u64)>>,
    /// The operator's change that `since_ms` belongs to.
    set_at: Revision,
}

impl Waits {
    pub(super) fn is_unchanged(&self) -> bool {
        self.revision == Revision(0)
    }

    /// Returns how long the leader waits for the lease of this incarnation, if it waits `usual_ms` for others.
    pub(super) fn of(&self, node: &NodeId, incarnation: Incarnation, usual_ms: u64) -> u64 {
        match self.registered.get(node) {
            Some((run, lease_ms)) if *run == incarnation && !is_on(Mutant::RegisteredLeaseIgnored) => {
                usual_ms.max(with_drift(*lease_ms))
            }
            _ => usual_ms,
        }
    }
}

impl Liveness {
    /// Adopts the failure timeout of `state`. Call it under the lock that `state` was read under, before a grant or a verdict.
    pub(crate) fn observe_timeout(&mut self, state: &Metadata, boot_ms: u64) {
        let row = state.timeout();
        if row.revision <= self.waits.revision {
            return;
        }
        let is_new_leader = self.nodes.values().all(|lease| lease.is_unheard);
        self.lease_ms = if is_on(Mutant::NewLeaderWaitsGrantedLease) && is_new_leader {
            row.granted_lease_ms
        } else if is_on(Mutant::RaisedWaitIgnored) && !is_new_leader {
            self.lease_ms.min(row.waited_lease_ms)
        } else {
            row.waited_lease_ms
        };
        if row.set_at != self.waits.set_at {
            // `boot_ms` may have been read before the lock was taken, and so before the last grant.
            self.waits.since_ms = self.nodes.values().map(|lease| lease.counted_ms).fold(boot_ms, u64::max);
        }
        let registered =
            state.registered_leases().map(|(node, run, lease_ms)| (node.clone(), (run, lease_ms)));
        self.waits.registered = Arc::new(registered.collect());
        (self.waits.revision, self.waits.set_at) = (row.revision, row.set_at);
    }

    /// Returns the command that shortens a wait, if this leader has waited out the leases of before the last change.
    pub(crate) fn plan_settlement(&self, state: &Metadata, boot_ms: u64) -> Option<SettleTimeout> {
        let row = state.timeout();
        let is_lowered = row.waited_lease_ms > row.granted_lease_ms;
        let has_waited = has_passed(self.waits.since_ms, with_drift(row.waited_lease_ms), boot_ms)
            || is_on(Mutant::LoweredWaitAtOnce);
        if self.waits.is_unchanged() || row.set_at != self.waits.set_at || (is_lowered && !has_waited) {
            return None;
        }
        let follows = |node: &NodeId, run: Incarnation| {
            let lease = self.nodes.get(node).filter(|lease| lease.incarnation == run);
            state.is_fenced_by_copies(node) || lease.is_some_and(|lease| lease.report.follows_lease)
        };
        let following = state.registered_leases().filter(|(node, run, _)| follows(node, *run));
        let following: Vec<_> = following.take(MAX_BATCH).map(|(node, run, _)| (node.clone(), run)).collect();
        (is_lowered || !following.is_empty()).then_some(SettleTimeout { set_at: row.set_at, following })
    }
}
