//! Decides what a copy does while its node's disk has stalled.
//!
//! A stalled disk may be merely slow, and a slow copy is better than none. So a copy *steps back* only if the shard works without it.
//! Its state machine then takes the store for failing, which means that it waits for no store action, and others continue
//! without it. The actions themselves stay queued behind the one that hangs, so nothing overtakes a call that completes late.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Assignment, Phase, Role};

use super::CopyTask;
use crate::replica::input::Input;

/// Whether the copy on the stalled `node` steps back. `is_stalled` says which other nodes have stalled.
fn steps_back(
    assignment: &Assignment,
    node: &NodeId,
    min_in_sync: u32,
    is_stalled: impl Fn(&NodeId) -> bool,
) -> bool {
    if assignment.role == Role::Primary {
        // Only the leader knows whether another copy can do better. It then starts a hand-over.
        let handing_over =
            assignment.migration.as_ref().filter(|migration| migration.phase == Phase::HandingOver);
        return handing_over
            .and_then(|migration| migration.target.as_ref())
            .is_some_and(|target| target.node != *node);
    }
    let others = assignment.in_sync.iter().filter(|member| *member != node && !is_stalled(member)).count();
    others >= min_in_sync.max(assignment.min_in_sync.unwrap_or(1)) as usize
}

impl CopyTask {
    /// Passes the start or the end of a fault of the store on to the state machine.
    pub(super) fn set_store_failing(&mut self, is_failing: bool) {
        self.is_store_failing = is_failing;
        let fails = is_failing || *self.published.steps_back.borrow();
        self.step(if fails { Input::StoreFails } else { Input::StoreWorks });
    }

    /// Steps back or returns, after the disk, the assignment or the settings have changed.
    pub(super) fn follow_stall(&mut self) {
        let min_in_sync = self.min_in_sync.unwrap_or(1);
        let now = *self.is_stalled.borrow()
            && self.assigned.as_ref().is_some_and(|(assignment, _)| {
                steps_back(assignment, &self.parts.node, min_in_sync, |peer| {
                    self.parts.lease.disk().is_peer_stalled(peer)
                })
            });
        if self.published.steps_back.send_if_modified(|before| std::mem::replace(before, now) != now) {
            self.set_store_failing(self.is_store_failing);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn copy_steps_back_only_if_the_shard_works_without_it() {
        for (role, in_sync, min_in_sync, expected) in [
            ("primary", &["a"][..], 1, false),
            ("primary", &["a", "b"], 1, false),
            ("replica", &["a", "b"], 1, true),
            ("replica", &["a", "b"], 2, false),
            ("replica", &["a", "b", "c"], 2, true),
            ("replica", &["a"], 1, false),
            ("replica", &["a", "stalled"], 1, false),
            ("replica", &["a", "b", "stalled"], 1, true),
            ("learner", &["b"], 1, true),
            ("learner", &["b"], 2, false),
        ] {
            let assignment = json!({"shard": 0, "epoch": 1, "founding": false, "role": role, "in_sync_version": 1,
                "in_sync": in_sync, "copies": [], "migration": null});
            let (assignment, node) = (serde_json::from_value(assignment).unwrap(), NodeId::new("a").unwrap());
            assert_eq!(
                steps_back(&assignment, &node, min_in_sync, |peer| peer.as_str() == "stalled"),
                expected,
                "{assignment:?} {min_in_sync}"
            );
        }
    }
}
