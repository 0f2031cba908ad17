//! Generates a command of each kind. Its arguments usually fit the state, and are sometimes stale or invalid.

use ruvector_cluster_protocol::hashing::{Cut, PartitionHash};
use ruvector_cluster_protocol::ids::{Epoch, MigrationId, NodeId, Revision, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::security::{Digest, NodeKind, Role, Trust};
use ruvector_cluster_protocol::wire::{
    InSyncMember, InSyncProposal, Intent, PEER_AHEAD, RebalancePolicy, Report, SET_BACK, WithoutQuorum,
};
use serde_json::json;

use super::commands::{self, incarnation_of};
use super::dice::Dice;
use super::kinds::*;
use crate::engine::metadata::integrity::{DamageCounts, DamageRecord, IntegrityChange, VerificationResult};
use crate::engine::metadata::maintenance::GrantMaintenance;
use crate::engine::metadata::members::{MemberChange, SeenMember, SeenMembers};
use crate::engine::metadata::messages::AsideObstacle;
use crate::engine::metadata::restarts::{Attempt, RecordStart};
use crate::engine::metadata::slow_nodes::SlowNodeCommand;
use crate::engine::metadata::timeout::SettleTimeout;
use crate::engine::metadata::versions::{
    CHANGES_TIMEOUT, KNOWS_BALANCE_WINDOW, KNOWS_EXTERNAL_CA, KNOWS_RESTARTS, KNOWS_SECURITY,
    KNOWS_SHARD_MINIMUMS, SETS_ASIDE,
};
use crate::engine::metadata::*;

const WITHOUT_QUORUM: [WithoutQuorum; 2] = [WithoutQuorum::Serve, WithoutQuorum::Stop];

fn domain() -> Trust {
    Trust::domain("vec.example.com").unwrap()
}

/// Generates commands for one state.
pub(super) struct Generator<'a> {
    pub(super) state: &'a Metadata,
    pub(super) dice: &'a mut Dice,
    /// The highest command version to use.
    pub(super) version: u32,
}

impl Generator<'_> {
    /// Calls `generate` with one of the kinds that the version has.
    fn any<K, I: Iterator<Item = K>, T>(
        &mut self,
        up_to: fn(u32) -> I,
        generate: fn(&mut Self, K) -> T,
    ) -> T {
        let kind = self.dice.of(up_to(self.version)).unwrap();
        generate(self, kind)
    }

    pub(super) fn operation(&mut self, kind: Kind) -> Command {
        match kind {
            Kind::Basic => {
                // `Secure` stands for many kinds.
                if self.version >= KNOWS_SECURITY && self.dice.one_in(4) {
                    return self.command(CommandKind::Secure);
                }
                self.any(CommandKind::up_to, Self::command)
            }
            Kind::RecordMembers => Command::RecordMembers(self.members()),
            Kind::Recovery => Command::Recovery(self.any(RecoveryKind::up_to, Self::recovery)),
            Kind::RaiseCheckpoints => Command::RaiseCheckpoints(self.checkpoints()),
            Kind::SetWithoutQuorum => Command::Replayed(Replayed::SetWithoutQuorum {
                value: self.dice.of(WITHOUT_QUORUM).unwrap(),
                if_match: self.dice.if_match(self.state.settings_revision()),
            }),
            Kind::SetSettings => {
                let change = self.settings_change();
                Command::Settings(SettingsCommand::Set {
                    failure_timeout_ms: (self.version >= CHANGES_TIMEOUT)
                        .then(|| self.dice.maybe([1, 3_000, 4_000, 60_000]))
                        .flatten(),
                    set_aside_slow_nodes: (self.version >= SETS_ASIDE)
                        .then(|| self.dice.maybe([false, true, true]))
                        .flatten(),
                    restarts: self.restart_settings(),
                    balance_window: self.window_change(),
                    without_quorum: self.dice.maybe(WITHOUT_QUORUM),
                    replication_factor: change.replication_factor,
                    min_in_sync: change.min_in_sync,
                    memory_watermark: self.dice.maybe([0, 333, 800, 1_000]).map(Thousandths),
                    splits: change.splits,
                    if_match: self.dice.if_match(self.state.settings_revision()),
                })
            }
            Kind::SettleTimeout => {
                let (node, set_at) = (self.dice.node(), self.state.timeout().set_at);
                Command::SettleTimeout(SettleTimeout {
                    set_at: self.dice.if_match(set_at).unwrap_or(set_at),
                    following: vec![(node.clone(), incarnation_of(self.state, &node))],
                })
            }
            Kind::GrantMaintenance => {
                let state = self.state;
                Command::GrantMaintenance(GrantMaintenance {
                    node: self.node_where(|row| state.awaits_grant(&row.id)),
                })
            }
            Kind::SetIntents => commands::set_intents(self.dice),
            Kind::EditLabels => commands::label_edits(self.state, self.dice),
            Kind::RegisterNode => self.register_node(),
            Kind::TakeOver => self.take_over(),
            Kind::RecordBrought | Kind::StoresListed | Kind::ForgetBrought | Kind::DiscardBrought => {
                Command::Brought(self.brought(kind))
            }
            Kind::SetAside | Kind::Readmit => Command::SlowNode(self.slow_node(kind)),
            Kind::Split => Command::Split(self.any(SplitKind::up_to, Self::split)),
            Kind::CoordinateStops => {
                let node = self.dice.node();
                let incarnation = incarnation_of(self.state, &node);
                let mut changes = vec![Change::Down { node: node.clone(), incarnation }];
                changes.extend(self.dice.one_in(2).then(|| commands::change(self.state, self.dice)));
                Command::Coordinate { changes, stopped: [node].into() }
            }
            Kind::RecordStart => Command::RecordStart(self.start()),
            Kind::Integrity => Command::Integrity(self.any(IntegrityKind::up_to, Self::integrity)),
            Kind::Collection => self.any(CollectionKind::up_to, Self::collection),
        }
    }

    fn slow_node(&mut self, kind: Kind) -> SlowNodeCommand {
        let state = self.state;
        if kind == Kind::Readmit {
            let node = self.node_where(|row| state.is_set_aside(&row.id));
            return SlowNodeCommand::Readmit { node, obstacle: self.dice.maybe([AsideObstacle::TurnedOff]) };
        }
        let node = self.node_where(|row| state.obstacle_to_setting_aside(&row.id, |_, _| false).is_none());
        SlowNodeCommand::SetAside { incarnation: incarnation_of(state, &node), node }
    }

    /// Returns a node that passes the test, or any node if none does.
    pub(super) fn node_where(&mut self, test: impl Fn(&NodeRow) -> bool) -> NodeId {
        let row = self.dice.of(self.state.nodes().filter(|row| test(row)));
        row.map_or_else(|| self.dice.node(), |row| row.id.clone())
    }

    pub(super) fn command(&mut self, kind: CommandKind) -> Command {
        let state = self.state;
        match kind {
            CommandKind::Found => commands::found(),
            CommandKind::Register => {
                Command::Replayed(Replayed::Register(commands::register(state, self.dice)))
            }
            CommandKind::PatchNode => {
                let patch = json!({"labels": {"disk": self.dice.of(["ssd", "hdd"])}});
                let patch = serde_json::from_value(patch).unwrap();
                Command::PatchNode { node: self.dice.node(), if_match: None, patch }
            }
            CommandKind::DeleteNode => {
                Command::DeleteNode { node: self.node_where(NodeRow::is_down), if_match: None }
            }
            CommandKind::Drain => self.set_intent(Intent::Schedulable, Wish::Drain),
            CommandKind::EndDrain => self.set_intent(Intent::Draining, Wish::EndDrain),
            CommandKind::Maintain => self.set_intent(Intent::Schedulable, Wish::Maintain { duration_ms: 50 }),
            CommandKind::EndMaintenance => self.set_intent(Intent::Maintenance, Wish::EndMaintenance),
            CommandKind::Coordinate => Command::coordinate(vec![self.any(ChangeKind::up_to, Self::change)]),
            CommandKind::Reports => self.report_of_old_copy(),
            CommandKind::Migrate => {
                Command::Migrate { migrations: vec![commands::new_migration(state, self.dice)], plan: None }
            }
            CommandKind::CancelMigration => {
                let migration = self.dice.of(state.active_migrations()).map_or(MigrationId(1), |row| row.id);
                Command::CancelMigration { migration, if_match: None }
            }
            CommandKind::ForcePrimary => {
                Command::ForcePrimary { shard: self.dice.shard(state), node: self.dice.node() }
            }
            CommandKind::SetPolicy => Command::SetPolicy {
                policy: RebalancePolicy { max_migrations: self.dice.below(9) as u32, ..Default::default() },
                if_match: self.dice.if_match(state.policy_revision()),
            },
            CommandKind::SetPaused => Command::SetPaused { paused: self.dice.one_in(2) },
            CommandKind::Resume => Command::Resume(self.resume()),
            CommandKind::Refuse => Command::Refuse {
                rejection: Rejection { code: RejectionCode::Invalid, detail: "generated".to_owned() },
            },
            CommandKind::SetDay => commands::set_day(self.dice),
            CommandKind::FoundSecure => Command::Bootstrap {
                cluster_id: "c1".to_owned(),
                settings: commands::settings(),
                first_tokens: Some(self.first_tokens()),
            },
            CommandKind::Secure => Command::Secure { change: self.any(SecurityKind::up_to, Self::security) },
        }
    }

    fn set_intent(&mut self, from: Intent, wish: Wish) -> Command {
        let node = self.node_where(|row| row.intent == from);
        let if_match = self.state.node(&node).and_then(|row| self.dice.if_match(row.revision));
        Command::SetIntent { node, if_match, wish }
    }

    /// Returns a shard that passes the test, or any shard if none does.
    pub(super) fn shard_where(&mut self, test: impl Fn(&ShardRow) -> bool) -> ShardRow {
        let row = self.dice.of(self.state.shards().filter(|row| test(row)));
        row.or_else(|| self.dice.of(self.state.shards())).unwrap().clone()
    }

    pub(super) fn change(&mut self, kind: ChangeKind) -> Change {
        let (state, error) = (self.state, "generated".to_owned());
        match kind {
            ChangeKind::Down => {
                let node = self.dice.node();
                Change::Down { incarnation: incarnation_of(state, &node), node }
            }
            ChangeKind::Alive => {
                let node = self.node_where(NodeRow::is_down);
                Change::Alive { incarnation: incarnation_of(state, &node), node }
            }
            ChangeKind::Failover => {
                let row = self.shard_where(|row| row.primary.iter().any(|node| !state.is_alive(node)));
                let to = self.node_where(|node| !node.is_down() && row.in_sync.contains(&node.id));
                Change::Failover { shard: row.id, if_epoch: row.epoch, to }
            }
            ChangeKind::Assign => {
                let row = self.shard_where(|row| row.primary.is_none());
                let primary = self.node_where(|node| !node.is_down());
                let others = state.nodes().filter(|node| node.id != primary && !node.is_down());
                let replicas = others.take(self.dice.below(3)).map(|node| node.id.clone()).collect();
                Change::Assign { shard: row.id, if_epoch: row.epoch, primary, replicas }
            }
            ChangeKind::Migrate => Change::Migrate(commands::new_migration(state, self.dice)),
            ChangeKind::Start => self.step(Step::Start),
            ChangeKind::CutOver => self.step(Step::CutOver),
            ChangeKind::TakeBack => self.step(Step::TakeBack { error }),
            ChangeKind::Abort => self.step(Step::Abort { error }),
            ChangeKind::Retire => {
                let row = self.shard_where(|row| row.in_sync.len() >= state.replication_factor_of(row.id));
                let node = self.node_where(|node| row.role_of(&node.id).is_none());
                Change::Retire { shard: row.id, node, if_epoch: row.epoch }
            }
            ChangeKind::Drained => {
                Change::Drained { node: self.node_where(|row| row.intent == Intent::Draining) }
            }
            ChangeKind::MaintenanceOver => {
                Change::MaintenanceOver { node: self.node_where(|row| row.intent == Intent::Maintenance) }
            }
        }
    }

    /// Returns the step for an active migration. Queues a migration if there is none.
    fn step(&mut self, step: Step) -> Change {
        match self.dice.of(self.state.active_migrations()) {
            Some(row) => Change::Step { migration: row.id, if_epoch: row.epoch, if_phase: row.phase, step },
            None => self.change(ChangeKind::Migrate),
        }
    }

    /// Returns a primary's report that its copy was set back, or that it yields to a longer log.
    fn report_of_old_copy(&mut self) -> Command {
        let row = self.shard_where(ShardRow::was_opened);
        let mut report = Report::new(row.id, row.epoch);
        report.lost = self.dice.one_in(3);
        report.error = Some(if report.lost { SET_BACK } else { PEER_AHEAD }.to_owned());
        if !report.lost {
            let node = self.node_where(|node| row.replicas.contains(&node.id));
            let members = vec![InSyncMember { incarnation: incarnation_of(self.state, &node), node }];
            report.in_sync_set = Some(InSyncProposal { if_version: row.in_sync_version, members });
        }
        self.report_of_primary(&row, report)
    }

    pub(super) fn report_of_primary(&mut self, row: &ShardRow, report: Report) -> Command {
        let node = row.primary.clone().unwrap_or_else(|| self.dice.node());
        Command::Reports { incarnation: incarnation_of(self.state, &node), node, reports: vec![report] }
    }

    fn resume(&mut self) -> Resume {
        let (state, absent) = (self.state, self.dice.one_in(3).then(|| self.dice.node()));
        let present = state.nodes().filter(|row| Some(&row.id) != absent.as_ref());
        let heard: Vec<_> =
            present.map(|row| HeardNode { node: row.id.clone(), incarnation: row.incarnation }).collect();
        let mut choices = Vec::new();
        for row in state.shards().filter(|row| row.lost) {
            let (shard, if_epoch) = (row.id, row.epoch);
            let holder = self.dice.of(row.copies().filter(|node| Some(*node) != absent.as_ref()));
            choices.push(match holder.filter(|_| !self.dice.one_in(4)) {
                Some(primary) => {
                    let others = row.copies().filter(|node| *node != primary);
                    let replicas = others.take(state.replication_factor_of(shard) - 1).cloned().collect();
                    Choice::Lead { shard, if_epoch, primary: primary.clone(), replicas }
                }
                None => Choice::Found { shard, if_epoch },
            });
        }
        let (accept_data_loss, last) = (!self.dice.one_in(4), !self.dice.one_in(4));
        Resume { heard, without: Vec::from_iter(absent), accept_data_loss, choices, last }
    }

    pub(super) fn token(&mut self) -> TokenRow {
        let name = format!("t{}", self.dice.below(4));
        let role = self.dice.of([Role::Reader, Role::Writer, Role::Admin]).unwrap();
        TokenRow { sha256: Digest::of(name.as_bytes()), name, role, expires_ms: self.dice.maybe([500]) }
    }

    fn first_tokens(&mut self) -> FirstTokens {
        if self.version >= KNOWS_EXTERNAL_CA && self.dice.one_in(3) {
            return FirstTokens { trust: domain(), tokens: Vec::new() };
        }
        let trust = format!("t{}", self.dice.below(2)).try_into().unwrap();
        FirstTokens { trust, tokens: vec![self.token()] }
    }

    fn security(&mut self, kind: SecurityKind) -> SecurityChange {
        let security = &self.state.security;
        match kind {
            SecurityKind::Begin => SecurityChange::Begin(self.first_tokens()),
            SecurityKind::CreateToken => SecurityChange::CreateToken(self.token()),
            SecurityKind::RevokeToken => SecurityChange::RevokeToken(self.token().name),
            SecurityKind::RecordKey => {
                SecurityChange::RecordKey(self.dice.node(), Digest::of(&[self.dice.below(9) as u8]))
            }
            SecurityKind::ClearKey => {
                SecurityChange::ClearKey(self.node_where(|row| security.key_of(&row.id).is_some()))
            }
            SecurityKind::Enforce => SecurityChange::Enforce(self.dice.one_in(2)),
            SecurityKind::RetireBefore => SecurityChange::RetireBefore(self.dice.below(5) as u32),
            SecurityKind::Move => SecurityChange::Move(domain()),
            SecurityKind::FinishMove => SecurityChange::FinishMove,
            SecurityKind::Deny => SecurityChange::Deny(DeniedRow {
                key: Digest::of(&[self.dice.below(3) as u8]),
                subject: "generated".to_owned(),
                until_ms: self.dice.number(2_000),
            }),
            SecurityKind::Readmit => {
                let name = self.dice.of(self.state.removed_names()).unwrap_or("data/a");
                let (kind, node) = name.split_once('/').unwrap();
                SecurityChange::Readmit(kind.parse::<NodeKind>().unwrap(), NodeId::new(node).unwrap())
            }
            SecurityKind::ReplaceGossipKey => SecurityChange::ReplaceGossipKey,
        }
    }

    /// Returns the next step toward an external CA, or a change under it. Without this, few sequences would readmit a name.
    pub(super) fn external_ca(&mut self) -> Command {
        let state = self.state;
        let kind = if state.security.trust().is_none() {
            SecurityKind::Begin
        } else if !state.security.has_domain() {
            SecurityKind::Move
        } else if self.dice.one_in(2) {
            self.dice
                .of([SecurityKind::FinishMove, SecurityKind::Deny, SecurityKind::ReplaceGossipKey])
                .unwrap()
        } else if state.removed_names().next().is_some() {
            SecurityKind::Readmit
        } else {
            // Add control nodes, or remove them so that their names are barred.
            let mut command = self.members();
            if state.members().is_some_and(|row| row.seen.members.len() > 1) {
                command.seen.members.truncate(1);
            }
            return Command::RecordMembers(command);
        };
        Command::Secure { change: self.security(kind) }
    }

    fn members(&mut self) -> RecordMembers {
        let name = |id: u64| NodeId::new(format!("n{id}").as_str()).unwrap();
        let members = (1..=1 + self.dice.number(3)).map(|raft_id| SeenMember {
            raft_id,
            name: name(raft_id),
            is_voter: raft_id == 1 || self.dice.one_in(2),
            client_url: format!("http://n{raft_id}:{}", self.dice.below(2)),
        });
        let seen = SeenMembers { members: members.collect(), term: self.dice.number(3), leader: name(1) };
        let requested = self.dice.maybe([
            MemberChange::Election,
            MemberChange::Add(name(3)),
            MemberChange::Promote(name(2)),
            MemberChange::Demote(name(2)),
            MemberChange::Remove(name(3)),
        ]);
        RecordMembers { seen, requested: Vec::from_iter(requested) }
    }

    fn window_change(&mut self) -> Option<WindowChange> {
        if self.version < KNOWS_BALANCE_WINDOW {
            return None;
        }
        let until = |end_minute, zone: &str| {
            WindowChange::Set(BalanceWindow { start_minute: 1_320, end_minute, zone: zone.to_owned() })
        };
        self.dice.maybe([
            WindowChange::Off,
            until(360, "Europe/Berlin"),
            until(0, "Mars/Olympus"),
            until(1_320, "UTC"),
        ])
    }

    fn restart_settings(&mut self) -> RestartSettings {
        if self.version < KNOWS_RESTARTS || self.dice.one_in(2) {
            return RestartSettings::default();
        }
        let [stop_grace_ms, start_limit_ms, start_stall_ms] =
            std::array::from_fn(|_| self.dice.maybe([0, 60_000]));
        RestartSettings { stop_grace_ms, start_limit_ms, start_stall_ms }
    }

    fn start(&mut self) -> RecordStart {
        let node = self.node_where(NodeRow::is_down);
        let store_id = self.state.node(&node).map(|row| row.store_id.clone()).unwrap_or_default();
        let [id, copies_opened, bytes_processed] = std::array::from_fn(|_| self.dice.number(3));
        RecordStart {
            node,
            store_id,
            attempt: Attempt { id, copies_opened, copies_total: 3, bytes_processed },
        }
    }

    fn checkpoints(&mut self) -> RaiseCheckpoints {
        let (shard, node) = (self.shard_where(ShardRow::was_opened), self.dice.of(self.state.nodes()));
        let fenced = node.filter(|_| self.dice.one_in(2));
        let obeying = if self.version >= KNOWS_SHARD_MINIMUMS { node } else { None };
        RaiseCheckpoints {
            shard_minimums: Vec::from_iter(obeying.map(|row| (row.id.clone(), row.incarnation))),
            shards: vec![(
                shard.id,
                Epoch(shard.epoch.0 + u64::from(self.dice.one_in(6))),
                self.dice.number(99),
            )],
            stores: Vec::from_iter(node.map(|row| (row.id.clone(), row.store_id.clone(), row.incarnation))),
            fenced: Vec::from_iter(fenced.map(|row| (row.id.clone(), row.incarnation))),
        }
    }

    /// Returns the revision of the backup, or one that its cluster reached soon afterwards.
    pub(super) fn revision_since_backup(&mut self) -> Revision {
        Revision(self.state.restored().map_or(0, |row| row.backup_revision.0) + self.dice.number(9))
    }

    /// Returns a shard id that the backup's cluster may have used afterwards, or the last one that the state knows.
    pub(super) fn id_since_backup(&mut self) -> u32 {
        self.state.shard_id_bound() - 1 + self.dice.below(4) as u32
    }

    fn recovery(&mut self, kind: RecoveryKind) -> RecoveryCommand {
        let state = self.state;
        match kind {
            RecoveryKind::RaiseGeneration => RecoveryCommand::RaiseGeneration(self.dice.number(6)),
            RecoveryKind::EpochSeen => {
                RecoveryCommand::EpochSeen(Epoch(state.epoch_floor().0 + self.dice.number(3)))
            }
            RecoveryKind::Adopt => RecoveryCommand::Adopt(format!("c{}", self.dice.below(4))),
            RecoveryKind::Await => RecoveryCommand::Await(vec![self.dice.node(), self.dice.node()]),
            RecoveryKind::StoreKept => {
                let node = self.node_where(|row| state.has_unconfirmed_store(&row.id));
                let store_id = state.node(&node).map(|row| row.store_id.clone()).unwrap_or_default();
                RecoveryCommand::StoreKept { node, store_id }
            }
            RecoveryKind::Labels => RecoveryCommand::Labels {
                node: self.node_where(|_| true),
                values: [("disk".to_owned(), self.dice.maybe(["ssd".to_owned()]))].into(),
            },
            RecoveryKind::Secure => RecoveryCommand::Secure(self.first_tokens()),
            RecoveryKind::RosterSeen => RecoveryCommand::RosterSeen(self.revision_since_backup()),
            RecoveryKind::CompareRoster => {
                let tokens = state.security.tokens().map(|token| token.sha256);
                let lacked = self.dice.of(tokens.chain(state.security.keys().map(|(_, key)| *key)));
                RecoveryCommand::CompareRoster {
                    node: self.node_where(|row| state.takes_roster_of(&row.id)),
                    revision: self.revision_since_backup(),
                    lacked: Vec::from_iter(lacked),
                }
            }
        }
    }

    pub(super) fn split(&mut self, kind: SplitKind) -> SplitCommand {
        let (row, reason) = (self.shard_where(ShardRow::was_opened), "generated".to_owned());
        let active = self.dice.of(self.state.active_splits());
        let (shard, into) = active.map_or((row.id, ShardId(9)), |(shard, split)| (shard, split.into));
        match kind {
            SplitKind::Queue => SplitCommand::Queue {
                shard: row.id,
                if_epoch: self.dice.maybe([row.epoch, Epoch(1)]),
                reason,
                is_automatic: self.dice.one_in(2),
            },
            SplitKind::QueuePartitioned => {
                let state = self.state;
                let row = self.shard_where(|row| row.was_opened() && state.separator_of(row.id).is_some());
                SplitCommand::QueuePartitioned {
                    shard: row.id,
                    if_epoch: None,
                    reason,
                    is_automatic: self.dice.one_in(2),
                    cut_count: state.cuts_of(row.id).len() + usize::from(self.dice.one_in(8)),
                    spread: self.dice.of([None, Some("a"), Some("b")]).flatten().map(PartitionHash::of),
                }
            }
            SplitKind::Start => SplitCommand::Step { shard, into, step: SplitStep::Start },
            SplitKind::Requeue => SplitCommand::Step { shard, into, step: SplitStep::Requeue },
            SplitKind::Cut => SplitCommand::Step { shard, into, step: SplitStep::Cut },
            SplitKind::Cancel => SplitCommand::Cancel { shard, into: self.dice.maybe([into, shard]), reason },
            SplitKind::Restore => {
                // The backup may be older than the shard's first assignment.
                let (from, into) = (self.dice.shard(self.state), ShardId(self.id_since_backup()));
                let last = self.state.cuts_of(from).last().map_or(1, |cut| cut.epoch.0);
                let cut = Cut::new(from, into, Epoch(last + self.dice.number(4)));
                let separator = self.state.separator_of(from).filter(|_| !self.dice.one_in(4));
                let spread = separator.and_then(|_| self.dice.maybe([PartitionHash::of("a")]));
                SplitCommand::Restore(vec![cut.partitioned(separator, spread)])
            }
        }
    }

    fn integrity(&mut self, kind: IntegrityKind) -> IntegrityChange {
        let shard = self.dice.one_in(2).then(|| self.dice.shard(self.state));
        match kind {
            IntegrityKind::Verify => IntegrityChange::Verify { shard },
            IntegrityKind::Compact => IntegrityChange::Compact { shard },
            IntegrityKind::Resolve => IntegrityChange::Resolve {
                shard,
                displaced: crate::engine::metadata::integrity::Resolution::Restore,
            },
            IntegrityKind::Finish => IntegrityChange::Finish {
                id: self.dice.of(self.state.verifications()).map_or(Revision(1), |row| row.id),
                result: VerificationResult {
                    copies: 2,
                    verified_copies: self.dice.number(3),
                    ..Default::default()
                },
            },
            IntegrityKind::Record => {
                let [found_rows, repaired_rows, found_files, repaired_files, lost_rows, differing_rows] =
                    std::array::from_fn(|_| self.dice.number(3));
                let counts = DamageCounts { found_rows, repaired_rows, found_files, repaired_files };
                let copies =
                    vec![DamageRecord { shard, counts, lost_rows, differing_rows, ..Default::default() }];
                let node = self.dice.node();
                IntegrityChange::Record { incarnation: incarnation_of(self.state, &node), node, copies }
            }
        }
    }
}
