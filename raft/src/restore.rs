//! Creates a control node's data directory from a backup. That node becomes the first member of the restored cluster.
//!
//! The backup's state is stored as a Raft snapshot at a log index that the caller chooses, and the log starts after that index.
//! The restored node is the only member. It has a new cluster id and a new Raft id, so it rejects messages from the control nodes
//! of the old cluster. The other control nodes join with empty directories, like any new node. Some systems instead restore each
//! node from its own copy of the backup file. This crate doesn't, because an operator could then mix two different backups in one
//! cluster.
//!
//! Invariant: a directory with an unfinished restore can't be opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use openraft::storage::RaftLogStorage;
use ruvector_cluster_storage::BindError;
use ruvector_cluster_storage::RowsIter;
use ruvector_cluster_storage::{Disk, OpenError, OpenOptions, Rows, SnapshotError, Storage, WalError};

use crate::log_store::LogStore;
use crate::machine_store::next_chunk;
use crate::position::Position;
use crate::runtime::blocking;
use crate::types::{LogId, Membership, Peer, StoredMembership, Vote};

/// The first term of the new cluster. The snapshot has this term, and the first election starts the next.
const TERM: u64 = 1;

/// The first member of the new cluster, and its initial log position.
#[derive(Clone, Debug)]
pub struct Beginning {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// The control node's name.
    pub name: String,
    /// The advertised base URL of its client API.
    pub client_url: String,
    /// The advertised base URL of its peer listener.
    pub peer_url: String,
    /// The log index of the restored state.
    pub index: u64,
    /// Log time of the state, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Why a directory was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreDirectoryError {
    /// The directory can't be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The directory can't be bound to the cluster.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The snapshot was not written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The log was not closed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// Another write failed.
    #[error("cannot write {what}")]
    Write {
        /// The part that was not written.
        what: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

fn write(what: &'static str) -> impl FnOnce(io::Error) -> RestoreDirectoryError {
    move |source| RestoreDirectoryError::Write { what, source }
}

/// Restores into an empty or missing directory, and returns the new Raft id. The directory is durable on return.
///
/// # Errors
/// [`RestoreDirectoryError`]. A partly restored directory can't be opened until it is emptied.
pub async fn restore_directory(
    disk: Arc<dyn Disk>,
    rows: Arc<dyn Rows>,
    options: OpenOptions,
    beginning: Beginning,
    content: RowsIter,
) -> Result<u64, RestoreDirectoryError> {
    let storage = Storage::begin_restore(disk, rows, options).await?;
    let raft_id = storage.identity.get().raft_id;
    storage.identity.bind(&beginning.cluster_id).await?;
    let meta =
        position(raft_id, &beginning)?.encode().map_err(|error| write("the log position")(error.into()))?;
    let mut writer = storage.snapshots.writer(beginning.index, meta).await?;
    let mut content = content;
    loop {
        let encoded = blocking(move || next_chunk(content)).await.map_err(write("the snapshot"))?;
        let (chunk, rest) = encoded.map_err(write("the snapshot"))?;
        if chunk.is_empty() {
            break;
        }
        writer.write(&chunk).await?;
        content = rest;
    }
    writer.finish().await?;
    let mut log =
        LogStore::open(storage.wal.clone(), storage.vote.clone()).await.map_err(write("the vote"))?;
    log.save_vote(&Vote::new(TERM, raft_id)).await.map_err(write("the vote"))?;
    storage.wal.close().await?;
    storage.finish_restore().await?;
    Ok(raft_id)
}

fn position(raft_id: u64, beginning: &Beginning) -> Result<Position, RestoreDirectoryError> {
    let log_id = LogId::new(TERM.into(), beginning.index);
    let peer = Peer {
        name: beginning.name.clone(),
        client_url: beginning.client_url.clone(),
        peer_url: beginning.peer_url.clone(),
        ..Peer::default()
    };
    let membership = Membership::new(vec![BTreeSet::from([raft_id])], BTreeMap::from([(raft_id, peer)]));
    let membership = membership.map_err(|error| write("the membership")(io::Error::other(error)))?;
    let membership = StoredMembership::new(Some(log_id), membership);
    Ok(Position { applied: Some(log_id), membership, time_ms: beginning.time_ms })
}
