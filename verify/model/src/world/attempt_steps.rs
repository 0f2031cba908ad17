//! The steps of repeated and given-up writes, and the checks of their effects.

use ruvector_cluster_data_node::unstable::{Input, Operation};
use ruvector_cluster_protocol::ids::Position;

use super::World;
use crate::attempts::Attempt;
use crate::copy::{CopyId, Waiter};
use crate::ghost::Rule;
use crate::key::KEY;

impl World {
    /// Delivers an attempt to a copy.
    pub(crate) fn attempt(&mut self, at: CopyId, attempt: Attempt) {
        // A late forward keeps its epoch. A client's late attempt is routed by the node that it reaches.
        let epoch = (attempt == Attempt::GivenUp).then_some(self.ghost.keys[KEY.0].first_stamp.epoch);
        let write = attempt.write();
        let began = self.began(at, KEY);
        let waiter = Waiter::Client {
            key: KEY,
            value: write.value.clone(),
            if_stamp: None,
            began,
            attempt: Some(attempt),
        };
        let ticket = self[at].wait(waiter);
        self.step(at, Input::Client { ticket, epoch, operation: Operation::Write(write) });
    }

    /// Records that an attempt has succeeded, with its call's write at `position`.
    pub(super) fn attempt_succeeded(&mut self, attempt: Attempt, position: Position) {
        if let Some(value) = attempt.fenced_value() {
            self.ghost.fenced_after.entry(value).or_insert(position);
        }
        if let Some(value) = attempt.value() {
            self.took_effect(value, position);
        }
    }

    /// Records the attempts' values that a read at a primary would return, whether or not a client is waiting for them.
    pub(super) fn observe_effects(&mut self) {
        for id in self.copies() {
            let found = self[id].found(KEY);
            let mut values = Attempt::ALL.into_iter().filter_map(Attempt::value);
            if let Some(value) = values.find(|value| found.value.as_deref() == Some(value.as_bytes()))
                && self[id].replica.as_ref().is_some_and(|replica| replica.status().serving)
            {
                self.took_effect(value, found.position);
            }
        }
    }

    fn took_effect(&mut self, value: &'static str, position: Position) {
        let first = *self.ghost.effects.entry(value).or_insert(position);
        if first != position {
            self.ghost.violate(
                Rule::OnceWithinCall,
                format!("{value:?} is written at {first:?} and at {position:?}"),
            );
        }
        if let Some(fence) = self.ghost.fenced_after.get(value).copied().filter(|fence| *fence < position) {
            self.ghost.violate(
                Rule::OnceWithinCall,
                format!("{value:?} is written at {position:?}, after {fence:?}"),
            );
        }
    }
}
