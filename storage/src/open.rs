//! Opens a control node's data directory. This module first checks that the directory belongs to this node and is intact and
//! consistent.
//!
//! A directory is rejected in any of these cases:
//! - Another process has locked it.
//! - It belongs to another program or node.
//! - A newer version of this program wrote it.
//! - It is corrupt.
//! - Log entries have been purged, and their effects are neither in a snapshot nor in the state machine's stored key-value pairs.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::disk::{Disk, OpenMode, is_locked};
use crate::error::Damage;
use crate::identity::{self, Identity, IdentityFile};
use crate::rows::{Rows, RowsError, RowsImage};
use crate::snapshot::SnapshotStore;
use crate::vote::{Slots, VOTE, VoteFile, slot_names};
use crate::wal::{Wal, WalOptions, first_segment_name, is_segment};

#[cfg(test)]
mod crash_tests;
pub(crate) mod error;
#[cfg(test)]
mod tests;

pub use error::OpenError;

/// A marker file that exists during a restore. Removing it is the last step.
const RESTORING: &str = "restoring";

/// How to open a directory.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The control node's name. Must match the name that the directory was created with.
    pub node_id: String,
    /// The Raft id for a new directory, for simulations. `None` generates a random one.
    pub raft_id: Option<u64>,
    /// An index that the caller knows to be committed or applied. A log that ends below it is rejected.
    pub floor: Option<u64>,
    /// Length of a log segment in bytes.
    pub segment_bytes: u64,
    /// How many bytes of recent log records are kept in memory.
    pub cache_bytes: u64,
}

impl OpenOptions {
    /// Returns the default options for a node with this name.
    pub fn new(node_id: impl Into<String>) -> Self {
        let WalOptions { segment_bytes, cache_bytes, .. } = WalOptions::new(0);
        Self { node_id: node_id.into(), raft_id: None, floor: None, segment_bytes, cache_bytes }
    }
}

/// An open data directory.
pub struct Storage {
    /// The log.
    pub wal: Wal,
    /// Raft's vote.
    pub vote: VoteFile,
    /// This node's promise to the proposer of a cluster.
    pub promise: Slots,
    /// The node and the cluster that the directory belongs to.
    pub identity: IdentityFile,
    /// The snapshots.
    pub snapshots: SnapshotStore,
    /// The row store, loaded unless the disk is full. Write only state that the log has synced.
    pub rows: Arc<dyn Rows>,
    /// The stored rows, if they are usable: neither behind the latest snapshot nor ahead of the log.
    pub image: Option<RowsImage>,
    /// Keeps the directory locked.
    pub disk: Arc<dyn Disk>,
}

impl Storage {
    /// Opens a directory. Initializes it for this node if it is empty or missing.
    ///
    /// # Errors
    /// [`OpenError`]. A rejected directory is left unchanged.
    pub async fn open(
        disk: Arc<dyn Disk>,
        rows: Arc<dyn Rows>,
        options: OpenOptions,
    ) -> Result<Self, OpenError> {
        let names = lock_and_list(disk.as_ref()).await?;
        check_is_data_directory(&disk.describe(""), &names)?;
        Self::open_locked(disk, rows, options, names).await
    }

    /// Initializes an empty or missing directory for a restore from a backup. It can't be reopened until
    /// [`Storage::finish_restore`].
    ///
    /// # Errors
    /// [`OpenError::NotEmpty`], [`OpenError::Unfinished`], or as [`Storage::open`].
    pub async fn begin_restore(
        disk: Arc<dyn Disk>,
        rows: Arc<dyn Rows>,
        options: OpenOptions,
    ) -> Result<Self, OpenError> {
        let dir = disk.describe("");
        let names = lock_and_list(disk.as_ref()).await?;
        if names.iter().any(|name| name == RESTORING) {
            return Err(OpenError::Unfinished { dir });
        }
        if let Some(found) = names.first() {
            return Err(OpenError::NotEmpty { dir, found: found.clone() });
        }
        let io = |source| OpenError::Io { doing: "begin a restore in", dir: dir.clone(), source };
        disk.open(RESTORING, OpenMode::Fresh).await.map_err(io)?;
        disk.sync_dir().await.map_err(io)?;
        Self::open_locked(disk, rows, options, names).await
    }

    /// Durably marks the restore as complete, so that the directory can be opened.
    ///
    /// # Errors
    /// If the disk fails. The directory is then either complete or still marked as unfinished.
    pub async fn finish_restore(&self) -> Result<(), OpenError> {
        let io = |source| OpenError::Io { doing: "finish a restore in", dir: self.disk.describe(""), source };
        self.disk.sync_dir().await.map_err(io)?;
        self.disk.remove(RESTORING).await.map_err(io)?;
        self.disk.sync_dir().await.map_err(io)
    }

    async fn open_locked(
        disk: Arc<dyn Disk>,
        rows: Arc<dyn Rows>,
        options: OpenOptions,
        names: Vec<String>,
    ) -> Result<Self, OpenError> {
        let dir = disk.describe("");
        let identity = open_identity(disk.as_ref(), &dir, &names, &options).await?;
        restrict(disk.as_ref(), &dir).await?;
        let vote = Slots::open(disk.as_ref(), VOTE).await?;
        if vote.load().await.is_some() {
            check_log_exists(disk.as_ref(), &names)?;
        }
        let promise = Slots::open(disk.as_ref(), "promise").await?;
        let (snapshots, damaged) = SnapshotStore::open_intact(Arc::clone(&disk)).await?;
        let snapshot = snapshots.latest().map(|s| s.index);
        let suspect = rows.doubt().await;
        let mut loaded = match suspect {
            None => LoadedRows::load(rows.as_ref(), snapshot).await?,
            Some(_) => LoadedRows::default(),
        };
        let applied = loaded.applied().filter(|applied| Some(*applied) > snapshot);
        let wal_options = WalOptions {
            floor: options.floor.max(applied),
            segment_bytes: options.segment_bytes,
            cache_bytes: options.cache_bytes,
            ..WalOptions::new(identity.get().raft_id)
        };
        let wal = Wal::open(Arc::clone(&disk), wal_options).await?;
        let purged = wal.purged().map(|(purged, _)| purged);
        if let Some(why) = suspect {
            loaded = if snapshot >= purged {
                tracing::info!(dir, why, "rebuilding the stored state from the snapshot and the log");
                LoadedRows::reset(rows.as_ref()).await?
            } else {
                tracing::warn!(
                    dir,
                    why,
                    "loading the stored state although it may be corrupt, because no snapshot covers the purged log entries"
                );
                LoadedRows::load(rows.as_ref(), snapshot).await?
            };
            check_end(&dir, &wal, loaded.applied())?;
        }
        if let Some(purged) = purged
            && snapshot.max(loaded.applied()) < Some(purged)
        {
            return Err(match damaged.into_iter().next() {
                _ if loaded.is_full => OpenError::NoRoom { dir, purged },
                Some((_, damage)) => OpenError::Snapshot(damage.into()),
                None => OpenError::NoBase { dir, purged },
            });
        }
        snapshots.remove_damaged(damaged).await?;
        let image = loaded.image;
        Ok(Self { wal, vote, promise, identity, snapshots, rows, image, disk })
    }
}

/// Revokes other users' access. Only warns if another user owns the directory, as with a mounted volume that grants group access.
async fn restrict(disk: &dyn Disk, dir: &str) -> Result<(), OpenError> {
    match disk.restrict().await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            tracing::warn!(
                dir,
                "cannot restrict access to the data directory, because this process does not own it; other users may be able to read it"
            );
            Ok(())
        }
        Err(source) => Err(OpenError::Io { doing: "restrict access to", dir: dir.to_owned(), source }),
        Ok(()) => Ok(()),
    }
}

/// The rows that startup can use.
#[derive(Default)]
struct LoadedRows {
    image: Option<RowsImage>,
    /// Whether opening them failed because the disk is full.
    is_full: bool,
}

impl LoadedRows {
    /// Loads the rows, unless they are older than the latest snapshot. Newer rows were written after the log had synced their
    /// entries.
    async fn load(rows: &dyn Rows, snapshot: Option<u64>) -> Result<Self, RowsError> {
        let image = Self::unless_full(rows.load().await)?;
        let is_full = image.is_none();
        let mut image = image.flatten();
        if let Some(RowsImage { applied, .. }) = image.take_if(|image| Some(image.applied) < snapshot) {
            tracing::info!(applied, snapshot, "the snapshot is newer than the stored state, and replaces it");
        }
        Ok(Self { image, is_full })
    }

    async fn reset(rows: &dyn Rows) -> Result<Self, RowsError> {
        let begun = Self::unless_full(rows.begin_anew().await)?;
        Ok(Self { image: None, is_full: begun.is_none() })
    }

    fn unless_full<T>(opened: Result<T, RowsError>) -> Result<Option<T>, RowsError> {
        match opened {
            Err(RowsError::Full { dir }) => {
                tracing::warn!(
                    dir,
                    "the disk is too full to open the stored state; running without it until the next start"
                );
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    fn applied(&self) -> Option<u64> {
        self.image.as_ref().map(|image| image.applied)
    }
}

/// Rejects a log that ends before the rows' position. Needed for rows that are loaded after the log is opened.
fn check_end(dir: &str, wal: &Wal, applied: Option<u64>) -> Result<(), Damage> {
    let end = wal.last_index().max(wal.purged().map(|(purged, _)| purged));
    match applied {
        Some(applied) if Some(applied) > end => {
            let why = format!("the log ends before entry {applied}, which was committed");
            Err(Damage::new(dir.to_owned(), 0, why))
        }
        _ => Ok(()),
    }
}

/// Rejects a vote without a log, since the first log segment is created before the node can vote.
fn check_log_exists(disk: &dyn Disk, names: &[String]) -> Result<(), Damage> {
    if names.iter().any(|name| is_segment(name)) {
        return Ok(());
    }
    let why = "the log's files are missing, but this node has voted";
    Err(Damage::new(disk.describe(&first_segment_name()), 0, why))
}

/// Locks the directory and lists its files.
async fn lock_and_list(disk: &dyn Disk) -> Result<Vec<String>, OpenError> {
    let dir = disk.describe("");
    let io = |doing: &'static str| {
        let dir = dir.clone();
        move |source| OpenError::Io { doing, dir, source }
    };
    disk.lock().await.map_err(|e| match is_locked(&e) {
        true => OpenError::Locked { dir: dir.clone() },
        false => io("lock")(e),
    })?;
    let mut names = disk.list().await.map_err(io("list"))?;
    // The root of a mounted file system always contains it.
    names.retain(|name| name != "lost+found");
    Ok(names)
}

/// Rejects a non-empty directory without an identity. A new directory that lost power contains only the identity's files.
fn check_is_data_directory(dir: &str, names: &[String]) -> Result<(), OpenError> {
    if names.iter().any(|name| name == RESTORING) {
        return Err(OpenError::Unfinished { dir: dir.to_owned() });
    }
    let ours = slot_names(identity::NAME);
    if names.iter().any(|name| ours.contains(name)) {
        return Ok(());
    }
    match names.first() {
        Some(found) => Err(OpenError::NotOurs { dir: dir.to_owned(), found: found.clone() }),
        None => Ok(()),
    }
}

async fn open_identity(
    disk: &dyn Disk,
    dir: &str,
    names: &[String],
    options: &OpenOptions,
) -> Result<IdentityFile, OpenError> {
    let own = slot_names(identity::NAME);
    let others = names.iter().find(|name| !own.contains(name)).map(String::as_str);
    let generate = || {
        let io = |source| OpenError::Io { doing: "generate a Raft id for", dir: dir.to_owned(), source };
        let raft_id = options.raft_id.map_or_else(identity::draw_raft_id, Ok).map_err(io)?;
        let (format, node_id) = (identity::FORMAT, options.node_id.clone());
        Ok(Identity { format, node_id, raft_id, cluster_id: None, was_member: false })
    };
    let file = IdentityFile::open(disk, others, generate).await?;
    let owner = file.get().node_id;
    if owner != options.node_id {
        return Err(OpenError::OtherNode { dir: dir.to_owned(), owner, asked: options.node_id.clone() });
    }
    Ok(file)
}
