//! Gives slots and free space to planned moves, and puts repairs first.
//!
//! - A repair that lacks a slot cancels the transfers that hold it, if they only balance. So does a repair of their own shard.
//! - No transfer that only balances starts on a node that sends or receives for a repair, since it would take half its bandwidth.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Move, Phase};

use crate::engine::leader_view::{LeaderView, Now};
use crate::engine::metadata::{Change, Metadata, MigrationRow, NewMigration, Step};
use crate::engine::migration::{Lacking, Parties, Slots, Turn};
use crate::engine::placement::{Room, blocks_repair, is_repair, may_yield};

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
    pub(super) changes: Vec<Change>,
}

/// Returns whether a repair could start now: a slot is free, or a transfer would yield one.
pub(super) fn may_start_repair(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> bool {
    !Slots::wanted(metadata, leader_view, now).is_full()
        || metadata.live_migrations().any(|row| may_yield(metadata, row))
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
            changes: Vec::new(),
        };
        // An operator's queued migrations hold no slot.
        for row in metadata.live_migrations().filter(|row| row.phase != Phase::Queued || !row.by_operator) {
            if may_yield(metadata, row) {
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
        Some(Parties { shard, kind: step.kind, from: step.from.as_ref(), to: step.to.as_ref() })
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

    /// Cancels the transfers that keep their own shards from being repaired. The next plan has those repairs.
    pub(super) fn free_shards(&mut self, now_ms: u64) {
        let metadata = self.metadata;
        for row in metadata.live_migrations().filter(|row| may_yield(metadata, row)) {
            if blocks_repair(metadata, self.leader_view, row, now_ms) {
                self.cancel(row);
            }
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
        let Some(obstacles) = self.obstacles(parties) else { return false };
        obstacles.into_iter().for_each(|row| self.cancel(row));
        self.queue(step, Turn::QueueAhead)
    }

    /// Returns the transfers that must yield for `parties` to get their slots, or `None` if that would not suffice.
    fn obstacles(&self, parties: Parties<'_>) -> Option<Vec<&'a MigrationRow>> {
        let mut obstacles = Vec::new();
        // Most repairs cancel nothing, so the slots are cloned only when one does.
        let mut slots = std::borrow::Cow::Borrowed(&self.slots);
        while let Some(lacking) = slots.lacking(parties, Turn::QueueAhead) {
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

    /// Whether a move that only balances has to wait for a repair.
    pub(super) fn is_held(&self, step: &Move) -> bool {
        let nodes = self.parties(step).and_then(|parties| parties.copying());
        nodes.is_some_and(|(sender, target)| {
            self.repairing.contains(sender) || self.repairing.contains(target)
        })
    }

    /// Queues a move that only balances. Returns whether it was queued.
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
