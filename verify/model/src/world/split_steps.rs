//! The steps of a split: the commit of the cut, and a minimal runtime around `replica::cutting`.
//!
//! The runtime mirrors the data node's `copies/splits.rs` and `copies/task/cuts.rs`. It does not build halves in advance. Each of
//! the two disk steps takes its half from the closed copy.

use ruvector_cluster_data_node::replica::Replica;
use ruvector_cluster_data_node::replica::cutting::{Obstacle, obstacle};
use ruvector_cluster_data_node::replica::wire::Answer;
use ruvector_cluster_data_node::unstable::{Input, Output};
use ruvector_cluster_protocol::hashing::Cut;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::Role;

use super::World;
use crate::copy::{Assigned, CopyId, PeerRequest};
use crate::node::{NODES, Splitter};

/// How long a request from another copy waits for a cut, as in the data node.
const HOLD_MS: u64 = 500;

impl World {
    /// Commits a cut of the shard, whatever the state of its copies. Returns whether the state machine accepted it.
    pub(crate) fn split(&mut self, shard: ShardId) -> bool {
        let control = std::sync::Arc::make_mut(&mut self.control);
        let Some(into) = control.split(self.now_ms, shard, &mut self.ghost) else { return false };
        // A node opens the new shard when it starts to build the halves.
        for node in 0..NODES {
            if self[CopyId { node, shard }].assigned.is_some() {
                self.open(CopyId { node, shard: into });
            }
        }
        true
    }

    /// Returns the cut that holds back the copy's assignment, and that assignment. The model has no unreadable stores.
    fn awaited_cut(&self, id: CopyId) -> Option<(Cut, &Assigned)> {
        let held_back = self[id].held_back.as_ref()?;
        let local = |shard| self[id.sibling(shard)].replica.as_ref().map(Replica::local).unwrap_or_default();
        let Obstacle::Cut(cut) = obstacle(id.shard, &held_back.cuts, local)? else {
            unreachable!("{id:?} waits for something other than a cut")
        };
        Some((cut, held_back))
    }

    /// Delivers the node's assignments that no cut holds back.
    pub(super) fn deliver_assignments(&mut self, at: usize) {
        let mut ready = Vec::new();
        for id in self.copies_on(at) {
            match self.awaited_cut(id).map(|(cut, held_back)| (cut, held_back.assignment.epoch)) {
                Some((cut, epoch)) if epoch.0 > cut.epoch.0 + 1 => self.close(at, cut, epoch),
                Some(_) => {}
                None => ready.extend(self[id].held_back.clone().map(|assigned| (id, assigned))),
            }
        }
        for (id, assigned) in ready {
            (self[id].held_back, self[id].assigned) = (None, Some(assigned.clone()));
            self.step(id, Input::Assigned { assignment: Box::new(assigned.assignment), cuts: assigned.cuts });
        }
    }

    fn close(&mut self, node: usize, cut: Cut, assigned: Epoch) {
        self.step(CopyId { node, shard: cut.from }, Input::CloseFor { cut, assigned });
    }

    /// Returns the node's next cut, and the epoch of an assignment that waits for it.
    fn next_cut(&self, at: usize) -> Option<(Cut, Epoch)> {
        let awaited = self.copies_on(at).filter_map(|id| self.awaited_cut(id));
        let (cut, held_back) = awaited.min_by_key(|(cut, held_back)| {
            (self.nodes[at].splitter != Splitter::Closing(*cut), held_back.assignment.role != Role::Primary)
        })?;
        Some((cut, held_back.assignment.epoch))
    }

    /// Runs the next step of the node's splitter. Returns false if it has none, or has to wait.
    pub(crate) fn advance_splitter(&mut self, at: usize) -> bool {
        if let Splitter::BetweenDiskSteps(cut) = self.nodes[at].splitter {
            self.finish_cut(at, cut);
            return true;
        }
        let Some((cut, assigned)) = self.next_cut(at) else { return false };
        let whole = CopyId { node: at, shard: cut.from };
        if self.nodes[at].splitter != Splitter::Closing(cut) {
            self.node(at).splitter = Splitter::Closing(cut);
            self.open(whole.sibling(cut.into));
            self.close(at, cut, assigned);
            return true;
        }
        if self[whole].replica.as_ref().and_then(Replica::due_cut) != Some(cut) {
            return false;
        }
        if self[whole.sibling(cut.into)].disk.is_none() {
            self.store_half(whole.sibling(cut.into), cut);
        }
        self.node(at).splitter = Splitter::BetweenDiskSteps(cut);
        true
    }

    /// Makes one half durable. It gets its keys, and the undivided copy's epoch and tail.
    fn store_half(&mut self, half: CopyId, cut: Cut) {
        let whole = &self[half.sibling(cut.from)];
        let (mut disk, cuts) = (whole.disk.clone(), whole.cuts.clone());
        if let Some(disk) = &mut disk {
            disk.writes.retain(|key, _| cuts.next_moves(key) == (half.shard == cut.into));
        }
        (self[half].disk, self[half].cuts) = (disk, cuts.with(cut));
    }

    /// Runs the second disk step, notifies both replicas, and delivers the assignments that waited.
    fn finish_cut(&mut self, at: usize, cut: Cut) {
        let [remaining, split_off] = [cut.from, cut.into].map(|shard| CopyId { node: at, shard });
        self.store_half(remaining, cut);
        let inheritance = self.handle(remaining, Input::CutMade(cut)).pop();
        self.release_requests(remaining);
        if let (Some(Output::Inheritance(from)), Some(disk)) = (inheritance, &self[split_off].disk) {
            self.step(split_off, Input::Inherit(Box::new((*from, disk.state.clone()))));
        }
        self.release_requests(split_off);
        self.node(at).splitter = Splitter::Idle;
        self.deliver_assignments(at);
    }

    /// Holds a request whose sender has other cuts than its receiver.
    pub(super) fn hold_request(&mut self, request: PeerRequest) {
        let (id, until_ms) = (request.to, self.clock_ms(request.to.node) + HOLD_MS);
        self[id].awaiting_cut.push((request, until_ms));
        self.step(id, Input::Tick);
    }

    /// Delivers the held requests that the copy now admits, and responds `not_yet` to the overdue ones.
    pub(super) fn release_requests(&mut self, id: CopyId) {
        if self[id].awaiting_cut.is_empty() {
            return;
        }
        let mut waiting = Vec::new();
        for (request, until_ms) in std::mem::take(&mut self[id].awaiting_cut) {
            let Some(request) = self.try_deliver(request) else { continue };
            if self.clock_ms(id.node) < until_ms {
                waiting.push((request, until_ms));
            } else {
                self.respond(request.caller, Answer::NotYet { epoch: request.body.epoch() });
            }
        }
        self[id].awaiting_cut = waiting;
    }
}
