//! Applies a batch of the leader's decisions that follows graceful stops of data nodes.

use super::tx::Tx;
use super::{MAX_BATCH, bounded};
use crate::engine::metadata::command::Change;
use crate::engine::metadata::messages::Message;
use crate::engine::metadata::outcome::{Answer, Rejection};
use crate::engine::metadata::stops::CoordinateStops;

impl Tx<'_> {
    pub(super) fn coordinate_stops(&mut self, command: &CoordinateStops) -> Result<Answer, Rejection> {
        self.require_serving()?;
        bounded(command.changes.len(), MAX_BATCH, "changes")?;
        let results = command.changes.iter().map(|change| {
            if let Change::Down { node, incarnation } = change
                && command.stopped.contains(node)
            {
                return self.down(node, *incarnation, Some(Message::NodeStopped { node: node.clone() }));
            }
            self.change(change)
        });
        let changes = results.collect();
        self.record_stops(&command.stopped);
        Ok(Answer::Coordinated { changes })
    }
}
