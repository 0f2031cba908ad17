//! Generates the history of a cluster: commands of all kinds, upgrades of the command version, and restores.

use std::ops::RangeInclusive;

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{MigrationKind, Phase, Report, SplitPhase};

use super::commands;
use super::dice::Dice;
use super::kinds::{ChangeKind, CollectionKind, CommandKind, Kind, SplitKind};
use super::operations::Generator;
use crate::engine::metadata::versions::{
    KNOWS_COLLECTIONS, KNOWS_EXTERNAL_CA, KNOWS_PARTITIONS, KNOWS_POOLS, KNOWS_PROFILES, KNOWS_RECOVERY,
};
use crate::engine::metadata::*;

/// The number of choices in the longest sequence. An entry takes about ten.
pub(super) const CHOICES: usize = 1_500;

/// What happens to the state next.
pub(super) enum Input {
    Entry(Box<LogEntry>),
    Restore { cluster_id: String },
}

pub(super) struct Sequence {
    dice: Dice,
    /// The command version that all control nodes support. It rises up to `last_version`.
    version: u32,
    last_version: u32,
    /// Whether every other operation concerns a named attached collection.
    has_pools: bool,
}

impl Sequence {
    pub(super) fn new(dice: Dice, versions: RangeInclusive<u32>) -> Self {
        Self { dice, version: *versions.start(), last_version: *versions.end(), has_pools: false }
    }

    /// Adds named attached collections, from the command version that has them.
    pub(super) fn with_pools(self) -> Self {
        Self { has_pools: true, ..self }
    }

    /// Returns a sequence of `version`. With an odd seed, it begins at the preceding version.
    pub(super) fn seeded(seed: u64, version: u32) -> Self {
        Self::new(Dice::seeded(seed, CHOICES), version - (seed % 2) as u32..=version)
    }

    pub(super) fn next_for(&mut self, state: &Metadata) -> Option<Input> {
        while !self.dice.is_empty() {
            if state.shards().any(ShardRow::was_opened) && self.dice.one_in(90) {
                let cluster_id = match self.version >= KNOWS_RECOVERY {
                    true => state.restored_id(1 << 40, 7)?,
                    false => format!("c{}", state.founded()?.generation + 1),
                };
                return Some(Input::Restore { cluster_id });
            }
            if self.dice.one_in(50) {
                self.version = self.dice.of(self.version + 1..=self.last_version).unwrap_or(self.version);
            }
            let may_attach = self.has_pools && self.version >= KNOWS_POOLS && state.founded().is_some();
            let is_attached = may_attach && self.dice.one_in(2);
            let mut generator = Generator { state, dice: &mut self.dice, version: self.version };
            let command =
                if is_attached { generator.attached_collection() } else { generator.next_operation() };
            // An old kind may have got a newer field.
            if command.since() <= self.version {
                let version =
                    if state.command_version() < self.version { self.version } else { command.since() };
                let actor = self.dice.of(["client", "token:t0"])?.to_owned();
                return Some(Input::Entry(Box::new(LogEntry {
                    version,
                    actor,
                    key: self.dice.key(),
                    command,
                })));
            }
        }
        None
    }
}

impl Generator<'_> {
    fn next_operation(&mut self) -> Command {
        let state = self.state;
        if state.founded().is_none() {
            let kind = if self.dice.one_in(2) { CommandKind::FoundSecure } else { CommandKind::Found };
            return self.command(kind);
        }
        if state.nodes().count() < 3 {
            return self.registration();
        }
        match (state.is_suspended(), self.dice.below(12)) {
            (true, 0) => self.command(CommandKind::Resume),
            (true, 1) => self.registration(),
            (true, 2) => Command::Split(self.split(SplitKind::Restore)),
            (true, 3) => self.collection(CollectionKind::Restore),
            (true, 4..=7) if self.version >= KNOWS_RECOVERY => self.operation(Kind::Recovery),
            (false, 0..=2) => self.progress(),
            (false, 6 | 7) if state.storage_of(CollectionId::DEFAULT).is_some() => self.take_over(),
            (false, 3) => commands::command(state, self.dice),
            (false, 4 | 5) => self.command(CommandKind::Coordinate),
            _ if self.version >= KNOWS_EXTERNAL_CA && self.dice.one_in(16) => self.external_ca(),
            _ => {
                let kinds =
                    Kind::up_to(self.version).flat_map(|kind| std::iter::repeat_n(kind, weight(kind)));
                let kind = self.dice.of(kinds).unwrap();
                self.operation(kind)
            }
        }
    }

    fn registration(&mut self) -> Command {
        if self.version >= KNOWS_PROFILES
            && (self.state.storage_of(CollectionId::DEFAULT).is_some() || self.dice.one_in(2))
        {
            return self.register_node();
        }
        if self.version >= KNOWS_COLLECTIONS && !self.dice.one_in(5) {
            let has_partitions = self.version >= KNOWS_PARTITIONS && !self.dice.one_in(4);
            let kind =
                if has_partitions { CollectionKind::RegisterPartitions } else { CollectionKind::Register };
            return self.collection(kind);
        }
        self.command(CommandKind::Register)
    }

    /// Returns what a healthy cluster would do next. Without this, few sequences would get as far as a cut.
    fn progress(&mut self) -> Command {
        let state = self.state;
        if let Some(migration) = state.active_migrations().next().filter(|_| !self.dice.one_in(3)) {
            return self.advance(migration);
        }
        let row = self.dice.of(state.shards()).unwrap();
        self.progress_of(row)
    }

    /// Returns what a healthy cluster would do next with a shard.
    pub(super) fn progress_of(&mut self, row: &ShardRow) -> Command {
        let state = self.state;
        let pool = state.pool_of_shard(row.id);
        let change =
            match state.split_of(row.id).map(|split| split.phase) {
                _ if row.primary.is_none() && pool.collection().is_some_and(|id| !id.is_default()) => {
                    return self.start_attached(row);
                }
                _ if row.primary.is_none() && state.adopts_in(pool) && self.dice.one_in(2) => {
                    return self.operation(Kind::RecordBrought);
                }
                _ if row.primary.is_none() => self.change(ChangeKind::Assign),
                _ if row.copies().any(|node| !state.is_alive(node)) => self.change(ChangeKind::Alive),
                _ if row.founding => return self.propose_in_sync_set(row),
                Some(SplitPhase::Queued) => return Command::Split(self.split(SplitKind::Start)),
                Some(_) => return Command::Split(self.split(SplitKind::Cut)),
                None if state.named_collections().next().is_none() && self.dice.one_in(2) => {
                    return self.collection(CollectionKind::Create);
                }
                None if state.separator_of(row.id).is_some() && self.dice.one_in(2) => {
                    return Command::Split(self.split(SplitKind::QueuePartitioned));
                }
                None => Change::Migrate(NewMigration {
                    shard: row.id,
                    kind: Some(MigrationKind::Move),
                    from: row.primary.clone(),
                    to: Some(self.node_where(|node| {
                        row.role_of(&node.id).is_none() && state.may_hold(&node.id, row.id)
                    })),
                    if_epoch: None,
                    reason: "generated".to_owned(),
                }),
            };
        Command::coordinate(vec![change])
    }

    fn propose_in_sync_set(&mut self, row: &ShardRow) -> Command {
        let mut report = Report::new(row.id, row.epoch);
        report.in_sync_set = Some(commands::proposal(self.state, row, self.dice));
        (report.migration, report.phase) = row.migration.map(|id| (id, Phase::Admitting)).unzip();
        self.report_of_primary(row, report)
    }

    /// Returns the next step of a migration. In some handovers, the target fails.
    fn advance(&mut self, migration: &MigrationRow) -> Command {
        let (state, node) = (self.state, migration.to.clone().unwrap_or_else(|| self.dice.node()));
        let (row, incarnation) =
            (state.shard(migration.shard).unwrap(), commands::incarnation_of(state, &node));
        let mut done = Report::new(row.id, row.epoch);
        (done.migration, done.phase, done.done) = (Some(migration.id), Some(migration.phase), true);
        let change = match migration.phase {
            Phase::Queued => self.change(ChangeKind::Start),
            Phase::Preparing if !migration.primary_ready => return self.report_of_primary(row, done),
            Phase::Admitting => return self.propose_in_sync_set(row),
            Phase::HandingOver if !state.is_alive(&node) => self.change(ChangeKind::TakeBack),
            Phase::HandingOver if self.dice.one_in(3) => Change::Down { node, incarnation },
            Phase::HandingOver => self.change(ChangeKind::CutOver),
            _ => return Command::Reports { node, incarnation, reports: vec![done] },
        };
        Command::coordinate(vec![change])
    }
}

/// Returns the relative frequency of a kind, which follows the number of its commands.
fn weight(kind: Kind) -> usize {
    match kind {
        Kind::Basic | Kind::Collection => 12,
        Kind::Split => 6,
        Kind::Integrity | Kind::RaiseCheckpoints | Kind::SetSettings | Kind::RecordStart => 2,
        Kind::GrantMaintenance | Kind::SetIntents => 2,
        Kind::SetAside | Kind::RecordBrought => 2,
        Kind::StoresListed | Kind::ForgetBrought | Kind::DiscardBrought => 1,
        Kind::RegisterNode | Kind::TakeOver | Kind::EditLabels => 1,
        Kind::SettleTimeout | Kind::Readmit => 1,
        Kind::RecordMembers | Kind::Recovery | Kind::SetWithoutQuorum | Kind::CoordinateStops => 1,
    }
}
