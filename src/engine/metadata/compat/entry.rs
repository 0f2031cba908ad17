//! The released forms of a log entry. They have the same encoding as a [`LogEntry`].

use serde::{Deserialize, Serialize};

use crate::engine::metadata::{
    Command, LogEntry, Op, RaiseCheckpoints, RecordMembers, RecoveryCommand, RequestKey, SettingsCommand,
    SplitCommand,
};

/// The content of a log entry: a command, its actor and its idempotency key.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Envelope {
    /// The command version. A control node that does not support it stops instead of applying the command. The first command of a
    /// higher version switches all later commands to its rules, so the leader proposes one only once all control nodes support it
    /// (`server/upgrade.rs`).
    pub version: u32,
    /// `coordinator`, `node:<id>`, `token:<name>`, `control:<id>` or `client`.
    pub actor: String,
    /// Idempotency-Key of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<RequestKey>,
    /// The command to apply.
    pub command: Command,
}

impl Envelope {
    /// Wraps `command` with the lowest version that supports all of its fields.
    pub fn new(actor: impl Into<String>, key: Option<RequestKey>, command: Command) -> Self {
        Self { version: command.since(), actor: actor.into(), key, command }
    }

    /// Returns whether the declared version supports the whole command. No build writes an entry for which this
    /// is false.
    pub fn is_of_its_version(&self) -> bool {
        self.version >= self.command.since()
    }
}

/// The commands from version 5 on, by subject.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Op", into = "Op")]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "short-lived")]
pub enum Extension {
    /// Records the control nodes and their leader.
    RecordMembers(RecordMembers),
    /// What a restored cluster learns about the time after its backup.
    Recovery(RecoveryCommand),
    /// What the data nodes are known to have on disk.
    RaiseCheckpoints(RaiseCheckpoints),
    /// Changes the run-time settings.
    Settings(SettingsCommand),
    /// Splits a shard.
    Split(SplitCommand),
    /// Any other subject.
    Opaque(Opaque),
}

/// An operation that can be decoded, encoded and applied, but not inspected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opaque(Op);

impl Extension {
    /// Returns the first version that supports the whole extension.
    pub fn since(&self) -> u32 {
        Op::from(self.clone()).since()
    }
}

/// The operation that an entry requests.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "short-lived")]
pub enum Operation {
    /// A command of versions 1 to 4.
    Command(Command),
    /// A later command.
    Extension(Extension),
}

impl Operation {
    /// Returns the command, if it is one of versions 1 to 4.
    pub fn as_command(&self) -> Option<&Command> {
        match self {
            Self::Command(command) => Some(command),
            Self::Extension(_) => None,
        }
    }

    /// Returns the first version that supports the whole operation.
    pub fn since(&self) -> u32 {
        Op::from(self.clone()).since()
    }
}

/// The content of a log entry: an [`Envelope`] that can also hold an [`Extension`].
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "LogEntry", into = "LogEntry")]
#[non_exhaustive]
pub struct Entry {
    /// As [`Envelope::version`].
    pub version: u32,
    /// As [`Envelope::actor`].
    pub actor: String,
    /// As [`Envelope::key`].
    pub key: Option<RequestKey>,
    /// The operation to apply.
    pub operation: Operation,
}

impl Entry {
    /// Creates an entry with the lowest version that supports `operation`.
    pub fn new(actor: impl Into<String>, key: Option<RequestKey>, operation: impl Into<Operation>) -> Self {
        LogEntry::new(actor, key, operation.into()).into()
    }
}

impl From<Command> for Operation {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

impl From<Extension> for Operation {
    fn from(extension: Extension) -> Self {
        Self::Extension(extension)
    }
}

impl From<Envelope> for Entry {
    fn from(Envelope { version, actor, key, command }: Envelope) -> Self {
        Self { version, actor, key, operation: command.into() }
    }
}

impl From<Op> for Operation {
    fn from(op: Op) -> Self {
        Self::Extension(match op {
            Op::Command(command) => return Self::Command(command),
            Op::RecordMembers(command) => Extension::RecordMembers(command),
            Op::Recovery(command) => Extension::Recovery(command),
            Op::RaiseCheckpoints(command) => Extension::RaiseCheckpoints(command),
            Op::Settings(command) => Extension::Settings(command),
            Op::Split(command) => Extension::Split(command),
            other => Extension::Opaque(Opaque(other)),
        })
    }
}

impl TryFrom<Op> for Extension {
    type Error = &'static str;

    fn try_from(op: Op) -> Result<Self, Self::Error> {
        match op.into() {
            Operation::Extension(extension) => Ok(extension),
            Operation::Command(_) => Err("a command of versions 1 to 4 is no extension"),
        }
    }
}

impl From<Extension> for Op {
    fn from(extension: Extension) -> Self {
        match extension {
            Extension::RecordMembers(command) => Self::RecordMembers(command),
            Extension::Recovery(command) => Self::Recovery(command),
            Extension::RaiseCheckpoints(command) => Self::RaiseCheckpoints(command),
            Extension::Settings(command) => Self::Settings(command),
            Extension::Split(command) => Self::Split(command),
            Extension::Opaque(Opaque(op)) => op,
        }
    }
}

impl From<Operation> for Op {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Command(command) => command.into(),
            Operation::Extension(extension) => extension.into(),
        }
    }
}

impl From<LogEntry> for Entry {
    fn from(LogEntry { version, actor, key, op }: LogEntry) -> Self {
        Self { version, actor, key, operation: op.into() }
    }
}

impl From<Entry> for LogEntry {
    fn from(Entry { version, actor, key, operation }: Entry) -> Self {
        Self { version, actor, key, op: operation.into() }
    }
}
