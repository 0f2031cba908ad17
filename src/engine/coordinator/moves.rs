//! Chooses the moves of a plan that start now: those that have a slot and free space, and whose shard doesn't have to wait.
//!
//! A plan of a large cluster takes far longer than a transfer. So its remaining repairs and drains are retained as a [`Backlog`],
//! and start as slots become free. Balancing moves always wait for the next plan, since they depend on the latest sizes and loads.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{MigrationKind, Move};

use super::splits::is_dividing;
use crate::engine::leader_view::{Effect, LeaderView, Need, Now, Scope};
use crate::engine::metadata::{Change, Metadata, NewMigration};
use crate::engine::migration::{self, Parties, Slots, Turn};
use crate::engine::placement::{Planned, Room};

/// A starting node finds a new leader within this time.
const FIRST_START_REPORT_MS: u64 = 10_000;

/// A plan also depends on sizes and on the faults of single copies, which change no row.
const MAX_BACKLOG_AGE_MS: u64 = 30_000;

/// The moves of a plan that restore a rule, and have not started. Each shard has at most one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// The revision that was planned.
    base: Revision,
    /// How many nodes there were.
    nodes: usize,
    /// The nodes that took no copies because of a condition. That may be why their copies move.
    impaired: Vec<NodeId>,
    /// When it was planned, on the boot clock.
    planned_ms: u64,
    moves: Vec<Move>,
}

impl Backlog {
    pub(super) fn of(metadata: &Metadata, leader_view: &LeaderView, now: Now, planned: Planned) -> Self {
        let mut moves = planned.plan.moves;
        moves.truncate(planned.forced);
        let mut seen = BTreeSet::new();
        // A removal relies on the other copies, whose faults change no row.
        moves.retain(|step| seen.insert(step.shard) && step.kind != MigrationKind::Remove);
        if moves.is_empty() {
            return Self::default();
        }
        let impaired = impaired(metadata, leader_view);
        Self {
            base: metadata.revision(),
            nodes: metadata.num_nodes(),
            impaired,
            planned_ms: now.boot_ms,
            moves,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    /// Returns whether anything but single shards has changed since the plan, such as a node that has returned.
    fn is_outdated(&self, metadata: &Metadata, leader_view: &LeaderView, now: Now) -> bool {
        now.boot_ms.saturating_sub(self.planned_ms) > MAX_BACKLOG_AGE_MS
            || impaired(metadata, leader_view) != self.impaired
            || metadata.paused()
            || metadata.is_suspended()
            || metadata.policy_revision().max(metadata.settings_revision()) > self.base
            || metadata.num_nodes() != self.nodes
            || metadata.nodes().any(|row| row.revision > self.base)
            || metadata.collections().any(|row| row.revision > self.base)
    }

    /// Removes the moves that start now, and returns their migrations. Also removes those that need another plan.
    pub(super) fn take_due(
        &mut self,
        metadata: &Metadata,
        leader_view: &LeaderView,
        now: Now,
    ) -> Vec<Change> {
        if self.is_outdated(metadata, leader_view, now) {
            self.moves.clear();
        }
        let conditions = leader_view.conditions(metadata);
        let is_valid = |step: &Move| {
            let Some(shard) = metadata.shard(step.shard).filter(|row| row.revision <= self.base) else {
                return false;
            };
            let is_open = |to| {
                let promotes = step.kind == MigrationKind::Promote;
                conditions.allows(to, shard.id, if promotes { Need::Promote } else { Need::Receive })
            };
            let can_send = |primary| conditions.allows(primary, shard.id, Need::Send);
            step.to.iter().all(is_open) && shard.primary.iter().all(can_send)
        };
        let now_ms = now.wall_ms.max(metadata.log_time_ms());
        let waits = migration::retry_waits(metadata);
        let mut free = Free::of(metadata, leader_view, now);
        let mut changes = Vec::new();
        let mut done = BTreeSet::new();
        for step in &self.moves {
            if free.slots.is_full() {
                break;
            }
            let is_waiting = waits.get(&step.shard).is_some_and(|until_ms| now_ms < *until_ms);
            if is_waiting || awaits_start_report(metadata, leader_view, step, now) || !is_valid(step) {
                done.insert(step.shard);
            } else if let Some(change) = migrate(metadata, step, Turn::QueueAhead, &mut free) {
                done.insert(step.shard);
                changes.push(change);
            }
        }
        self.moves.retain(|step| !done.contains(&step.shard));
        changes
    }
}

fn impaired(metadata: &Metadata, leader_view: &LeaderView) -> Vec<NodeId> {
    let conditions = leader_view.conditions(metadata);
    let is_open = |node: &NodeId| conditions.check(node, Scope::Node, Need::Receive).effect == Effect::Allow;
    metadata.nodes().filter(|row| !row.is_down() && !is_open(&row.id)).map(|row| row.id.clone()).collect()
}

/// Returns migrations for the planned moves that get a slot, at most one per shard. Skips shards whose last migration failed
/// recently, and balancing moves of shards that are cooling down. Primaries are balanced only once no copy is being moved, so
/// that none is handed over twice.
pub(super) fn migrations(
    metadata: &Metadata,
    leader_view: &LeaderView,
    planned: &Planned,
    now: Now,
) -> Vec<Change> {
    let now_ms = now.wall_ms.max(metadata.log_time_ms());
    let waits = migration::retry_waits(metadata);
    let cooling = migration::cooling(metadata);
    let mut free = Free::of(metadata, leader_view, now);
    let mut seen = BTreeSet::new();
    let copies = |kind: MigrationKind| matches!(kind, MigrationKind::Move | MigrationKind::Add);
    let is_moving = planned.plan.moves.iter().any(|step| copies(step.kind))
        || metadata.live_migrations().any(|row| copies(row.kind));
    let mut changes = Vec::new();
    let (moves, for_load) = planned.plan.moves.split_at(planned.plan.moves.len() - planned.for_load);
    for (index, step) in moves.iter().enumerate() {
        if free.slots.is_full() {
            break;
        }
        // A shard has one migration at a time. Its later moves wait for the next plan.
        let is_first = seen.insert(step.shard);
        let waits = waits.get(&step.shard).is_some_and(|until_ms| now_ms < *until_ms);
        let is_forced = index < planned.forced;
        let too_early = step.kind == MigrationKind::Promote && is_moving;
        // Repairs and drains are never held back for the sake of balance.
        let is_held = !is_forced
            && (too_early
                || is_dividing(metadata, step.shard)
                || cooling.is_cooling(step.shard, step.kind, now_ms));
        if is_first && !waits && !is_held && !awaits_start_report(metadata, leader_view, step, now) {
            let turn = if is_forced { Turn::QueueAhead } else { Turn::Queue };
            changes.extend(migrate(metadata, step, turn, &mut free));
        }
    }
    let is_free = |step: &Move| {
        let waits = waits.get(&step.shard).is_some_and(|until_ms| now_ms < *until_ms);
        !waits && !is_dividing(metadata, step.shard) && !cooling.is_cooling(step.shard, step.kind, now_ms)
    };
    changes.extend(for_load_migrations(metadata, for_load, free, is_free));
    changes
}

/// Returns whether the move's source was restarting, and has had no time to report to this leader. Its last record may be old
/// only because the cluster had no leader.
fn awaits_start_report(metadata: &Metadata, leader_view: &LeaderView, step: &Move, now: Now) -> bool {
    let Some(source) = step.from.as_ref().and_then(|node| metadata.node(node)) else { return false };
    metadata.awaited_until_ms(source, metadata.policy()).is_some()
        && !leader_view.nodes.contains_key(&source.id)
        && leader_view
            .liveness
            .silence_ms(&source.id, now.boot_ms)
            .is_some_and(|ms| ms < FIRST_START_REPORT_MS)
        && metadata.shard(step.shard).is_some_and(|shard| metadata.can_await_restart(shard))
}

/// Returns whether `second` is the opposite half of an exchange with `first`.
pub(super) fn is_swap(first: &Move, second: &Move) -> bool {
    second.kind == first.kind && second.from == first.to && second.to == first.from
}

/// Returns migrations for the load-balancing moves that get a slot. Starts both halves of an exchange or neither, since one half
/// alone would unbalance the copy or primary counts.
fn for_load_migrations<'a>(
    metadata: &'a Metadata,
    mut moves: &'a [Move],
    mut free: Free<'a>,
    is_free: impl Fn(&Move) -> bool,
) -> Vec<Change> {
    let mut changes = Vec::new();
    while let Some(first) = moves.first() {
        let halves = 1 + usize::from(moves.get(1).is_some_and(|second| is_swap(first, second)));
        let (exchange, rest) = moves.split_at(halves);
        moves = rest;
        // Reserved on a copy, which is discarded unless every half fits.
        let mut taken = free.clone();
        let turns = [Turn::Queue, Turn::QueueToo];
        let migrations = exchange
            .iter()
            .zip(turns)
            .map(|(step, turn)| migrate(metadata, step, turn, &mut taken).filter(|_| is_free(step)));
        if let Some(migrations) = migrations.collect::<Option<Vec<_>>>() {
            changes.extend(migrations);
            free = taken;
        }
    }
    changes
}

/// The slots and free space that remain for new migrations.
#[derive(Clone)]
struct Free<'a> {
    slots: Slots<'a>,
    room: Room<'a>,
}

impl<'a> Free<'a> {
    fn of(metadata: &'a Metadata, leader_view: &'a LeaderView, now: Now) -> Self {
        let slots = Slots::wanted(metadata, leader_view, now);
        Self { slots, room: Room::of(metadata, leader_view, metadata.policy()) }
    }

    /// Reserves a slot for each party and the space for the copy, if all are available.
    fn try_take(&mut self, parties: Parties<'_>, step: &'a Move, turn: Turn) -> bool {
        let to = step.to.as_ref().filter(|_| step.bytes > 0);
        let has_space =
            to.is_none_or(|to| self.room.is_known(to) && self.room.fits(to, step.shard, step.bytes));
        let is_taken = has_space && self.slots.try_take(parties, turn);
        if let Some(to) = to.filter(|_| is_taken) {
            self.room.reserve(to, step.shard, step.bytes);
        }
        is_taken
    }
}

fn migrate<'a>(metadata: &Metadata, step: &'a Move, turn: Turn, free: &mut Free<'a>) -> Option<Change> {
    let shard = metadata.shard(step.shard)?;
    let parties = Parties { shard, kind: step.kind, from: step.from.as_ref(), to: step.to.as_ref() };
    free.try_take(parties, step, turn).then(|| {
        Change::Migrate(NewMigration {
            shard: step.shard,
            kind: Some(step.kind),
            from: step.from.clone(),
            to: step.to.clone(),
            if_epoch: Some(shard.epoch),
            reason: step.reason.clone(),
        })
    })
}
