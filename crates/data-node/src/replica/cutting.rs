//! Decides when a copy makes the cuts of its shard (docs/concepts/splits.md).
//!
//! The control cluster commits a cut while the shard serves. A node holds back the assignments of both halves ([`obstacle`]) until
//! its copy has made the cut. To the copy, that is like a delayed assignment, which fencing tolerates. The steps are:
//!
//! 1. `Input::CloseFor`. The primary finishes its writes in flight, and notifies the other copies, which wait for that. Each
//!    copy then adopts the cut's epoch. From then on it is *closed*: it accepts no write, and confirms no primary.
//! 2. The store makes the split-off copy durable, unless the node has one already. Then it replaces the undivided copy by the
//!    remaining half. After a crash in between, the undivided copy is still closed, and makes the cut again.
//! 3. `Input::CutMade` and `Input::Inherit`. Both copies get their assignments, and begin as after a failover.
//!
//! Invariants:
//!
//! 1. A copy acts only on assignments and requests that have the same cuts as the copy.
//! 2. Both halves keep the whole tail, since positions have no gaps. Keys of the other half read as absent on every copy.
//! 3. A promise that the undivided copy made binds both halves.
//! 4. A shard's copy is neither created nor reported as lost while an undivided copy on the node may contain it.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, Position, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, Role};

use super::copy::CopyState;
use super::fencing::Fencing;
use super::input::Operation;
use super::output::Output;
use super::partitioning::{Partitioning, is_routed_to};
use super::rollback::Age;
use super::store::{StoreAction, StoreState};
use super::verification::Verification;
use super::wire::Request;
use super::{Replica, Then};

/// How long a primary waits for its writes in flight. This is the timeout of a write.
const PRIMARY_WAIT_MS: u64 = 2_000;
/// How long another copy waits for the primary to close.
const REPLICA_WAIT_MS: u64 = 3_000;

/// What a node has of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Local {
    /// No usable copy.
    #[default]
    Absent,
    /// The store can't be opened yet.
    Unread,
    /// A copy that has made these cuts.
    Copy(Cuts),
}

/// Why an assignment can't take effect yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Obstacle {
    /// A copy on the node has to make this cut first.
    Cut(Cut),
    /// A store that can't be opened yet may contain the shard.
    Unread,
}

/// Returns what holds back the assignment of `shard`, which has `cuts`.
pub fn obstacle(shard: ShardId, cuts: &Cuts, local: impl Fn(ShardId) -> Local) -> Option<Obstacle> {
    let has_copy = matches!(local(shard), Local::Copy(_));
    let mut candidates = cuts.iter().enumerate().rev().filter(|(_, cut)| !has_copy || cut.from == shard);
    candidates.find_map(|(made, cut)| match local(cut.from) {
        Local::Copy(own) if *own == cuts[..made] => Some(Obstacle::Cut(*cut)),
        Local::Unread if cut.from != shard => Some(Obstacle::Unread),
        Local::Copy(_) | Local::Unread | Local::Absent => None,
    })
}

/// What a split-off copy takes over from the undivided one, besides its data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Inheritance {
    cuts: Cuts,
    fencing: Option<Fencing>,
    age: Age,
    is_verified: bool,
}

/// A replica's state for cuts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Cutting {
    /// The cuts of the copy, or of the assignment if there is no copy.
    cuts: Cuts,
    partitioning: Option<Partitioning>,
    stage: Stage,
    /// The epoch of the latest cut that another copy has closed for.
    seen: Epoch,
    /// The store may have a copy that counts as lost, because its shard lacks one of its cuts.
    has_void_copy: bool,
    /// A checkpoint that arrived without a copy. It applies to a copy that a cut creates before the first assignment.
    pub(super) checkpoint: Option<Position>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Open,
    Closing {
        cut: Cut,
        until_ms: u64,
    },
    Closed(Cut),
}

impl Replica {
    /// Sets how the shard's collection is partitioned.
    pub(crate) fn partitioned(mut self, partitioning: Option<Partitioning>) -> Self {
        self.cutting.partitioning = partitioning;
        self
    }

    pub(super) fn on_cuts_found(&mut self, cuts: Cuts) {
        self.cutting.cuts = cuts;
    }

    /// Returns the cuts that the store must record when it creates a copy.
    pub fn cuts(&self) -> &Cuts {
        &self.cutting.cuts
    }

    /// Returns this shard's input for [`obstacle`].
    pub fn local(&self) -> Local {
        match &self.copy {
            Some(_) => Local::Copy(self.cutting.cuts.clone()),
            None if self.is_unread() => Local::Unread,
            None => Local::Absent,
        }
    }

    /// Applies the assignment of a shard that has `cuts`, unless the copy has other cuts.
    pub(super) fn on_assigned_with_cuts(&mut self, assignment: Assignment, cuts: Cuts) {
        if self.copy.is_some() && cuts != self.cutting.cuts {
            if cuts.starts_with(&self.cutting.cuts) || assignment.epoch < self.cutting.cuts.last_epoch() {
                // The store has only now been opened and lacks a cut, or the assignment is outdated.
                self.step_down();
                self.assignment = None;
                return;
            }
            // A restored cluster has resumed without this node, and without one of the copy's cuts. So the copy lacks keys.
            // The assignments of rolled-back control nodes never get here (`agent/seen.rs`).
            self.on_copy_lost();
            self.cutting.has_void_copy = true;
        }
        // `on_assigned` deletes only a copy that it knows, which would leave the void copy's files behind.
        if assignment.role == Role::Retiring
            && std::mem::take(&mut self.cutting.has_void_copy)
            && self.copy.is_none()
        {
            self.store(StoreAction::Delete, Then::Nothing);
        }
        (self.cutting.cuts, self.cutting.stage) = (cuts, Stage::Open);
        self.on_assigned(assignment);
    }

    /// Starts to close the copy for its next cut. `assigned` is the epoch of the assignment that waits for the cut. If the shard has
    /// changed again since the cut, the copy closes at once.
    pub(super) fn begin_closing(&mut self, cut: Cut, assigned: Epoch) {
        let wait_ms = if self.lead.is_some() { PRIMARY_WAIT_MS } else { REPLICA_WAIT_MS };
        let until_ms =
            if assigned.0 == cut.epoch.0 + 1 { self.out.now_ms.saturating_add(wait_ms) } else { 0 };
        self.cutting.stage = match self.cutting.stage {
            // The shell repeats this input, which must neither reopen the copy nor extend its wait.
            stage if self.cutting.cuts.contains(&cut) || stage == Stage::Closed(cut) => stage,
            Stage::Closing { until_ms: earlier_ms, .. } => {
                Stage::Closing { cut, until_ms: until_ms.min(earlier_ms) }
            }
            Stage::Open | Stage::Closed(_) => Stage::Closing { cut, until_ms },
        };
    }

    /// Returns the cut that the store may make now. The replica issues no store action until that cut is made, or it gets an
    /// assignment.
    pub fn due_cut(&self) -> Option<Cut> {
        match self.cutting.stage {
            Stage::Closed(cut) if self.copy.is_some() && self.ops.is_empty() => Some(cut),
            Stage::Closed(_) | Stage::Closing { .. } | Stage::Open => None,
        }
    }

    pub(super) fn on_cut_made(&mut self, cut: Cut) {
        (self.cutting.cuts, self.cutting.stage) = (self.cutting.cuts.with(cut), Stage::Open);
        let inheritance = Inheritance {
            cuts: self.cutting.cuts.clone(),
            fencing: self.fencing.clone(),
            age: self.age.clone(),
            is_verified: self.verification == Verification::Done,
        };
        self.out.push(Output::Inheritance(Box::new(inheritance)));
    }

    /// Installs the copy that a cut has created, whose store has `state`. Keeps any copy that the node had already.
    pub(super) fn on_inherit(&mut self, from: Inheritance, state: StoreState) {
        if let Some((own, theirs)) = self.fencing.as_mut().zip(from.fencing)
            && !is_on(Mutant::PromiseBindsOneHalf)
        {
            own.inherit_promises(theirs);
        }
        // The shard has a history of its own on this node, so the store has not created a new copy, or it is
        // outdated.
        if self.local() != Local::Absent || !self.ops.is_empty() || self.lost_upto > Epoch(0) {
            return;
        }
        (self.copy, self.cutting.cuts, self.age) = (Some(CopyState::new(state)), from.cuts, from.age);
        // Otherwise a half that outlives its other copies would wait for them, although its node never restarted.
        if from.is_verified {
            self.verification = Verification::Done;
        }
        // A node that registered before the cut has only the undivided shard's checkpoint.
        if let Some(checkpoint) = self.cutting.checkpoint.take() {
            self.forget_checkpoint();
            self.on_checkpoint(checkpoint);
        }
    }

    /// Returns the epoch of the last cut that the copy has made or closed for. Each request to another copy must carry it.
    pub fn cut_epoch(&self) -> Epoch {
        match self.cutting.stage {
            Stage::Closed(cut) => cut.epoch,
            Stage::Open | Stage::Closing { .. } => self.cutting.cuts.last_epoch(),
        }
    }

    pub(super) fn on_cut_seen(&mut self, cut_epoch: Epoch) {
        self.cutting.seen = self.cutting.seen.max(cut_epoch);
    }

    /// Whether the copy may handle `request` now. `cut_epoch` is the sender's. If not, the shell delivers a tick, and asks again
    /// later or responds `not_yet`.
    pub(crate) fn can_admit(&self, cut_epoch: Epoch, request: &Request) -> bool {
        let is_stale = self.copy.as_ref().is_some_and(|copy| request.epoch() < copy.adopted);
        let has_same_keys = cut_epoch == self.cutting.cuts.last_epoch() && !self.is_closed();
        // A stale request, or one to an unopened store, is refused without touching any key, so it need not
        // wait.
        has_same_keys || is_stale || self.is_unread() || is_on(Mutant::AdoptBeforeCut)
    }

    pub(super) fn is_closing(&self) -> bool {
        self.cutting.stage != Stage::Open
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.cutting.stage, Stage::Closed(_))
    }

    /// Whether the operation writes a key that belongs to another shard. The shell checks reads.
    pub(super) fn has_moved(&self, operation: &Operation) -> bool {
        let Cutting { cuts, partitioning, .. } = &self.cutting;
        let Operation::Write(write) = operation else { return false };
        match write.marker_cuts {
            // A marker stands for all keys that the sender believes this shard to have.
            Some(cut_count) => cut_count != cuts.len(),
            None => !is_routed_to(self.shard, cuts, *partitioning, &write.key),
        }
    }

    /// Closes the copy once no write of the undivided shard is in flight, or the wait is over.
    pub(super) fn close_if_due(&mut self) {
        let Stage::Closing { cut, until_ms } = self.cutting.stage else { return };
        let follows = self
            .assignment
            .as_ref()
            .is_some_and(|old| old.role == Role::Replica && old.epoch.0 + 1 == cut.epoch.0);
        // A primary waits for its writes in flight. A replica waits for its primary, whose writes need it.
        let is_busy = self
            .lead
            .as_ref()
            .map_or(follows && self.cutting.seen < cut.epoch, |lead| !lead.pending.is_empty());
        if is_busy && self.out.now_ms < until_ms {
            return;
        }
        // This request only makes the other copies close, so that all cut at the same time.
        for peer in self.lead.iter().flat_map(|lead| lead.peers.values()).filter(|peer| !peer.down) {
            self.out.send(peer.at.clone(), Request::Adopt { epoch: cut.epoch, marks: Vec::new() });
        }
        self.step_down();
        (self.fill, self.cutting.stage) = (None, Stage::Closed(cut));
        self.adopt(cut.epoch);
    }
}

/// Whether a copy of `shard` that has made `cuts` may serve `key`. The sender of a request may not know all cuts.
pub fn has_key(shard: ShardId, cuts: &Cuts, key: &str) -> bool {
    cuts.leave_key_in(shard, key) || is_on(Mutant::KeysUnchecked)
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::NodeId;

    use super::*;
    use crate::replica::Limits;
    use crate::replica::input::Input;

    fn cut() -> Cut {
        Cut::new(ShardId(8), ShardId(64), Epoch(2))
    }

    #[test]
    fn a_split_off_shard_waits_for_any_store_that_may_contain_it() {
        let cuts = Cuts::default().with(cut());
        let (whole, half) = (Local::Copy(Cuts::default()), Local::Copy(cuts.clone()));
        for (of_8, of_64, expected) in [
            (&whole, &Local::Absent, Some(Obstacle::Cut(cut()))),
            (&whole, &Local::Unread, Some(Obstacle::Cut(cut()))),
            (&Local::Unread, &Local::Unread, Some(Obstacle::Unread)),
            (&whole, &half, None),
            (&half, &Local::Absent, None),
        ] {
            let local = |shard: ShardId| if shard.0 == 8 { of_8.clone() } else { of_64.clone() };
            assert_eq!(obstacle(ShardId(64), &cuts, local), expected, "{of_8:?} {of_64:?}");
        }
    }

    #[test]
    fn a_half_is_rolled_back_by_either_shards_checkpoint() {
        let state = StoreState { full: true, ..StoreState::default() };
        for checked in [0, 1] {
            let new = |(shard, found)| {
                Replica::new(NodeId::new("a").unwrap(), ShardId(shard), Limits::default(), found)
            };
            let mut replicas = [(8, Some(state.clone())), (64, None)].map(new);
            replicas[checked].handle(0, Input::Checkpoint(Position { epoch: Epoch(1), n: 5 }));
            let [whole, half] = &mut replicas;
            let Some(Output::Inheritance(from)) = whole.handle(0, Input::CutMade(cut())).pop() else {
                panic!("no inheritance")
            };
            half.handle(0, Input::Inherit(Box::new((*from, state.clone()))));
            assert!(half.is_set_back());
        }
    }
}
