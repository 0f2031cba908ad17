//! The content of a Raft log entry: one operation, with its sender and its idempotency key.
//!
//! [`Op`] has a variant for each subject, and the subject's module defines its commands. Each command belongs
//! to a *command version* (`stored/since.rs`).

use serde::{Deserialize, Serialize};

use super::attached::TakeOver;
use super::brought::BroughtCommand;
use super::checkpoints::RaiseCheckpoints;
use super::collections::CollectionCommand;
use super::command::{COMMAND_VERSION, Change, Command, RequestKey};
use super::integrity::IntegrityChange;
use super::maintenance::GrantMaintenance;
use super::members::RecordMembers;
use super::profile::RegisterNode;
use super::recovery::RecoveryCommand;
use super::restarts::RecordStart;
use super::runtime_settings::SettingsCommand;
use super::slow_nodes::SlowNodeCommand;
use super::splits::SplitCommand;
use super::stops::CoordinateStops;
use super::timeout::SettleTimeout;

/// An operation on the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(clippy::large_enum_variant, reason = "a box would add an allocation to each entry")]
#[allow(private_interfaces, reason = "tools pass operations on, and needn't see inside a new one")]
pub enum Op {
    /// A command of versions 1 to 4. [`LogEntry`] encodes it.
    #[serde(skip)]
    Command(Command),
    /// Records the control nodes and their leader.
    RecordMembers(RecordMembers),
    /// What a restored cluster learns about the time after its backup.
    Recovery(RecoveryCommand),
    /// What the data nodes are known to have on disk.
    RaiseCheckpoints(RaiseCheckpoints),
    /// The leader's decisions after graceful stops of data nodes.
    CoordinateStops(CoordinateStops),
    /// Records the progress of a data node that opens its copies.
    RecordStart(RecordStart),
    /// Changes the run-time settings.
    Settings(SettingsCommand),
    /// Shortens the wait for data nodes after the failure timeout was lowered.
    SettleTimeout(SettleTimeout),
    /// Gives a data node that has requested maintenance its turn.
    GrantMaintenance(GrantMaintenance),
    /// Sets a slow data node aside, or readmits it.
    SlowNode(SlowNodeCommand),
    /// Registers a data node. It supersedes the registrations in `Command` and `Collection`.
    RegisterNode(RegisterNode),
    /// Gives shards in shared storage a new primary, after all their holders have failed.
    TakeOver(Vec<TakeOver>),
    /// Records the copies that data nodes have brought along, or ends such records.
    Brought(BroughtCommand),
    /// Splits a shard.
    Split(SplitCommand),
    /// Records damaged data, or starts or ends a verification.
    Integrity(IntegrityChange),
    /// Changes collections, or records which data nodes support them.
    Collection(CollectionCommand),
}

impl Op {
    /// Returns the command, if it is one of versions 1 to 4.
    pub fn as_command(&self) -> Option<&Command> {
        if let Self::Command(command) = self { Some(command) } else { None }
    }

    /// Returns the changes, if this is a batch of the leader's decisions.
    pub fn changes(&self) -> Option<&[Change]> {
        match self {
            Self::Command(Command::Coordinate { changes })
            | Self::CoordinateStops(CoordinateStops { changes, .. }) => Some(changes),
            _ => None,
        }
    }
}

impl From<Command> for Op {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The command version. A control node that does not support it stops instead of applying the entry. The
    /// first entry of a higher version switches all later ones to its rules, so the leader proposes it only
    /// once all control nodes support it (`server/upgrade.rs`).
    pub version: u32,
    /// `coordinator`, `node:<id>`, `token:<name>`, `control:<id>` or `client`.
    pub actor: String,
    /// The Idempotency-Key of the request.
    pub key: Option<RequestKey>,
    /// The operation to apply.
    pub op: Op,
}

impl LogEntry {
    /// Creates an entry with the lowest version that supports `op`.
    pub fn new(actor: impl Into<String>, key: Option<RequestKey>, op: impl Into<Op>) -> Self {
        let op = op.into();
        Self { version: op.since(), actor: actor.into(), key, op }
    }

    /// Creates an entry that puts this build's command version in force.
    pub fn upgrading(actor: impl Into<String>, op: impl Into<Op>) -> Self {
        Self { version: COMMAND_VERSION, ..Self::new(actor, None, op) }
    }
}
