//! Decides the next step of each migration (docs/concepts/migration.md, "The phases"). The module is pure.
//!
//! Most phases end when a data node reports that it has done its work for that phase. The leader decides the remaining steps:
//!
//! - The leader starts a queued migration when a *slot* is free, that is, when the limits on concurrent migrations allow another
//!   one.
//! - A planned promotion also waits until its target's index is ready (`leader_view/indexes.rs`).
//! - The leader completes a handover once the old primary can no longer serve: every lease that was granted to its node before
//!   the handover has expired. It also waits while that primary reports that it is still flushing.
//! - The leader rolls back a handover whose target is down or out of sync.
//! - If the moved copy was the primary, one more step follows the completed handover. The leader waits for the new primary to
//!   report that it has taken over, and then finishes the migration.
//! - The leader aborts a migration that makes no progress.
//!
//! The number of used slots is never stored. It is counted from the migrations in the replicated state, so a new leader gets the
//! same number.
//!
//! A slot also can't stay in use after its migration has ended, even across elections.
//!
//! Invariant: each decision of the coordinator advances a migration by at most one step.

mod budget;
mod memory;
pub(crate) mod removal;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Intent, MigrationKind, Phase};

use budget::Budget;
use removal::Hold;
pub(crate) use waits::{cooling, retry_waits};

use crate::engine::leader_view::{Cause, Conditions, LeaderView, Need, Now};
use crate::engine::metadata::view::awaited;
use crate::engine::metadata::{Change, Metadata, MigrationRow, ShardRow, Step};

/// Node liveness as it will be once the pending verdicts are committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answering<'a> {
    /// The state.
    pub metadata: &'a Metadata,
    /// Nodes about to be committed down.
    pub going_down: &'a BTreeSet<NodeId>,
    /// Nodes about to be committed alive.
    pub returning: &'a BTreeSet<NodeId>,
}

impl<'a> Answering<'a> {
    /// Returns the nodes' conditions after the pending verdicts.
    pub(crate) fn conditions(&self, leader_view: &'a LeaderView) -> Conditions<'a> {
        leader_view.conditions(self.metadata).after(self.going_down, self.returning)
    }

    /// Returns whether the node will be alive after the pending verdicts.
    pub(crate) fn is_alive(&self, node: &NodeId) -> bool {
        !self.going_down.contains(node) && (self.returning.contains(node) || self.metadata.is_alive(node))
    }
}

/// When a migration that requests a slot will use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// It starts now.
    Start {
        /// How long this leader has known of the migration.
        known_ms: u64,
    },
    /// As soon as it is queued.
    Queue,
    /// Together with a migration that was just admitted, as the other half of a swap.
    QueueToo,
    /// Once the rate limit allows it. Only one migration at a time waits this way, ahead of those that an operator queued.
    QueueAhead,
}

impl Turn {
    /// Returns the turn for starting a queued migration.
    pub(crate) fn to_start(row: &MigrationRow, leader_view: &LeaderView, now: Now) -> Self {
        let since_ms = leader_view.progress.get(&row.id).map(|progress| progress.changed_boot_ms);
        Self::Start { known_ms: since_ms.map_or(0, |since_ms| now.boot_ms.saturating_sub(since_ms)) }
    }

    fn is_queued(self) -> bool {
        match self {
            Self::Start { .. } => false,
            Self::Queue | Self::QueueToo | Self::QueueAhead => true,
        }
    }
}

/// Enforces the limits on concurrent migrations.
#[derive(Clone, Debug)]
pub(crate) struct Slots<'a> {
    metadata: &'a Metadata,
    leader_view: &'a LeaderView,
    max: Limits,
    /// `None` if the transfer rate is not limited.
    budget: Option<Budget>,
    all: u32,
    into: BTreeMap<NodeId, u32>,
    out: BTreeMap<NodeId, u32>,
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    all: u32,
    into: u32,
    out: u32,
}

/// What keeps a migration from starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lacking {
    /// The cluster-wide slots are taken.
    Any {
        /// The number of slots.
        max: u32,
    },
    /// A node's slots for outgoing transfers are taken.
    Out {
        /// The node.
        node: NodeId,
        /// The number of slots.
        max: u32,
    },
    /// A node's slots for incoming transfers are taken.
    Into {
        /// The node.
        node: NodeId,
        /// The number of slots.
        max: u32,
    },
    /// The transfer rate limit is reached.
    Rate {
        /// The policy's `max_bytes_per_s`.
        bytes_per_s: u64,
        /// When the next transfer may start, in milliseconds since 1970. `None` while that depends on sizes not yet reported.
        from_ms: Option<u64>,
    },
}

/// The shard, kind and target of a migration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parties<'a> {
    /// The shard.
    pub shard: &'a ShardRow,
    /// The kind of migration.
    pub kind: MigrationKind,
    /// The target.
    pub to: Option<&'a NodeId>,
}

impl<'a> Parties<'a> {
    /// Returns the parties of a migration.
    pub(crate) fn of(row: &'a MigrationRow, shard: &'a ShardRow) -> Self {
        Self { shard, kind: row.kind, to: row.to.as_ref() }
    }

    /// Returns the nodes whose outgoing and incoming slot the transfer takes, or `None` if nothing is copied. The primary sends the
    /// rows, whichever node loses its copy.
    pub(crate) fn copying(&self) -> Option<(&'a NodeId, &'a NodeId)> {
        match self.kind {
            MigrationKind::Move | MigrationKind::Add => Some((self.shard.primary.as_ref()?, self.to?)),
            MigrationKind::Promote | MigrationKind::Remove => None,
        }
    }
}

impl<'a> Slots<'a> {
    /// Counts the slots that running migrations take.
    pub(crate) fn taken(metadata: &'a Metadata, leader_view: &'a LeaderView, now: Now) -> Self {
        let (queued, running): (Vec<_>, Vec<_>) =
            metadata.live_migrations().partition(|row| row.phase == Phase::Queued);
        // Compute the budget only if a migration waits for it.
        let budget = if queued.is_empty() { None } else { Budget::left(metadata, leader_view, now) };
        let mut slots = Self::empty(metadata, leader_view, budget);
        running.into_iter().for_each(|row| slots.count(row, None));
        slots
    }

    /// Counts the slots that running migrations and the coordinator's queued ones take. An operator's queued migrations don't
    /// count, so that a long queue can't block the rebuilding of lost copies.
    pub(crate) fn wanted(metadata: &'a Metadata, leader_view: &'a LeaderView, now: Now) -> Self {
        let mut slots = Self::empty(metadata, leader_view, Budget::left(metadata, leader_view, now));
        for row in metadata.live_migrations() {
            match row.phase {
                Phase::Queued if row.by_operator => {}
                Phase::Queued => slots.count(row, Some(Turn::Queue)),
                Phase::Preparing | Phase::Copying | Phase::Admitting | Phase::HandingOver => {
                    slots.count(row, None);
                }
                Phase::Done | Phase::Aborted => {}
            }
        }
        slots
    }

    fn empty(metadata: &'a Metadata, leader_view: &'a LeaderView, budget: Option<Budget>) -> Self {
        let policy = metadata.policy();
        let max =
            Limits { all: policy.max_migrations, into: policy.max_in_per_node, out: policy.max_out_per_node };
        Self { metadata, leader_view, max, budget, all: 0, into: BTreeMap::new(), out: BTreeMap::new() }
    }

    /// Counts a running migration or, if `turn` is set, one that the coordinator queued.
    fn count(&mut self, row: &MigrationRow, turn: Option<Turn>) {
        if let Some(shard) = self.metadata.shard(row.shard) {
            self.take(Parties::of(row, shard), turn);
        }
    }

    /// Takes the slots. A running migration has no `turn`, and the budget already includes it.
    fn take(&mut self, parties: Parties<'_>, turn: Option<Turn>) {
        self.all += 1;
        if let Some((source, target)) = parties.copying() {
            *self.out.entry(source.clone()).or_default() += 1;
            *self.into.entry(target.clone()).or_default() += 1;
            if let (Some(budget), Some(turn)) = (&mut self.budget, turn) {
                budget.take(self.metadata, self.leader_view, parties.shard, turn);
            }
        }
    }

    /// Frees the slots of a migration that is being cancelled.
    pub(crate) fn release(&mut self, parties: Parties<'_>) {
        self.all = self.all.saturating_sub(1);
        if let Some((sender, target)) = parties.copying() {
            self.out.entry(sender.clone()).and_modify(|used| *used = used.saturating_sub(1));
            self.into.entry(target.clone()).and_modify(|used| *used = used.saturating_sub(1));
        }
    }

    /// Whether all slots are taken.
    pub(crate) fn is_full(&self) -> bool {
        self.all >= self.max.all
    }

    /// Returns the limit that currently blocks `parties`, if any.
    pub(crate) fn lacking(&self, parties: Parties<'_>, turn: Turn) -> Option<Lacking> {
        if self.is_full() {
            return Some(Lacking::Any { max: self.max.all });
        }
        let used = |of: &BTreeMap<NodeId, u32>, node: &NodeId| of.get(node).copied().unwrap_or(0);
        let (source, target) = parties.copying()?;
        if used(&self.out, source) >= self.max.out {
            return Some(Lacking::Out { node: source.clone(), max: self.max.out });
        }
        if used(&self.into, target) >= self.max.into {
            return Some(Lacking::Into { node: target.clone(), max: self.max.into });
        }
        let budget = self.budget.as_ref()?;
        budget.refusal(self.metadata, self.leader_view, parties.shard, turn)
    }

    /// Takes the slots that `parties` need, if they are free.
    pub(crate) fn try_take(&mut self, parties: Parties<'_>, turn: Turn) -> bool {
        let is_free = self.lacking(parties, turn).is_none();
        if is_free {
            self.take(parties, Some(turn));
        }
        is_free
    }
}

/// Returns the steps that are due. The coordinator's queued migrations get slots first, since it never queues more than fit.
pub(crate) fn steps(answering: &Answering<'_>, leader_view: &LeaderView, now: Now) -> Vec<Change> {
    let metadata = answering.metadata;
    let mut slots = Slots::taken(metadata, leader_view, now);
    let step = |row: &MigrationRow| {
        let shard = metadata.shard(row.shard)?;
        let step = match row.phase {
            Phase::Queued => start(answering, row, shard, &mut slots, now)?,
            Phase::Preparing | Phase::Copying | Phase::Admitting => {
                give_up(answering, row, leader_view, now)?
            }
            Phase::HandingOver => hand_over(answering, row, shard, leader_view, now)?,
            Phase::Done | Phase::Aborted => return None,
        };
        Some(Change::Step { migration: row.id, if_epoch: row.epoch, if_phase: row.phase, step })
    };
    let waits_longer = |row: &&MigrationRow| row.phase == Phase::Queued && row.by_operator;
    let own = metadata.active_migrations().filter(|row| !waits_longer(row));
    own.chain(metadata.active_migrations().filter(waits_longer)).filter_map(step).collect()
}

fn abort(error: impl Into<String>) -> Option<Step> {
    Some(Step::Abort { error: error.into() })
}

fn start(
    answering: &Answering<'_>,
    row: &MigrationRow,
    shard: &ShardRow,
    slots: &mut Slots<'_>,
    now: Now,
) -> Option<Step> {
    if !shard.primary.as_ref().is_some_and(|primary| answering.is_alive(primary)) {
        // Either a failover is due and will settle the migration, or the shard waits for a copy to return.
        return None;
    }
    if let Some(why) = obstacle(answering, row, shard) {
        return abort(why);
    }
    let leader_view = slots.leader_view;
    if let Some(why) = unfit_target(answering, leader_view, row)
        .or_else(|| memory::shortage(answering.metadata, leader_view, row))
    {
        return abort(why);
    }
    match removal::hold(answering.metadata, leader_view, row, shard, now) {
        Some(Hold::Needed) => return abort("too few other copies are in sync on live nodes"),
        Some(Hold::Unconfirmed) => return give_up(answering, row, leader_view, now),
        None => {}
    }
    if leader_view.awaited_index(answering.metadata, row).is_some() {
        return give_up(answering, row, leader_view, now);
    }
    let is_unfit =
        |primary: &NodeId| answering.conditions(leader_view).refuses(primary, shard.id, Need::KeepPrimary);
    if row.kind == MigrationKind::Promote && shard.primary.as_ref().is_some_and(is_unfit) {
        // This promotion is a repair. It transfers nothing, so it does not wait for a slot.
        return Some(Step::Start);
    }
    let turn = Turn::to_start(row, leader_view, now);
    slots.try_take(Parties::of(row, shard), turn).then_some(Step::Start)
}

/// Returns why a live target is refused. Once a migration has started, its target retries a failing store by itself.
fn unfit_target(answering: &Answering<'_>, leader_view: &LeaderView, row: &MigrationRow) -> Option<String> {
    let to = row.to.as_ref()?;
    let refusal = answering.conditions(leader_view).refusal(to, row.shard, Need::Receive)?;
    (row.phase == Phase::Queued || refusal.cause != Cause::Storage)
        .then(|| format!("{to} {}", refusal.sentence()))
}

/// Returns why a queued migration can no longer start.
fn obstacle(answering: &Answering<'_>, row: &MigrationRow, shard: &ShardRow) -> Option<&'static str> {
    let to = row.to.as_ref();
    if to.is_some_and(|to| !answering.is_alive(to)) {
        return Some("the target is down");
    }
    let from_role = row.from.as_ref().and_then(|from| shard.role_of(from));
    let to_role = to.and_then(|to| shard.role_of(to));
    let node = to.and_then(|to| answering.metadata.node(to));
    let is_readmitted = row.kind == MigrationKind::Add && to.is_some_and(|to| shard.learners.contains(to));
    match row.kind {
        MigrationKind::Move if from_role.is_none() => Some("the source no longer has a copy"),
        MigrationKind::Move | MigrationKind::Add if is_readmitted => {
            let is_emptied =
                node.is_some_and(|node| matches!(node.intent, Intent::Draining | Intent::Drained));
            is_emptied.then_some("the target is draining or drained")
        }
        MigrationKind::Move | MigrationKind::Add if to_role.is_some() => {
            Some("the target has a copy already")
        }
        MigrationKind::Move | MigrationKind::Add => {
            let is_deleting = to.is_some_and(|to| answering.metadata.retiring_row(shard.id, to).is_some());
            let collection = answering.metadata.collection_of(shard.id);
            let takes = node.is_some_and(|node| {
                let is_eligible = answering.metadata.exclusion(collection, node).is_none();
                let is_open = node.intent == Intent::Schedulable || answering.metadata.is_standby(&node.id);
                is_open && node.capacity.0 > 0 && is_eligible
            });
            (is_deleting || !takes).then_some("the target can't accept a new copy")
        }
        MigrationKind::Promote => {
            // The target's liveness was checked above.
            let is_fit = to.is_some_and(|to| shard.may_promote(to, |_| true));
            let gives = row.from == shard.primary;
            (!is_fit || !gives)
                .then_some("the source is no longer the primary, or the target is no longer in sync")
        }
        MigrationKind::Remove => {
            let is_gone = from_role.is_none() || row.from == shard.primary;
            is_gone.then_some("the copy no longer exists, or has become the primary")
        }
    }
}

fn give_up(
    answering: &Answering<'_>,
    row: &MigrationRow,
    leader_view: &LeaderView,
    now: Now,
) -> Option<Step> {
    if row.to.as_ref().is_some_and(|to| !answering.is_alive(to)) {
        return abort("the target is down");
    }
    if let Some(why) = unfit_target(answering, leader_view, row)
        .or_else(|| memory::shortage(answering.metadata, leader_view, row))
    {
        return abort(why);
    }
    let progress = leader_view.progress.get(&row.id)?;
    let idle_ms = progress.idle_ms(now.boot_ms);
    let timeout_ms = answering.metadata.policy().phase_timeout_ms;
    if idle_ms < timeout_ms {
        return None;
    }
    let reports = || awaited::joined(&awaited::by_migration(answering.metadata, row));
    let awaited = leader_view.awaited_index(answering.metadata, row).unwrap_or_else(reports);
    abort(format!("no progress for {idle_ms} ms: {awaited}"))
}

fn hand_over(
    answering: &Answering<'_>,
    row: &MigrationRow,
    shard: &ShardRow,
    leader_view: &LeaderView,
    now: Now,
) -> Option<Step> {
    let primary = shard.primary.as_ref()?;
    if !answering.is_alive(primary) {
        // A failover is due and will settle the migration.
        return None;
    }
    let idle_ms = leader_view.progress.get(&row.id).map_or(0, |progress| progress.idle_ms(now.boot_ms));
    let is_heard = || leader_view.has_heard_primary(answering.metadata, shard, idle_ms);
    if row.has_arrived(shard) {
        return is_heard().then_some(Step::CutOver);
    }
    if row.to.as_ref().is_some_and(|to| answering.going_down.contains(to)) {
        // Either the `Down` command rolls the hand-over back, or the primary does once it learns of the verdict.
        return None;
    }
    let is_fit = row.to.as_ref().is_some_and(|to| shard.may_promote(to, |node| answering.is_alive(node)));
    if !is_fit {
        // A move waits for the primary to report, because the primary may be unresponsive too.
        let take_back = Step::TakeBack { error: "the target is down or no longer in sync".to_owned() };
        return (row.kind == MigrationKind::Promote || is_heard()).then_some(take_back);
    }
    // The target would open the shard without what the flush has yet to write.
    if leader_view.report(primary).serving.as_ref().is_some_and(|serving| serving.is_flushing(shard.id)) {
        return None;
    }
    let taken = row.taken_revision?;
    leader_view.liveness.is_lease_over_below(primary, taken, now.boot_ms).then_some(Step::CutOver)
}
