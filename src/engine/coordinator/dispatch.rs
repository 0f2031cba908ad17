//! Gives slots and free space to planned moves, and puts repairs first.
//!
//! - A repair that lacks a slot cancels the transfers that hold it, if they only balance. So does a repair of their own shard.
//!   So does one that waits for the bandwidth limit.
//! - No transfer that only balances starts on a node that sends or receives for a repair, since it would take half its bandwidth.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{MigrationId, NodeId};
use ruvector_cluster_protocol::wire::{MigrationKind, Move, Phase};

use crate::engine::leader_view::{LeaderView, Now};
use crate::engine::metadata::{Change, Metadata, MigrationRow, NewMigration, Step};
use crate::engine::migration::{Lacking, Parties, Slots, Turn};
use crate::engine::placement::{Room, blocks_repair, is_repair, may_yield, only_balances};

/// The changes that one decision has made so far, and what remains for further ones.
#[derive(Clone)]
pub(super) struct Dispatch<'a> {
    metadata: &'a Metadata,
    leader_view: &'a LeaderView,
    slots: Slots<'a>,
    room: Room<'a>,
    /// The transfers that hold slots, and would yield them to a repair.
    yielding: Vec<&'a MigrationRow>,
    /// The nodes that send or receive for a repair, or will once it has a slot.
    repairing: BTreeSet<&'a NodeId>,
    /// Whether a handover has a slot.
    has_hand_over: bool,
    pub(super) changes: Vec<Change>,
}

/// Returns whether a repair could start now: a slot is free, or a transfer would yield one.
pub(super) fn may_start_repair(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> bool {
    !Slots::wanted(metadata, leader_view, now).is_full()
        || metadata.live_migrations().any(|row| may_yield(metadata, leader_view, row))
}

/// Returns the queued moves of `rebalance run` that wait for running repairs. In a slot that one has freed, they would only be
/// cancelled for the next.
pub(super) fn behind_repairs(metadata: &Metadata, leader_view: &LeaderView) -> BTreeSet<MigrationId> {
    if !metadata.live_migrations().any(|row| row.has_begun() && is_repair(row)) {
        return BTreeSet::new();
    }
    let waits = |row: &&MigrationRow| {
        row.phase == Phase::Queued && row.by_operator && may_yield(metadata, leader_view, row)
    };
    metadata.live_migrations().filter(waits).map(|row| row.id).collect()
}

impl<'a> Dispatch<'a> {
    pub(super) fn of(metadata: &'a Metadata, leader_view: &'a LeaderView, now: Now) -> Self {
        let mut dispatch = Self {
            metadata,
            leader_view,
            slots: Slots::wanted(metadata, leader_view, now),
            room: Room::of(metadata, leader_view, metadata.policy()),
            yielding: Vec::new(),
            repairing: BTreeSet::new(),
            has_hand_over: false,
            changes: Vec::new(),
        };
        // An operator's queued migrations hold no slot.
        for row in metadata.live_migrations().filter(|row| row.phase != Phase::Queued || !row.by_operator) {
            dispatch.has_hand_over |= row.kind == MigrationKind::Promote;
            if may_yield(metadata, leader_view, row) {
                dispatch.yielding.push(row);
            } else if is_repair(row) {
                dispatch.note_repair(dispatch.parties_of(row));
            }
        }
        dispatch
    }

    fn parties_of(&self, row: &'a MigrationRow) -> Option<Parties<'a>> {
        self.metadata.shard(row.shard).map(|shard| Parties::of(row, shard))
    }

    fn parties<'s>(&self, step: &'s Move) -> Option<Parties<'s>>
    where
        'a: 's,
    {
        let shard = self.metadata.shard(step.shard)?;
        Some(Parties { shard, kind: step.kind, to: step.to.as_ref() })
    }

    fn note_repair(&mut self, parties: Option<Parties<'a>>) {
        if let Some((sender, target)) = parties.and_then(|parties| parties.copying()) {
            self.repairing.extend([sender, target]);
        }
    }

    /// Whether all slots are taken.
    pub(super) fn is_full(&self) -> bool {
        self.slots.is_full()
    }

    /// Whether not even a repair can get a slot.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_full() && self.yielding.is_empty()
    }

    /// Cancels the transfers that hold up a repair which is not in the plan.
    pub(super) fn unblock_repairs(&mut self, now: Now) {
        let (metadata, leader_view) = (self.metadata, self.leader_view);
        let log_ms = now.log_ms(metadata);
        for row in metadata.live_migrations() {
            if may_yield(metadata, leader_view, row) && blocks_repair(metadata, leader_view, row, log_ms) {
                // The next plan has the repair of this shard.
                self.cancel(row);
            }
        }
        // A cancellation is rejected if its transfer has just entered another phase, but the repair is queued all the same.
        for row in metadata.live_migrations().filter(|row| row.phase == Phase::Queued && is_repair(row)) {
            let Some(parties) = self.parties_of(row) else { continue };
            let mut others = self.slots.clone();
            others.release(parties);
            for row in self.obstacles(&others, parties, Turn::QueueToo).unwrap_or_default() {
                self.cancel(row);
            }
        }
    }

    /// Cancels the transfer that started last, if it only balances and a queued repair waits for `max_bytes_per_s`. That transfer
    /// occupies the budget for its whole size, but only until its abort.
    pub(super) fn free_budget(&mut self, now: Now) {
        let metadata = self.metadata;
        let repair = metadata.live_migrations().find(|row| row.phase == Phase::Queued && is_repair(row));
        let Some(parties) = repair.and_then(|row| self.parties_of(row)) else { return };
        let lacking =
            Slots::taken(metadata, self.leader_view, now).lacking(parties, Turn::Start { known_ms: 0 });
        let last_ms = metadata.migrations().filter_map(|row| row.started_ms).max();
        let last = self.yielding.iter().copied().find(|row| row.has_begun() && row.started_ms == last_ms);
        if let (Some(Lacking::Rate { from_ms: Some(_), .. }), Some(last)) = (lacking, last) {
            self.cancel(last);
        }
    }

    fn cancel(&mut self, row: &'a MigrationRow) {
        if let Some(index) = self.yielding.iter().position(|other| other.id == row.id) {
            self.yielding.remove(index);
            self.parties_of(row).into_iter().for_each(|parties| self.slots.release(parties));
        }
        let step = Step::yielding();
        self.changes.push(Change::Step { migration: row.id, if_epoch: row.epoch, if_phase: row.phase, step });
    }

    /// Queues a move that restores a rule, and cancels what holds its slots. Returns whether it was queued.
    pub(super) fn repair(&mut self, step: &'a Move) -> bool {
        let Some(parties) = self.parties(step) else { return false };
        if !self.has_space(step) {
            return false;
        }
        self.note_repair(Some(parties));
        // Handovers copy nothing, so one slot serves them all in turn. A surplus copy can wait.
        let may_cancel = match step.kind {
            MigrationKind::Move | MigrationKind::Add => true,
            MigrationKind::Promote => !self.has_hand_over,
            MigrationKind::Remove => false,
        };
        if may_cancel {
            for row in self.obstacles(&self.slots, parties, Turn::QueueAhead).unwrap_or_default() {
                self.cancel(row);
            }
        }
        self.queue(step, Turn::QueueAhead)
    }

    /// Returns the transfers that must yield for `parties` to get their slots, or `None` if that would not suffice.
    fn obstacles(
        &self,
        slots: &Slots<'a>,
        parties: Parties<'_>,
        turn: Turn,
    ) -> Option<Vec<&'a MigrationRow>> {
        let mut obstacles = Vec::new();
        // Most repairs cancel nothing, so the slots are cloned only when one does.
        let mut slots = Cow::Borrowed(slots);
        while let Some(lacking) = slots.lacking(parties, turn) {
            let frees = |row: &'a MigrationRow| {
                let (sender, target) = self.parties_of(row)?.copying()?;
                let is_useful = match &lacking {
                    Lacking::Any { .. } => true,
                    Lacking::Out { node, .. } => node == sender,
                    Lacking::Into { node, .. } => node == target,
                    Lacking::Rate { .. } => false,
                };
                // The best one also frees the repair's other slots, and has the least work to lose.
                let shared =
                    parties.copying().map(|(from, to)| u8::from(from == sender) + u8::from(to == target));
                let copied = self.leader_view.progress.get(&row.id).and_then(|progress| progress.bytes_done);
                (is_useful && !obstacles.contains(&row)).then_some(((Reverse(shared), copied), row))
            };
            let (_, row) = self.yielding.iter().copied().filter_map(frees).min_by_key(|(rank, _)| *rank)?;
            slots.to_mut().release(self.parties_of(row)?);
            obstacles.push(row);
        }
        Some(obstacles)
    }

    /// Whether the move only balances, and has to wait for a repair.
    pub(super) fn is_held(&self, step: &Move) -> bool {
        let Some((sender, target)) = self.parties(step).and_then(|parties| parties.copying()) else {
            return false;
        };
        (self.repairing.contains(sender) || self.repairing.contains(target)) && only_balances(&step.reason)
    }

    /// Queues a move that restores no rule. Returns whether it was queued.
    pub(super) fn balance(&mut self, step: &'a Move, turn: Turn) -> bool {
        !self.is_held(step) && self.has_space(step) && self.queue(step, turn)
    }

    fn has_space(&self, step: &Move) -> bool {
        let fits = |to: &NodeId| self.room.is_known(to) && self.room.fits(to, step.shard, step.bytes);
        step.bytes == 0 || step.to.as_ref().is_none_or(fits)
    }

    /// Reserves the move's slots and its space, if the slots are free.
    fn queue(&mut self, step: &'a Move, turn: Turn) -> bool {
        let Some(parties) = self.parties(step) else { return false };
        if !self.slots.try_take(parties, turn) {
            return false;
        }
        if let Some(to) = &step.to {
            self.room.reserve(to, step.shard, step.bytes);
        }
        self.has_hand_over |= step.kind == MigrationKind::Promote;
        self.changes.push(Change::Migrate(NewMigration {
            shard: step.shard,
            kind: Some(step.kind),
            from: step.from.clone(),
            to: step.to.clone(),
            if_epoch: Some(parties.shard.epoch),
            reason: step.reason.clone(),
        }));
        true
    }
}
