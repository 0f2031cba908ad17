//! The form of the commands of versions 1 to 4 in the log: an object whose field `type` names the command.
//!
//! This list is complete. A new command goes into `extension.rs`.

use ruvector_cluster_protocol::ids::{Incarnation, MigrationId, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{PatchNodeRequest, Plan, RebalancePolicy, Report};
use serde::{Deserialize, Serialize};

use super::logged::{self, List, Maybe};
use super::replayed::Replayed;
use crate::engine::metadata::command::{Change, Command, NewMigration, Resume, Wish};
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::register::Register;
use crate::engine::metadata::security::{FirstTokens, SecurityChange};
use crate::engine::metadata::settings::Settings;
use crate::engine::metadata::wall_clock::DayOffset;

/// The value of an entry's field `command`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "type", deny_unknown_fields)]
pub(super) enum Tagged {
    Found {
        cluster_id: String,
        settings: Settings,
    },
    Register(Register),
    PatchNode {
        node: NodeId,
        if_match: Option<Revision>,
        #[serde(with = "logged::Patch")]
        patch: PatchNodeRequest,
    },
    DeleteNode {
        node: NodeId,
        if_match: Option<Revision>,
    },
    SetIntent {
        node: NodeId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_match: Option<Revision>,
        wish: Wish,
    },
    Coordinate {
        changes: Vec<Change>,
    },
    Reports {
        node: NodeId,
        incarnation: Incarnation,
        #[serde(with = "List::<logged::Report>")]
        reports: Vec<Report>,
    },
    Migrate {
        migrations: Vec<NewMigration>,
        #[serde(default, skip_serializing_if = "Option::is_none", with = "Maybe::<logged::Plan>")]
        plan: Option<Plan>,
    },
    CancelMigration {
        migration: MigrationId,
        if_match: Option<Revision>,
    },
    ForcePrimary {
        shard: ShardId,
        node: NodeId,
    },
    SetPolicy {
        #[serde(with = "logged::Policy")]
        policy: RebalancePolicy,
        if_match: Option<Revision>,
    },
    SetPaused {
        paused: bool,
    },
    Resume(Resume),
    SetDay(DayOffset),
    FoundSecure {
        cluster_id: String,
        settings: Settings,
        first: FirstTokens,
    },
    Secure {
        change: SecurityChange,
    },
    Refuse {
        rejection: Rejection,
    },
}

impl From<Tagged> for Command {
    fn from(tagged: Tagged) -> Self {
        match tagged {
            Tagged::Found { cluster_id, settings } => {
                Self::Bootstrap { cluster_id, settings, first_tokens: None }
            }
            Tagged::FoundSecure { cluster_id, settings, first } => {
                Self::Bootstrap { cluster_id, settings, first_tokens: Some(first) }
            }
            Tagged::Register(register) => Self::Replayed(Replayed::Register(register)),
            Tagged::Coordinate { changes } => Self::coordinate(changes),
            Tagged::PatchNode { node, if_match, patch } => Self::PatchNode { node, if_match, patch },
            Tagged::DeleteNode { node, if_match } => Self::DeleteNode { node, if_match },
            Tagged::SetIntent { node, if_match, wish } => Self::SetIntent { node, if_match, wish },
            Tagged::Reports { node, incarnation, reports } => Self::Reports { node, incarnation, reports },
            Tagged::Migrate { migrations, plan } => Self::Migrate { migrations, plan },
            Tagged::CancelMigration { migration, if_match } => Self::CancelMigration { migration, if_match },
            Tagged::ForcePrimary { shard, node } => Self::ForcePrimary { shard, node },
            Tagged::SetPolicy { policy, if_match } => Self::SetPolicy { policy, if_match },
            Tagged::SetPaused { paused } => Self::SetPaused { paused },
            Tagged::Resume(resume) => Self::Resume(resume),
            Tagged::SetDay(offset) => Self::SetDay(offset),
            Tagged::Secure { change } => Self::Secure { change },
            Tagged::Refuse { rejection } => Self::Refuse { rejection },
        }
    }
}
