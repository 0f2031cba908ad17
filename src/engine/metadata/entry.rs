//! The content of a Raft log entry: one command, with its sender and its idempotency key. `stored/entry.rs` encodes it.

use super::command::{Command, RequestKey};
use super::versions::COMMAND_VERSION;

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
    /// The command to apply.
    pub command: Command,
}

impl LogEntry {
    /// Creates an entry with the lowest version that supports `command`.
    pub fn new(actor: impl Into<String>, key: Option<RequestKey>, command: Command) -> Self {
        Self { version: command.since(), actor: actor.into(), key, command }
    }

    /// Creates an entry that puts this build's command version in force.
    pub fn upgrading(actor: impl Into<String>, command: Command) -> Self {
        Self { version: COMMAND_VERSION, ..Self::new(actor, None, command) }
    }
}
