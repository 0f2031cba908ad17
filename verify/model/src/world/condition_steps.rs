//! The steps of conditional writes, and the checks of their replies.

use std::collections::BTreeSet;

use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_data_node::unstable::{ClientWrite, Input, Operation};
use ruvector_cluster_protocol::ids::Position;

use super::World;
use crate::copy::CopyId;
use crate::ghost::{Began, Rule};
use crate::key::Key;

impl World {
    /// Returns the stamps that a client may expect: the key's first one, and those that a stale read could return.
    pub(crate) fn known_stamps(&self, key: Key) -> BTreeSet<Position> {
        let on_disks = self.copies().map(|id| self[id].found(key).position);
        let stamps = on_disks.chain([self.ghost.keys[key.0].first_stamp]);
        stamps.filter(|stamp| *stamp != Position::default()).collect()
    }

    /// Sends a client's conditional write to a copy.
    pub(crate) fn write_if(&mut self, at: CopyId, key: Key, value: String, stamp: Position) {
        let value = Some(Value::from(value));
        let write =
            ClientWrite { if_stamp: Some(stamp), ..ClientWrite::new(key.name().into(), value.clone()) };
        self.call(at, key, value, Operation::Write(write));
    }

    /// Runs the next step of the copy's oldest read of stamps: it reads the disk, or delivers the result. Returns
    /// false if there is no such read.
    pub(crate) fn continue_stamp_read(&mut self, at: CopyId) -> bool {
        if self[at].stamp_reads.is_empty() {
            return false;
        }
        let copy = &mut self[at];
        let read = &mut copy.stamp_reads[0];
        if read.is_done {
            let read = copy.stamp_reads.remove(0);
            self.step(at, Input::StampsRead { op: read.op, stamps: read.stamps });
        } else {
            read.stamps = copy.disk.as_ref().map(|disk| {
                read.keys.iter().map(|key| disk.writes.get(key).map(|write| write.position)).collect()
            });
            read.is_done = true;
        }
        true
    }

    /// Checks that an acknowledged write at `position` directly follows the write of its key that it expected.
    pub(super) fn check_condition_held(
        &mut self,
        at: CopyId,
        key: Key,
        expected: Position,
        position: Position,
    ) {
        let log = self[at].disk.iter().flat_map(|disk| &disk.state.tail.entries);
        let earlier = log.filter(|entry| *entry.key == *key.name() && entry.position < position);
        // The tail of a copy that was filled may begin after the previous write.
        if let Some(previous) = earlier.map(|entry| entry.position).max().filter(|last| *last != expected) {
            let how = format!("the write at {position:?} expects {expected:?}, but follows {previous:?}");
            self.ghost.violate(Rule::ConditionHeld, how);
        }
        if !self.ghost.keys[key.0].met_conditions.insert(expected) {
            self.ghost
                .violate(Rule::ConditionHeld, format!("two writes of {key:?} both replace {expected:?}"));
        }
    }

    /// Checks a failed condition as a read of the primary's disk, which must have another stamp. The other rules
    /// then require that this stamp is not stale, and is never lost.
    pub(super) fn check_condition_failed(&mut self, at: CopyId, key: Key, expected: Position, began: Began) {
        let found = self[at].found(key);
        if found.position == expected || found.position < began.position {
            let how = format!("{at:?} rejects {expected:?} with {found:?}, after {began:?} was observed");
            self.ghost.violate(Rule::FailureJustified, how);
        }
        self.ghost.read(key, began.position, found);
    }
}
