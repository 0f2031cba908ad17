//! Defines the trait through which this crate drives the application. The application is a deterministic state machine over
//! opaque commands.
//!
//! The trait exposes none of openraft's types. The application implements [`StateMachine`] without knowing how commands are
//! replicated. This crate drives the state machine without knowing what the commands mean. For persistence, the state machine
//! presents its state as key-value pairs, called *rows*.
//!
//! This crate guarantees:
//! 1. One task drives the state machine, so calls never overlap. From one `apply` to the next, the log index (`index`) increases
//!    strictly, and the command's timestamp (`time_ms`) never decreases.
//! 2. `publish` makes the state visible to readers. It is called after each batch of `apply` calls, and before any command in
//!    that batch gets its response. So the caller that proposed a command can read the command's effect as soon as the response
//!    arrives.
//! 3. `apply` reports which rows it changed, and this crate persists those rows in the background. The persisted values may
//!    already include the effects of later commands. An entry's effects are persisted only after the entry is durable in the log.
//!    After a restart, `restore` receives all rows as of some log index, and the entries after that index are applied again.
//!
//! Two control nodes that apply the same commands must hold equal rows. So an implementation must not read clocks or random
//! sources, and must not iterate over hash maps.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

/// The result of a command. This crate passes it to the proposer unchanged, and never stores or sends it.
pub type Outcome = Box<dyn Any + Send + Sync>;

/// The effects of applying one command.
#[derive(Debug, Default)]
pub struct Applied {
    /// The result for the proposer. May be `None` if no proposer is waiting.
    pub outcome: Option<Outcome>,
    /// The keys of stored rows that were changed or removed, 1 to 1,024 bytes each.
    pub rows: Vec<Vec<u8>>,
}

/// An immutable copy of the state, from which another thread reads the rows to persist.
pub trait StoredState: Send + Sync {
    /// Returns the row with this key, if it exists.
    fn row(&self, key: &[u8]) -> Option<Bytes>;

    /// Returns each row once, in any order.
    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Bytes)> + Send>;
}

/// A replicated state machine. The module docs list what this crate guarantees and requires.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies one committed command, deterministically. May omit the outcome unless `is_awaited` is set.
    ///
    /// `index` is the command's log index. `time_ms` is log time: milliseconds since the Unix epoch by the leaders' clocks, never
    /// less than that of an earlier command.
    fn apply(&mut self, index: u64, time_ms: u64, command: &[u8], is_awaited: bool) -> Applied;

    /// Returns whether applying `command` to the current state is certain to take no more than a few milliseconds.
    ///
    /// Before any other command is applied, a multi-threaded runtime moves its tasks to another thread, so that heartbeats
    /// continue. That move costs a thread wakeup.
    fn is_quick(&self, _command: &[u8]) -> bool {
        false
    }

    /// Makes the state visible to readers, as of the last applied index and log time. Entries without a command (a new leader's
    /// no-op, membership changes) advance `applied` without a call to `apply`.
    fn publish(&mut self, applied: u64, time_ms: u64);

    /// Returns a cheap copy of the current state in its stored form.
    fn stored(&self) -> Arc<dyn StoredState>;

    /// Returns all current rows for a snapshot, in the format that other builds read. The iterator must be a cheap, consistent
    /// copy, because another thread consumes it later.
    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Bytes)> + Send>;

    /// Replaces the whole state with stored rows or a snapshot's rows, as of `applied` and `time_ms`. Readers see the old state
    /// until the next `publish`.
    ///
    /// # Errors
    /// If this version doesn't understand the rows. A starting node then tries its snapshot. If that fails too, the
    /// node stops rather than diverge.
    fn restore(
        &mut self,
        applied: u64,
        time_ms: u64,
        rows: Vec<(Vec<u8>, Bytes)>,
    ) -> Result<(), RestoreError>;
}

/// The rows don't form a valid state.
#[derive(Debug, thiserror::Error)]
#[error("row {row}: {why}")]
pub struct RestoreError {
    /// The key of the invalid row, as text.
    pub row: String,
    /// What is wrong with it.
    pub why: String,
}
