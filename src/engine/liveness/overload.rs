//! Keeps the leader's own overload from counting against the data nodes.
//!
//! Everything here only postpones the step to *expiring*. Nothing extends a lease, or shortens the wait for one. A later verdict is
//! always safe, so no invariant of [`Liveness`] depends on this module.

use std::ops::Range;

use ruvector_cluster_protocol::ids::NodeId;

use super::timeliness::paused;
use super::{Beat, Liveness};

impl Liveness {
    /// Records that a heartbeat has arrived. It may still wait for a quorum or for a lock, or be given up by its sender.
    pub(crate) fn observe_arrival(&mut self, beat: &Beat<'_>) {
        let Some(lease) = self.nodes.get_mut(beat.node) else { return };
        if lease.incarnation == beat.incarnation {
            lease.excused_ms = lease.excused_ms.max(beat.received_ms);
            lease.behind.take_if(|(needed, _)| beat.installed_revision >= *needed);
        }
    }

    /// Records that the response to a heartbeat is ready. A node that learns from it that it is behind has a whole lease from now.
    pub(crate) fn observe_response(&mut self, node: &NodeId, received_ms: u64, boot_ms: u64) {
        let behind = self.nodes.get_mut(node).and_then(|lease| lease.behind.as_mut());
        if let Some((_, since_ms)) = behind
            && *since_ms == received_ms
        {
            *since_ms = boot_ms.max(received_ms);
        }
    }

    /// Pauses all nodes' timers for a time in which the leader was late. Record the arrivals of that time first.
    pub(crate) fn pause_timers(&mut self, late: &Range<u64>) {
        for lease in self.nodes.values_mut() {
            lease.excused_ms = paused(lease.silent_since_ms(), late);
            lease.behind = lease.behind.map(|(needed, since_ms)| (needed, paused(since_ms, late)));
            // A node that has returned must not have to do so again, because the leader had no time to notice.
            lease.returned_ms = lease.returned_ms.map(|at_ms| paused(at_ms, late));
        }
        self.suspicions.observe_lateness(late, self.heartbeat_interval_ms);
    }
}

#[cfg(test)]
mod tests;
