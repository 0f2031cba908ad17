//! Errors from opening a data directory. Each message names the directory or file, and a remedy.

use crate::error::{Damage, REMEDY_REJOIN};
use crate::rows::RowsError;
use crate::snapshot::SnapshotError;
use crate::vote::SlotError;
use crate::wal::WalError;

/// Why a directory was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the directory's lock.
    #[error("{dir} is in use by another process; stop that process, or use another directory")]
    Locked {
        /// The directory.
        dir: String,
    },
    /// The directory contains another program's files.
    #[error("{dir} is not a control node's data directory: it contains {found:?}; use an empty directory")]
    NotOurs {
        /// The directory.
        dir: String,
        /// The name of one foreign file.
        found: String,
    },
    /// The target directory of a restore is not empty.
    #[error(
        "{dir} is not empty: it contains {found:?}; restore into a directory that is empty or does not exist"
    )]
    NotEmpty {
        /// The directory.
        dir: String,
        /// The name of one file in it.
        found: String,
    },
    /// A restore into the directory was interrupted.
    #[error("a restore into {dir} did not finish; empty the directory and restore again")]
    Unfinished {
        /// The directory.
        dir: String,
    },
    /// The directory was created for a node with another name.
    #[error(
        "{dir} belongs to node {owner:?}, not {asked:?}; start the node as {owner:?}, or use another directory"
    )]
    OtherNode {
        /// The directory.
        dir: String,
        /// The node name that it was created with.
        owner: String,
        /// The name of the node that opens it.
        asked: String,
    },
    /// Written by a newer version.
    #[error(
        "{file} has format {found}, but this version supports formats up to {supported}; run a newer version"
    )]
    Newer {
        /// The file.
        file: String,
        /// Its format.
        found: u32,
        /// The newest format that this version reads.
        supported: u32,
    },
    /// A file is corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The log starts after the end of the snapshots and rows.
    #[error(
        "{dir} cannot be recovered: the log starts after entry {purged}, but neither a snapshot nor the stored state \
         reaches that entry; {REMEDY_REJOIN}"
    )]
    NoBase {
        /// The directory.
        dir: String,
        /// The last purged index.
        purged: u64,
    },
    /// Only the rows hold the state before the log, and they can't be opened because the disk is full.
    #[error(
        "the disk is too full to open the stored state in {dir}; recovery needs that state, because the log starts after \
         entry {purged} and no snapshot reaches that entry; free disk space and restart"
    )]
    NoRoom {
        /// The directory.
        dir: String,
        /// The last purged index.
        purged: u64,
    },
    /// The log can't be opened.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The vote, the promise or the identity can't be opened.
    #[error(transparent)]
    Slot(#[from] SlotError),
    /// The snapshots can't be opened.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The rows can't be opened.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The disk failed.
    #[error("cannot {doing} {dir}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The directory.
        dir: String,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
}
