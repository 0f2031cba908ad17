//! The failure timeout, which an operator can change (docs/internals/design.md, "Changing the failure timeout").
//!
//! No lease may outlast the wait of this or any later leader. So the state has two lease lengths: the one that the leader *grants*,
//! and the one that it *waits* for.
//!
//! Invariants:
//! 1. The waited length is never below the granted one. Raising the timeout raises both at once.
//! 2. Lowering the timeout lowers only the granted length. The waited one follows with [`SettleTimeout`], which a leader proposes once
//!    it has waited out the old length on its own clock. That command names the change, and is rejected after another.
//! 3. A data node may ignore the length in heartbeat responses, and keep that of its registration. So lowering records the old length
//!    for each incarnation, until the node registers again, or is known to follow its heartbeats.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use serde::{Deserialize, Serialize};

use super::node_index::NodeSet;
use super::state::Metadata;

/// The failure timeout and what follows from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TimeoutRow {
    pub(crate) timeout_ms: u64,
    /// The highest timeout that the cluster has ever had.
    pub(super) highest_ms: u64,
    pub(crate) granted_lease_ms: u64,
    pub(crate) waited_lease_ms: u64,
    /// The operator's last change, or 0 if the timeout is that of the bootstrap.
    pub(crate) set_at: Revision,
    /// The last change of this row or of the registered leases, or 0.
    pub(crate) revision: Revision,
}

impl TimeoutRow {
    /// Returns the row for a restored cluster, whose revisions `raise` converts.
    pub(super) fn restored(&self, raise: impl Fn(Revision) -> Revision) -> Self {
        Self { set_at: raise(self.set_at), revision: raise(self.revision), ..*self }
    }
}

/// The command that lowers the waited lease length to the granted one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SettleTimeout {
    /// The change that the leader has waited out.
    pub(crate) set_at: Revision,
    /// Incarnations that are known to use the lease length of each heartbeat response.
    pub(crate) following: Vec<(NodeId, Incarnation)>,
}

impl Metadata {
    /// Returns the failure timeout. All values are 0 before bootstrap.
    pub(crate) fn timeout(&self) -> TimeoutRow {
        let at_bootstrap = || {
            let settings = &self.founded()?.settings;
            Some(TimeoutRow {
                timeout_ms: settings.failure_timeout_ms,
                highest_ms: settings.failure_timeout_ms,
                granted_lease_ms: settings.lease_ms,
                waited_lease_ms: settings.lease_ms,
                ..TimeoutRow::default()
            })
        };
        self.settings.timeout.or_else(at_bootstrap).unwrap_or_default()
    }

    /// Iterates over the current incarnations that may use the lease length of their registration, with that length.
    pub(crate) fn registered_leases(&self) -> impl Iterator<Item = (&NodeId, Incarnation, u64)> {
        self.records_in(NodeSet::WithRegisteredLease).filter_map(|record| {
            let (incarnation, lease_ms) = record.facts.registered_lease?;
            (incarnation == record.row.incarnation).then_some((&record.row.id, incarnation, lease_ms))
        })
    }

    /// Returns the longest failure timeout that applies to a live data node. After a lowering, that is above the setting.
    pub(crate) fn longest_timeout_ms(&self) -> u64 {
        let TimeoutRow { timeout_ms, granted_lease_ms, waited_lease_ms, .. } = self.timeout();
        let live = self.registered_leases().filter(|(node, ..)| self.is_alive(node));
        let lease_ms = live.map(|(.., lease_ms)| lease_ms).fold(waited_lease_ms, u64::max);
        if lease_ms > granted_lease_ms { timeout_ms.max(lease_ms.saturating_mul(5) / 4) } else { timeout_ms }
    }
}
