//! Implements the Raft state machine. The crate in raft/ drives it. The state machine decodes committed entries and applies them
//! to [`Metadata`], the replicated state. After each batch it *publishes* an immutable copy of that state.
//!
//! One task applies entries, and readers use the published copy without locks. For watches, the state machine captures the
//! changes after each entry, not after each batch. So a lagging watcher still sees each intermediate state.
//!
//! If this build can't decode an entry, the process stops. Skipping the entry would make this node's state diverge from the state
//! of the other control nodes.
//!
//! The state is copy-on-write, so publishing copies only what changed.

mod changes;
mod codec;
mod log_clock;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::fail_point;
use ruvector_cluster_raft::{Applied, RestoreError, StateMachine, StoredState};
use tokio::sync::watch;

use crate::engine::metadata::{
    COMMAND_VERSION, FIRST_VERSION, LogEntry, Metadata, Modified, Reader, RowId, RowsError, apply_for,
    outdated_keys,
};

pub(crate) use changes::{ChangeLog, Compacted, Logged};
pub use codec::decode;
pub(crate) use codec::encode;
pub(crate) use log_clock::LogClock;

/// A callback for each applied entry, with its index and log time.
pub(crate) type Observer = Arc<dyn Fn(u64, u64, &[u8]) + Send + Sync>;

/// Drives [`Metadata`].
pub(crate) struct Machine {
    observer: Option<Observer>,
    state: Metadata,
    published: watch::Sender<Arc<Metadata>>,
    changes: Arc<ChangeLog>,
    /// The keys of stored rows in an older format, and of the rows that replace them. The next entry reports both as changed.
    outdated: BTreeSet<Vec<u8>>,
}

impl Machine {
    /// Creates an empty state machine, the receiver of its published state, and its change log.
    pub(crate) fn new(observer: Option<Observer>) -> (Self, watch::Receiver<Arc<Metadata>>, Arc<ChangeLog>) {
        let state = Metadata::new();
        let (published, reader) = watch::channel(Arc::new(state.clone()));
        let changes = Arc::new(ChangeLog::default());
        let outdated = BTreeSet::new();
        (Self { observer, state, published, changes: changes.clone(), outdated }, reader, changes)
    }
}

/// The limits within which a command is quick to apply. The cost of a command grows with its size, and with the number of
/// copies on the data nodes that it changes, which is at most the number of shards for each node.
const QUICK_COMMAND_BYTES: usize = 1 << 10;
const QUICK_SHARDS: u32 = 1_024;

/// The prefix of a version 1 command. Nearly all commands have it, and skip the separate decoding of their version.
const FIRST: &[u8] = b"\x01{\"version\":1,";
const _: () = assert!(FIRST_VERSION == 1, "FIRST must match FIRST_VERSION");

/// The field that commands of all versions have in common.
#[derive(serde::Deserialize)]
struct Versioned {
    version: u32,
}

/// Decodes a log entry.
///
/// # Panics
/// If this build does not support the entry's version, if the entry has an unknown field or variant, or if it is damaged. The
/// version is checked first, because a newer command may have any shape.
fn decode_entry(index: u64, command: &[u8]) -> LogEntry {
    if !command.starts_with(FIRST)
        && let Ok(Versioned { version }) = decode(command)
    {
        assert!(
            version <= COMMAND_VERSION,
            "log entry {index} has command version {version}, but this build supports up to {COMMAND_VERSION}: run a build whose \
             `command_version` (GET /version) is at least {version}; no data is lost, and that build continues from this entry"
        );
    }
    let entry: LogEntry = match decode(command) {
        Ok(entry) => entry,
        Err(error) => {
            panic!("log entry {index} can't be decoded ({}): run the newest build", with_causes(&error))
        }
    };
    assert!(
        entry.version >= entry.command.since(),
        "log entry {index} declares command version {}, but contains a command of version {}: run the newest build",
        entry.version,
        entry.command.since()
    );
    entry
}

/// Passes the fail points at which tests kill a control node that has applied a phase change but not yet published it.
fn pass_fail_points(state: &Metadata, changes: &[Modified]) {
    for change in changes {
        if let Modified::Migration(id) = change
            && let Some(row) = state.migration(*id)
        {
            fail_point::pass("applied", row.phase.name());
        }
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, index: u64, time_ms: u64, command: &[u8], asked: bool) -> Applied {
        let entry = decode_entry(index, command);
        if let Some(observer) = &self.observer {
            observer(index, time_ms, command);
        }
        let reader = if asked { Reader::Proposer } else { Reader::Nobody };
        let applied = apply_for(reader, &mut self.state, index, time_ms, &entry);
        self.changes.note(&self.state, &applied.changes);
        pass_fail_points(&self.state, &applied.changes);
        let outcome = asked.then(|| Box::new(applied.outcome) as ruvector_cluster_raft::Outcome);
        let rows = std::mem::take(&mut self.outdated).into_iter();
        Applied { outcome, rows: rows.chain(applied.rows.iter().map(RowId::bytes)).collect() }
    }

    fn is_quick(&self, command: &[u8]) -> bool {
        // Before the bootstrap there are no shards, and one short command creates them all.
        command.len() <= QUICK_COMMAND_BYTES
            && (1..=QUICK_SHARDS.into()).contains(&self.state.shard_counts().total)
    }

    fn publish(&mut self, _applied: u64, _time_ms: u64) {
        self.published.send_replace(Arc::new(self.state.clone()));
    }

    fn stored(&self) -> Arc<dyn StoredState> {
        Arc::new(self.state.clone())
    }

    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Bytes)> + Send> {
        Box::new(self.state.to_rows().map(|(key, value)| (key, Bytes::from(value))))
    }

    fn restore(
        &mut self,
        _applied: u64,
        _time_ms: u64,
        rows: Vec<(Vec<u8>, Bytes)>,
    ) -> Result<(), RestoreError> {
        self.outdated = outdated_keys(&rows);
        self.state = Metadata::from_rows(rows).map_err(restore_error)?;
        self.changes.forget_before(&self.state);
        Ok(())
    }
}

impl StoredState for Metadata {
    fn row(&self, key: &[u8]) -> Option<Bytes> {
        self.local_row(key).map(Bytes::from)
    }

    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Bytes)> + Send> {
        Box::new(self.local_rows().map(|(key, value)| (key, Bytes::from(value))))
    }
}

fn restore_error(error: RowsError) -> RestoreError {
    let row = match &error {
        RowsError::Format { key, .. }
        | RowsError::Key { key }
        | RowsError::Malformed { key, .. }
        | RowsError::Orphan { key } => key.clone(),
    };
    RestoreError { row, why: with_causes(&error) }
}
