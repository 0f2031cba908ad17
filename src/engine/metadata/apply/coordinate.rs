//! Applies a batch of the leader's decisions.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;

use super::tx::Tx;
use super::{MAX_BATCH, bounded};
use crate::engine::metadata::command::Change;
use crate::engine::metadata::messages::Message;
use crate::engine::metadata::outcome::{Answer, Rejection};

impl Tx<'_> {
    pub(super) fn coordinate(
        &mut self,
        changes: &[Change],
        stopped: &BTreeSet<NodeId>,
    ) -> Result<Answer, Rejection> {
        bounded(changes.len(), MAX_BATCH, "changes")?;
        let changes = changes.iter().map(|change| self.change(change, stopped)).collect();
        if !stopped.is_empty() {
            self.record_stops(stopped);
        }
        Ok(Answer::Coordinated { changes })
    }

    /// Applies one of the leader's decisions.
    fn change(&mut self, change: &Change, stopped: &BTreeSet<NodeId>) -> Result<(), Rejection> {
        match change {
            Change::Down { node, incarnation } => {
                let cause = stopped.contains(node).then(|| Message::NodeStopped { node: node.clone() });
                self.down(node, *incarnation, cause)
            }
            Change::Alive { node, incarnation } => self.alive(node, *incarnation),
            Change::Failover { shard, if_epoch, to } => self.failover(*shard, *if_epoch, to),
            Change::Assign { shard, if_epoch, primary, replicas } => {
                self.assign(*shard, *if_epoch, primary, replicas)
            }
            Change::Migrate(request) => self.queue(request, false).map(|_| ()),
            Change::Step { migration, if_epoch, if_phase, step } => {
                self.step(*migration, *if_epoch, *if_phase, step)
            }
            Change::Retire { shard, node, if_epoch } => self.retire(*shard, node, *if_epoch),
            Change::Drained { node } => self.drained(node),
            Change::MaintenanceOver { node } => self.maintenance_over(node),
        }
    }
}
