//! Recovers the state machine, the log and the vote from a node's files, before Raft starts.
//!
//! Invariant: the latest snapshot covers every purged entry, so that the snapshot can be sent to a follower that needs those
//! entries.
//!
//! The state machine's key-value pairs are stored on disk, together with the log id of the last entry applied to them. The state
//! is loaded from those pairs if that entry is still in the log, or is the last purged entry. Otherwise the state is loaded from
//! the latest snapshot, or starts empty if there is no snapshot. openraft then applies the remaining committed entries.
//!
//! A node may crash after receiving a snapshot but before installing it. Loading that snapshot is safe, because a snapshot holds
//! only committed state. The log may conflict with that snapshot, by having an entry from another term at the snapshot's last
//! index. In that case, the log's entries from that index on were never committed, and recovery drops them.

use std::io;

use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use openraft::vote::RaftLeaderId;
use ruvector_cluster_storage::REMEDY_REJOIN;
use ruvector_cluster_storage::RowsIter;
use ruvector_cluster_storage::{OpenError, RowsImage, Storage};
use ruvector_cluster_storage::{VOTE, slot_names};

use crate::error::StartError;
use crate::log_store::LogStore;
use crate::machine::{RestoreError, StateMachine};
use crate::machine_store::{MachineStore, read_rows};
use crate::position::Position;
use crate::rows_writer::{RowsWriter, StoreError};

/// A node's state, ready for Raft.
pub(crate) struct Recovered {
    pub(crate) log: LogStore,
    pub(crate) machine: MachineStore,
    pub(crate) rows_writer: RowsWriter,
    pub(crate) loaded: Loaded,
}

/// Where a starting node got its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateSource {
    /// The stored key-value pairs.
    Sled,
    /// The latest snapshot.
    Snapshot,
    /// Nowhere: the state starts empty, and the whole log is replayed.
    Log,
}

impl StateSource {
    /// All sources, in order of preference.
    pub const ALL: [Self; 3] = [Self::Sled, Self::Snapshot, Self::Log];

    /// Returns the name for logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sled => "sled",
            Self::Snapshot => "snapshot",
            Self::Log => "log",
        }
    }
}

/// The state that a node started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// Where it came from.
    pub source: StateSource,
    /// Its applied index. Only later entries are replayed.
    pub index: u64,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    RowsWriter(#[from] StoreError),
}

impl From<RecoverError> for StartError {
    fn from(error: RecoverError) -> Self {
        match error {
            RecoverError::Restore(error) => Self::Restore(error),
            RecoverError::RowsWriter(source) => {
                Self::Storage { what: "store the state", source: source.into() }
            }
        }
    }
}

fn failed<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
    what: &'static str,
) -> impl FnOnce(E) -> StartError {
    move |source| StartError::Storage { what, source: source.into() }
}

/// Loads the files, and restores the state machine from them.
///
/// # Errors
/// If a file can't be read or decoded.
pub(crate) async fn recover(
    storage: &mut Storage,
    mut machine: Box<dyn StateMachine>,
) -> Result<Recovered, StartError> {
    let log =
        LogStore::open(storage.wal.clone(), storage.vote.clone()).await.map_err(failed("read the vote"))?;
    check_vote(&log, storage).await?;
    let snapshot = storage.snapshots.latest();
    let purged = log.purged().map_err(failed("read the log"))?.map(|purged| purged.index());
    let can_rebuild = snapshot.as_ref().map(|snapshot| snapshot.index) >= purged;
    let has_rows = storage.image.is_some();
    let stored = match load_rows(storage.image.take(), &log, machine.as_mut()).await {
        Err(error) if can_rebuild => {
            let error: &dyn std::error::Error = &error;
            tracing::warn!(error, "cannot decode the stored state; rebuilding the state");
            None
        }
        stored => stored?,
    };
    let rows_writer = RowsWriter::new(storage.rows.clone(), stored.as_ref().map_or(0, Position::index));
    let (source, position) = match (stored, &snapshot) {
        (Some(position), _) => (StateSource::Sled, position),
        (None, Some(snapshot)) => {
            let position = Position::decode(&snapshot.meta);
            (StateSource::Snapshot, position.map_err(failed("read the snapshot's position"))?)
        }
        (None, None) => (StateSource::Log, Position::default()),
    };
    check_reaches_log(&position, purged, storage)?;
    match snapshot {
        _ if source == StateSource::Sled => {}
        Some(snapshot) => {
            let rows = read_rows(&snapshot).await.map_err(failed("read the snapshot"))?;
            rebuild(&rows_writer, &position, machine.as_mut(), rows).await?;
        }
        None if has_rows => rebuild(&rows_writer, &position, machine.as_mut(), Vec::new()).await?,
        None => machine.restore(0, 0, Vec::new())?,
    }
    drop_conflicting_log(&log, &position).await.map_err(failed("truncate the log"))?;
    machine.publish(position.index(), position.time_ms);
    let loaded = Loaded { source, index: position.index() };
    let entries_to_replay = storage.wal.last_index().unwrap_or(0).saturating_sub(loaded.index);
    tracing::info!(source = %source.name(), index = loaded.index, entries_to_replay, "loaded the state");
    let (snapshots, wal) = (storage.snapshots.clone(), storage.wal.clone());
    let mut machine = MachineStore::new(machine, position, snapshots, wal, rows_writer.clone());
    if purged > storage.snapshots.latest().map(|snapshot| snapshot.index) {
        tracing::warn!(
            purged,
            "no snapshot covers the purged log entries; building a snapshot from the stored state"
        );
        let mut builder = machine.get_snapshot_builder().await;
        builder.build_snapshot().await.map_err(failed("write a snapshot"))?;
    }
    Ok(Recovered { log, machine, rows_writer, loaded })
}

/// Restores the state machine from the stored rows, and returns their position. Returns `None` if none match the log.
async fn load_rows(
    image: Option<RowsImage>,
    log: &LogStore,
    machine: &mut dyn StateMachine,
) -> Result<Option<Position>, StartError> {
    let Some(image) = image else { return Ok(None) };
    let position =
        Position::decode(&image.position).map_err(failed("read the log position of the stored state"))?;
    if !agrees_with_log(log, &position).await.map_err(failed("read the log"))? {
        tracing::warn!(
            applied = image.applied,
            "the stored state does not match the log; rebuilding the state"
        );
        return Ok(None);
    }
    machine.restore(position.index(), position.time_ms, image.rows)?;
    Ok(Some(position))
}

/// Rejects a vote that is missing or has a lower term than the log. Such a vote was lost, so this node could vote twice in a
/// term.
///
/// A vote is persisted before the first entry of its term. Only the bootstrap entry, at index 0 and without a term, precedes
/// every vote. A received snapshot is not checked, since it may cover a term in which this node never voted.
async fn check_vote(log: &LogStore, storage: &Storage) -> Result<(), StartError> {
    let last = log.last_entry().await.map_err(failed("read the log"))?.filter(|last| last.index() > 0);
    let Some(term) = last.map(|last| last.committed_leader_id().term) else { return Ok(()) };
    let voted = log.vote().map(|vote| vote.leader_id.term());
    if voted.is_some_and(|voted| voted >= term) {
        return Ok(());
    }
    let file = storage.disk.describe(&slot_names(VOTE)[0]);
    let holds = voted.map_or("neither this file nor its second copy holds a vote".to_owned(), |term| {
        format!("it holds a vote of term {term}")
    });
    let why = format!(
        "{file} is damaged at byte 0: {holds}, but the log has an entry of term {term}; {REMEDY_REJOIN}"
    );
    Err(StartError::State { why })
}

/// Checks that there is no gap between the restored state and the log. Rows from a different log don't count, although they
/// suffice to open the directory.
fn check_reaches_log(position: &Position, purged: Option<u64>, storage: &Storage) -> Result<(), StartError> {
    match purged {
        Some(purged) if position.applied.map(|applied| applied.index()) < Some(purged) => {
            let refused = OpenError::NoBase { dir: storage.disk.describe(""), purged };
            Err(StartError::State { why: refused.to_string() })
        }
        Some(_) | None => Ok(()),
    }
}

async fn rebuild(
    rows_writer: &RowsWriter,
    position: &Position,
    machine: &mut dyn StateMachine,
    rows: Vec<(Vec<u8>, bytes::Bytes)>,
) -> Result<(), RecoverError> {
    let install = || {
        machine.restore(position.index(), position.time_ms, rows)?;
        Ok::<RowsIter, RecoverError>(machine.stored().rows())
    };
    rows_writer.replace(position, install).await
}

/// Returns whether the log is consistent with `position`: it has neither a conflicting entry there, nor been purged past it.
async fn agrees_with_log(log: &LogStore, position: &Position) -> io::Result<bool> {
    let Some(applied) = position.applied else { return Ok(true) };
    let purged = log.purged()?;
    if purged.is_some_and(|purged| applied.index() < purged.index()) {
        return Ok(false);
    }
    // Only an installed snapshot yields a position beyond the end of the log.
    Ok(log.log_id_at(applied.index()).await?.is_none_or(|logged| logged == applied))
}

async fn drop_conflicting_log(log: &LogStore, position: &Position) -> io::Result<()> {
    let Some(applied) = position.applied else { return Ok(()) };
    let conflicting = match log.log_id_at(applied.index()).await? {
        Some(logged) => Some(logged).filter(|logged| *logged != applied),
        // openraft drops a log that ends before the snapshot, but not if it ends in a later term.
        None => log.last_entry().await?.filter(|last| last.index() < applied.index() && *last > applied),
    };
    let Some(logged) = conflicting else { return Ok(()) };
    tracing::warn!(%applied, %logged, "dropping uncommitted log entries that conflict with the installed snapshot");
    log.reset(applied).await
}

#[cfg(test)]
mod tests;
