//! Maps each command and each field to the *command version* that introduced it. A command version identifies a set of commands
//! and the rules for applying them. The versions exist so that control nodes of different builds can share one Raft log.
//!
//! The leader proposes a command of version N only when all control nodes support N (`proposer.rs`, `server/upgrade.rs`). The log
//! entry carries N, so a control node that doesn't support N stops instead of applying the entry.
//!
//! The `match` expressions here have no wildcards, so a new variant or field does not compile until it has a version.

use ruvector_cluster_protocol::wire::MinInSync;
use ruvector_cluster_protocol::wire::security::Role;

use super::replayed::Replayed;
use super::versions::{
    CHANGES_REPLICATION, CHANGES_TIMEOUT, COMPACTS_ON_REQUEST, FIRST_VERSION, KEEPS_CHECKPOINTS,
    KNOWS_ATTACHED, KNOWS_BALANCE_WINDOW, KNOWS_BROUGHT, KNOWS_COLLECTIONS, KNOWS_DAYTIME, KNOWS_DISPLACED,
    KNOWS_EXTERNAL_CA, KNOWS_FENCING, KNOWS_INTEGRITY, KNOWS_KINDS, KNOWS_LIMITS, KNOWS_MANAGERS,
    KNOWS_NODE_SETS, KNOWS_PARTITIONS, KNOWS_POOLS, KNOWS_PREFERENCES, KNOWS_PROFILES, KNOWS_RECOVERY,
    KNOWS_RESTARTS, KNOWS_SECURITY, KNOWS_SETTINGS, KNOWS_SHARD_MINIMUMS, KNOWS_SPLIT_AUTO, KNOWS_SPLITS,
    OWNS_LABELS, QUEUES_MAINTENANCE, RECORDS_BACKUPS, RECORDS_MEMBERS, RECORDS_RESTORES, RECORDS_STOPS,
    RELEASES_DEFAULT, RELEASES_LABELS, RESTORES_PURGES, SETS_ASIDE,
};
use crate::engine::metadata::checkpoints::RaiseCheckpoints;
use crate::engine::metadata::collections::{CollectionCommand, NewCollection};
use crate::engine::metadata::command::{
    Change, Choice, Command, HeardNode, NewMigration, Resume, Step, Wish,
};
use crate::engine::metadata::integrity::IntegrityChange;
use crate::engine::metadata::maintenance::GrantMaintenance;
use crate::engine::metadata::node_sets::SetIntents;
use crate::engine::metadata::profile::{Feature, NodeProfile, RegisterNode};
use crate::engine::metadata::recovery::RecoveryCommand;
use crate::engine::metadata::register::Register;
use crate::engine::metadata::restarts::{RecordStart, RestartSettings};
use crate::engine::metadata::runtime_settings::SettingsCommand;
use crate::engine::metadata::security::{FirstTokens, SecurityChange, TokenRow};
use crate::engine::metadata::slow_nodes::SlowNodeCommand;
use crate::engine::metadata::splits::{SplitCommand, SplitPolicyChange};
use crate::engine::metadata::timeout::SettleTimeout;
use crate::engine::metadata::wall_clock::DayOffset;

impl Command {
    /// Returns the first version that supports the whole command.
    pub fn since(&self) -> u32 {
        match self {
            Self::Reports { reports, .. } if reports.iter().any(|report| report.seal.is_some()) => {
                KNOWS_SHARD_MINIMUMS
            }
            Self::Bootstrap { cluster_id: _, settings: _, first_tokens: None }
            | Self::PatchNode { node: _, if_match: _, patch: _ }
            | Self::DeleteNode { node: _, if_match: _ }
            | Self::Reports { node: _, incarnation: _, reports: _ }
            | Self::CancelMigration { migration: _, if_match: _ }
            | Self::ForcePrimary { shard: _, node: _ }
            | Self::SetPolicy { policy: _, if_match: _ }
            | Self::SetPaused { paused: _ }
            | Self::Refuse { rejection: _ } => FIRST_VERSION,
            Self::Bootstrap { cluster_id: _, settings: _, first_tokens: Some(first) } => {
                of_first_tokens(first)
            }
            Self::RegisterNode(RegisterNode { register, profile }) => {
                of_register(register).max(of_profile(profile))
            }
            Self::SetIntent { node: _, if_match: _, wish } => of_wish(wish),
            Self::SetIntents(SetIntents { nodes: _, wish, scope: _ }) => of_wish(wish).max(KNOWS_NODE_SETS),
            Self::Coordinate { changes, stopped } => {
                let version = newest(changes.iter().map(Change::since));
                if stopped.is_empty() { version } else { version.max(RECORDS_STOPS) }
            }
            Self::Migrate { migrations, plan: _ } => newest(migrations.iter().map(of_migration)),
            Self::Resume(resume) => of_resume(resume),
            Self::SetDay(DayOffset { from_ms: _, ahead_ms: _, uncounted: _ }) => KNOWS_DAYTIME,
            Self::Secure { change } => of_security(change),
            Self::EditLabels(_) => RELEASES_LABELS,
            Self::RecordMembers(_) => RECORDS_MEMBERS,
            Self::Recovery(RecoveryCommand::Labels { node: _, values: _ }) => OWNS_LABELS,
            Self::Recovery(RecoveryCommand::Secure(first)) => of_first_tokens(first).max(KNOWS_RECOVERY),
            Self::Recovery(_) => KNOWS_RECOVERY,
            Self::RaiseCheckpoints(raise) => of_checkpoints(raise),
            Self::RecordStart(RecordStart { node: _, store_id: _, attempt: _ }) => KNOWS_RESTARTS,
            Self::Settings(command) => of_settings(command),
            Self::SettleTimeout(SettleTimeout { set_at: _, following: _ }) => CHANGES_TIMEOUT,
            Self::GrantMaintenance(GrantMaintenance { node: _ }) => QUEUES_MAINTENANCE,
            Self::SlowNode(
                SlowNodeCommand::SetAside { node: _, incarnation: _ }
                | SlowNodeCommand::Readmit { node: _, obstacle: _ },
            ) => SETS_ASIDE,
            Self::TakeOver(_) => KNOWS_ATTACHED,
            Self::Brought(_) => KNOWS_BROUGHT,
            Self::Split(command) => of_split(command),
            Self::Integrity(change) => of_integrity(change),
            Self::Collection(command) => of_collection(command),
            Self::Replayed(command) => of_replayed(command),
        }
    }
}

impl Change {
    /// Returns the first version that supports the whole change.
    pub fn since(&self) -> u32 {
        match self {
            Self::Down { node: _, incarnation: _ }
            | Self::Alive { node: _, incarnation: _ }
            | Self::Failover { shard: _, if_epoch: _, to: _ }
            | Self::Assign { shard: _, if_epoch: _, primary: _, replicas: _ }
            | Self::Retire { shard: _, node: _, if_epoch: _ }
            | Self::Drained { node: _ }
            | Self::MaintenanceOver { node: _ } => FIRST_VERSION,
            Self::Migrate(migration) => of_migration(migration),
            Self::Step { migration: _, if_epoch: _, if_phase: _, step } => of_step(step),
        }
    }
}

fn newest(versions: impl Iterator<Item = u32>) -> u32 {
    versions.max().unwrap_or(FIRST_VERSION)
}

fn of_replayed(command: &Replayed) -> u32 {
    match command {
        Replayed::Register(register) => of_register(register),
        Replayed::SetWithoutQuorum { .. } => KNOWS_SETTINGS,
        Replayed::RegisterCollections { .. } | Replayed::EnableCollections { .. } => KNOWS_COLLECTIONS,
        Replayed::RegisterKind { .. } => KNOWS_KINDS,
        Replayed::RegisterPartitions { .. } | Replayed::EnablePartitions { .. } => KNOWS_PARTITIONS,
    }
}

fn of_settings(command: &SettingsCommand) -> u32 {
    let SettingsCommand::Set {
        without_quorum: _,
        failure_timeout_ms,
        set_aside_slow_nodes,
        restarts: restarts @ RestartSettings { stop_grace_ms: _, start_limit_ms: _, start_stall_ms: _ },
        replication_factor: _,
        min_in_sync,
        memory_watermark,
        splits: SplitPolicyChange { bytes: _, hot: _, interval_ms: _ },
        balance_window,
        if_match: _,
    } = command;
    // The newest field comes first.
    if balance_window.is_some() {
        KNOWS_BALANCE_WINDOW
    } else if *min_in_sync == Some(MinInSync::Auto) {
        KNOWS_SHARD_MINIMUMS
    } else if set_aside_slow_nodes.is_some() {
        SETS_ASIDE
    } else if failure_timeout_ms.is_some() {
        CHANGES_TIMEOUT
    } else if !restarts.is_empty() {
        KNOWS_RESTARTS
    } else if min_in_sync.is_some() || memory_watermark.is_some() {
        KNOWS_LIMITS
    } else {
        CHANGES_REPLICATION
    }
}

fn of_split(command: &SplitCommand) -> u32 {
    match command {
        SplitCommand::QueuePartitioned {
            shard: _,
            if_epoch: _,
            reason: _,
            is_automatic: _,
            cut_count: _,
            spread: _,
        } => KNOWS_PARTITIONS,
        SplitCommand::Restore(cuts)
            if cuts.iter().any(|cut| cut.separator.is_some() || cut.spread.is_some()) =>
        {
            KNOWS_PARTITIONS
        }
        SplitCommand::Queue { shard: _, if_epoch: _, reason: _, is_automatic: _ }
        | SplitCommand::Step { shard: _, into: _, step: _ }
        | SplitCommand::Cancel { shard: _, into: _, reason: _ }
        | SplitCommand::Restore(_) => KNOWS_SPLITS,
    }
}

fn of_integrity(change: &IntegrityChange) -> u32 {
    match change {
        IntegrityChange::Verify { shard: _ }
        | IntegrityChange::Finish { id: _, result: _ }
        | IntegrityChange::Record { node: _, incarnation: _, copies: _ } => KNOWS_INTEGRITY,
        IntegrityChange::Compact { shard: _ } => COMPACTS_ON_REQUEST,
        IntegrityChange::Resolve { shard: _, displaced: _ } => KNOWS_DISPLACED,
    }
}

fn of_checkpoints(raise: &RaiseCheckpoints) -> u32 {
    let RaiseCheckpoints { shards: _, stores: _, fenced, shard_minimums } = raise;
    if !shard_minimums.is_empty() {
        KNOWS_SHARD_MINIMUMS
    } else if !fenced.is_empty() {
        KNOWS_FENCING
    } else {
        KEEPS_CHECKPOINTS
    }
}

fn of_collection(command: &CollectionCommand) -> u32 {
    match command {
        CollectionCommand::Create(NewCollection { placement, .. })
        | CollectionCommand::Update { placement: Some(placement), .. }
            if placement.prefer_primary.is_some() =>
        {
            KNOWS_PREFERENCES
        }
        CollectionCommand::Restore(rows) if rows.iter().any(|row| row.placement.prefer_primary.is_some()) => {
            KNOWS_PREFERENCES
        }
        CollectionCommand::Create(NewCollection { storage: Some(_), .. }) => KNOWS_POOLS,
        CollectionCommand::Restore(rows) if rows.iter().any(|row| row.storage.is_some()) => KNOWS_POOLS,
        CollectionCommand::Restore(rows) if rows.iter().any(|row| !row.switched.is_empty()) => KNOWS_POOLS,
        CollectionCommand::Create(NewCollection { settings, .. })
        | CollectionCommand::Update { settings, .. }
            if settings.min_in_sync == Some(MinInSync::Auto) =>
        {
            KNOWS_SHARD_MINIMUMS
        }
        CollectionCommand::Restore(rows) if rows.iter().any(|row| row.settings.is_fixed_at_one) => {
            KNOWS_SHARD_MINIMUMS
        }
        CollectionCommand::Create(NewCollection { restore: Some(_), .. })
        | CollectionCommand::BeginDataRestore { id: _, restore: _ }
        | CollectionCommand::EndDataRestores { id: _, backup: _, partition: _ } => RECORDS_RESTORES,
        CollectionCommand::Create(NewCollection { partition_separator: Some(_), .. }) => KNOWS_PARTITIONS,
        CollectionCommand::Restore(rows) if rows.iter().any(|row| row.is_partitioned()) => KNOWS_PARTITIONS,
        CollectionCommand::RestorePurges(_) => RESTORES_PURGES,
        CollectionCommand::Create(NewCollection { settings, .. })
        | CollectionCommand::Update { settings, .. }
            if settings.split_auto.is_some() =>
        {
            KNOWS_SPLIT_AUTO
        }
        CollectionCommand::Restore(rows) if rows.iter().any(|row| row.settings.split_auto) => {
            KNOWS_SPLIT_AUTO
        }
        CollectionCommand::Create(_)
        | CollectionCommand::Update { collection: _, settings: _, placement: _, if_match: _ }
        | CollectionCommand::SetAliases(_)
        | CollectionCommand::Drop { collection: _, grace_ms: _, if_match: _ }
        | CollectionCommand::Undrop { collection: _, name: _ }
        | CollectionCommand::Purge { id: _, if_revision: _ }
        | CollectionCommand::PurgeOrphan { id: _ }
        | CollectionCommand::Restore(_) => KNOWS_COLLECTIONS,
        // `apply` rejects a limited manager, but each control node must first decode the entry.
        CollectionCommand::CreateToken { token, collections: _ } => of_token(token).max(KNOWS_COLLECTIONS),
        CollectionCommand::ReleaseDefault(_) => RELEASES_DEFAULT,
        CollectionCommand::RecordBackup { id: _, started_ms: _ } => RECORDS_BACKUPS,
    }
}

fn of_profile(NodeProfile { features, kind: _, named_only: _, collection }: &NodeProfile) -> u32 {
    if collection.is_some() {
        return KNOWS_POOLS;
    }
    let of_feature = |feature: &Feature| match feature {
        Feature::Collections | Feature::Partitions => KNOWS_PROFILES,
        Feature::ShardMinimums => KNOWS_SHARD_MINIMUMS,
    };
    features.iter().map(of_feature).fold(KNOWS_PROFILES, u32::max)
}

fn of_register(register: &Register) -> u32 {
    let Register {
        node: _,
        addr: _,
        store_id: _,
        zone: _,
        rack: _,
        labels: _,
        capacity: _,
        capacity_bytes: _,
        accept_data_loss: _,
        lease_over_of: _,
        if_match: _,
    } = register;
    FIRST_VERSION
}

fn of_security(change: &SecurityChange) -> u32 {
    match change {
        SecurityChange::Begin(first) => of_first_tokens(first),
        SecurityChange::CreateToken(token) => of_token(token),
        SecurityChange::RevokeToken(_)
        | SecurityChange::RecordKey(_, _)
        | SecurityChange::ClearKey(_)
        | SecurityChange::RetireBefore(_)
        | SecurityChange::Enforce(_) => KNOWS_SECURITY,
        SecurityChange::Move(_)
        | SecurityChange::FinishMove
        | SecurityChange::Deny(_)
        | SecurityChange::Readmit(_, _)
        | SecurityChange::ReplaceGossipKey => KNOWS_EXTERNAL_CA,
    }
}

fn of_first_tokens(FirstTokens { trust, tokens }: &FirstTokens) -> u32 {
    let of_trust = if trust.is_domain() { KNOWS_EXTERNAL_CA } else { KNOWS_SECURITY };
    tokens.iter().map(of_token).fold(of_trust, u32::max)
}

fn of_token(TokenRow { name: _, role, sha256: _, expires_ms: _ }: &TokenRow) -> u32 {
    if *role == Role::Manager { KNOWS_MANAGERS } else { KNOWS_SECURITY }
}

fn of_wish(wish: &Wish) -> u32 {
    match wish {
        Wish::Drain | Wish::EndDrain | Wish::Maintain { duration_ms: _ } | Wish::EndMaintenance => {
            FIRST_VERSION
        }
    }
}

fn of_migration(migration: &NewMigration) -> u32 {
    let NewMigration { shard: _, kind: _, from: _, to: _, if_epoch: _, reason: _ } = migration;
    FIRST_VERSION
}

fn of_step(step: &Step) -> u32 {
    match step {
        Step::Start | Step::CutOver | Step::TakeBack { error: _ } | Step::Abort { error: _ } => FIRST_VERSION,
    }
}

fn of_resume(resume: &Resume) -> u32 {
    let Resume { heard, without: _, accept_data_loss: _, choices, last: _ } = resume;
    let heard = heard.iter().map(|HeardNode { node: _, incarnation: _ }| FIRST_VERSION);
    let choices = choices.iter().map(|choice| match choice {
        Choice::Lead { shard: _, if_epoch: _, primary: _, replicas: _ }
        | Choice::Found { shard: _, if_epoch: _ } => FIRST_VERSION,
    });
    newest(heard.chain(choices))
}
