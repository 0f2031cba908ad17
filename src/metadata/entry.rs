//! The content of a Raft log entry: either a [`Command`], or a newer kind of command, called an [`Extension`].
//!
//! An [`Envelope`] wraps a `Command` together with the request's sender and idempotency key. `Envelope` and `Command` are
//! exhaustive types of a released public API, so adding a field or variant to them would break other programs. New commands
//! therefore need a separate type.
//!
//! Each command belongs to a *command version* (`since.rs`). [`Command`] has the commands of versions 1 to 4. The commands of
//! version 5 and later are in [`Extension`], which has one variant for each group of related commands.
//!
//! An entry with a `Command` is encoded exactly as its `Envelope`. An entry with an `Extension` has the field `extension` in
//! place of `command`.

use serde::{Deserialize, Serialize};

use super::checkpoints::RaiseCheckpoints;
use super::command::{Command, Envelope, RequestKey};
use super::integrity::IntegrityCommand;
use super::members::RecordMembers;
use super::recovery::RecoveryCommand;
use super::runtime_settings::SettingsCommand;
use super::splits::SplitCommand;
use super::stops::CoordinateStops;

/// The commands from version 5 on, by subject. Each subject has a `#[non_exhaustive]` enum in a module of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Extension {
    /// Records the control nodes and their leader.
    RecordMembers(RecordMembers),
    /// What a restored cluster learns about the time after its backup.
    Recovery(RecoveryCommand),
    /// What the data nodes are known to have on disk.
    RaiseCheckpoints(RaiseCheckpoints),
    /// The leader's decisions after graceful stops of data nodes.
    CoordinateStops(CoordinateStops),
    /// Changes the run-time settings.
    Settings(SettingsCommand),
    /// Splits a shard.
    Split(SplitCommand),
    /// Records damaged data, or starts or ends a verification.
    Integrity(IntegrityCommand),
}

/// The operation that an entry requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "a box would add an allocation to each entry")]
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

/// The content of a log entry: an [`Envelope`] that can also hold an [`Extension`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields")]
#[non_exhaustive]
pub struct Entry {
    /// As [`Envelope::version`].
    pub version: u32,
    /// As [`Envelope::actor`].
    pub actor: String,
    /// As [`Envelope::key`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<RequestKey>,
    /// The operation to apply.
    #[serde(flatten)]
    pub operation: Operation,
}

impl Entry {
    /// Creates an entry with the lowest version that supports `operation`.
    pub fn new(actor: impl Into<String>, key: Option<RequestKey>, operation: impl Into<Operation>) -> Self {
        let operation = operation.into();
        Self { version: operation.since(), actor: actor.into(), key, operation }
    }
}

impl From<Envelope> for Entry {
    fn from(Envelope { version, actor, key, command }: Envelope) -> Self {
        Self { version, actor, key, operation: command.into() }
    }
}

/// An entry as it is decoded. `flatten` would buffer the command, and ignore unknown fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    version: u32,
    actor: String,
    key: Option<RequestKey>,
    command: Option<Command>,
    extension: Option<Extension>,
}

impl TryFrom<Fields> for Entry {
    type Error = &'static str;

    fn try_from(Fields { version, actor, key, command, extension }: Fields) -> Result<Self, Self::Error> {
        let operation = command.map(Operation::from).xor(extension.map(Operation::from));
        let operation = operation.ok_or("an entry must have either `command` or `extension`")?;
        Ok(Self { version, actor, key, operation })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_with_a_command_is_encoded_as_its_envelope() {
        for key in [None, Some(RequestKey { key: "k".to_owned(), fingerprint: "f".to_owned() })] {
            let envelope = Envelope::new("client", key, Command::SetPaused { paused: true });
            let (json, entry) = (serde_json::to_string(&envelope).unwrap(), Entry::from(envelope));
            assert_eq!(serde_json::to_string(&entry).unwrap(), json);
            assert_eq!(serde_json::from_str::<Entry>(&json).unwrap(), entry);
        }
    }

    #[test]
    fn entry_without_an_operation_or_with_an_unknown_field_is_refused() {
        let error = |json| serde_json::from_str::<Entry>(json).unwrap_err().to_string();
        assert!(error(r#"{"version":5,"actor":"a"}"#).contains("either `command` or `extension`"));
        assert!(error(r#"{"version":5,"actor":"a","colour":1}"#).contains("unknown field `colour`"));
        assert!(error(r#"{"version":5,"actor":"a","extension":{"fly":1}}"#).contains("unknown variant"));
    }
}
