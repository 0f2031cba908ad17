//! Applies changes of the failure timeout. `metadata/timeout.rs` has the rules.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use super::tx::{About, Tx};
use super::{MAX_BATCH, bounded, check_match};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::messages::{Message, Reason};
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::timeout::{SettleTimeout, TimeoutRow};

/// The range of `--failure-timeout`.
const RANGE_MS: (u64, u64) = (100, 3_600_000);

impl Tx<'_> {
    pub(super) fn check_timeout(&self, value_ms: u64) -> Result<(), Rejection> {
        let heartbeat_ms = self.state.founded().map_or(0, |founded| founded.settings.heartbeat_interval_ms);
        // The shortest timeout whose lease spans two heartbeats.
        let (min_ms, max_ms) = (heartbeat_ms.div_ceil(2).saturating_mul(5).max(RANGE_MS.0), RANGE_MS.1);
        if (min_ms..=max_ms).contains(&value_ms) {
            return Ok(());
        }
        Err(Reason::TimeoutOutOfRange { value_ms, min_ms, max_ms, heartbeat_ms }.into())
    }

    pub(super) fn set_timeout(&mut self, timeout_ms: u64) {
        let (old, granted_lease_ms) = (self.state.timeout(), timeout_ms / 5 * 4);
        if timeout_ms == old.timeout_ms {
            return;
        }
        if granted_lease_ms < old.granted_lease_ms {
            self.record_registered_leases(old.granted_lease_ms);
        }
        self.put_timeout(TimeoutRow {
            timeout_ms,
            highest_ms: old.highest_ms.max(timeout_ms),
            granted_lease_ms,
            waited_lease_ms: old.waited_lease_ms.max(granted_lease_ms),
            set_at: self.revision,
            revision: self.revision,
        });
        self.emit(About::default(), Message::SettingsChanged);
        self.with_changes(Edit::of("failure_timeout_ms", Some(old.timeout_ms), Some(timeout_ms)));
    }

    /// Records that each incarnation may have got `lease_ms` at its registration. The primaries of a node that is fenced by copies
    /// may be replaced whatever its lease.
    fn record_registered_leases(&mut self, lease_ms: u64) {
        let unfenced = self.state.nodes().filter(|row| !self.state.is_fenced_by_copies(&row.id));
        let runs: Vec<(NodeId, Incarnation)> =
            unfenced.map(|row| (row.id.clone(), row.incarnation)).collect();
        for (node, run) in runs {
            self.edit_facts(&node, |facts| {
                facts.registered_lease = facts.registered_lease.max(Some((run, lease_ms)));
            });
        }
    }

    pub(super) fn settle_timeout(&mut self, command: &SettleTimeout) -> Result<(), Rejection> {
        bounded(command.following.len(), MAX_BATCH, "nodes")?;
        let row = self.state.timeout();
        if !is_on(Mutant::SettleUnchecked) {
            check_match(Some(command.set_at), row.set_at)?;
        }
        let mut is_shorter = row.waited_lease_ms > row.granted_lease_ms;
        for (node, run) in &command.following {
            let lease = self.state.facts(node).and_then(|facts| facts.registered_lease);
            if lease.is_some_and(|(known, _)| known == *run) {
                self.edit_facts(node, |facts| facts.registered_lease = None);
                is_shorter = true;
            }
        }
        if is_shorter {
            self.put_timeout(TimeoutRow {
                waited_lease_ms: row.granted_lease_ms,
                revision: self.revision,
                ..row
            });
            let longer =
                self.state.registered_leases().filter(|(.., lease_ms)| *lease_ms > row.granted_lease_ms);
            let message =
                Message::TimeoutSettled { timeout_ms: row.timeout_ms, except_nodes: longer.count() };
            self.emit(About::default(), message);
        }
        Ok(())
    }

    fn put_timeout(&mut self, row: TimeoutRow) {
        self.edit_settings(|settings| settings.timeout = Some(row));
        self.is_decisive = true;
    }
}
