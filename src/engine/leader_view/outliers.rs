//! Finds the few of a node's copies that a heartbeat or a health check has to look at, without visiting the others.
//!
//! The summary is stored in [`NodeLoad`](crate::engine::load::NodeLoad). There is none before a node's first full list, and
//! all copies are visited then.

use ruvector_cluster_protocol::wire::HeldShard;

use super::LastHeartbeat;
use crate::engine::load::Outliers;

impl LastHeartbeat {
    /// Records the copies of a heartbeat. A full list replaces the known ones.
    pub(super) fn record_copies(&mut self, listed: impl Iterator<Item = HeldShard> + Clone, is_full: bool) {
        let entries = listed.clone().map(|held| (held.id, held));
        if is_full {
            // Unlike inserting, this fills the nodes of the tree.
            self.held = entries.collect();
            self.load.outliers = Some(Outliers::default());
        } else {
            self.held.extend(entries);
        }
        let Some(outliers) = &mut self.load.outliers else { return };
        for held in listed {
            outliers.largest_bytes = outliers.largest_bytes.max(held.size_bytes);
            if held.begins || held.filling || held.reads_per_s.0 > 0 || held.writes_per_s.0 > 0 {
                outliers.active.insert(held.id);
            } else {
                outliers.active.remove(&held.id);
            }
        }
    }

    /// Returns at least the copies that have load, are being filled, or are beginning as primaries.
    pub(super) fn active_copies(&self) -> Box<dyn Iterator<Item = &HeldShard> + '_> {
        match &self.load.outliers {
            Some(outliers) => Box::new(outliers.active.iter().filter_map(|shard| self.held.get(shard))),
            None => Box::new(self.held.values()),
        }
    }

    /// Returns the copies with more than `bytes`.
    pub(super) fn larger_than(&self, bytes: u64) -> impl Iterator<Item = &HeldShard> {
        let may_have_any = self.load.outliers.as_ref().is_none_or(|outliers| outliers.largest_bytes > bytes);
        may_have_any
            .then(|| self.held.values())
            .into_iter()
            .flatten()
            .filter(move |held| held.size_bytes > bytes)
    }
}
