//! Defines the records of a copy's journal.

use serde::{Deserialize, Serialize};

use super::{Alignment, Chunk, Cuts, Epoch, Key, Manifest, Position, Tail, Write};
use crate::replica::wire::LogEntry;
use crate::replica::writers::WriterTable;

/// A journal record: one change to a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// Starts a journal. Holds all of the copy's state that is not in the database. Released builds append
    /// further ones, which hold only [`Base::stored_rows`].
    Base(Base),
    Adopt(Epoch),
    Append(Vec<LogEntry>),
    Align(Alignment),
    BeginFill {
        base: Position,
        #[serde(default, skip_serializing_if = "WriterTable::is_empty")]
        writers: WriterTable,
    },
    FillRange {
        epoch: Epoch,
        base: Position,
        chunk: Chunk,
    },
    EndFill,
    /// The values of damaged rows.
    Repair(Vec<Write>),
    /// The sum over all keys and stamps (module `expected`).
    Sum(u64),
}

/// The first record of a journal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Base {
    /// The name of the database, which is in the journal's directory.
    pub(crate) database: String,
    pub(crate) adopted: Epoch,
    pub(crate) full: bool,
    pub(crate) tail: Box<Tail>,
    /// Deleted keys, kept while the copy is being filled.
    pub(crate) tombstones: Vec<(Key, Position)>,
    /// Rows that are not yet flushed to the database.
    #[serde(default)]
    pub(crate) fresh: Vec<Write>,
    /// Keys whose row in the database is to be deleted, if it has one.
    #[serde(default, rename = "doomed")]
    pub(crate) pending_deletes: Vec<Key>,
    /// The most rows that the copy has had with this database.
    #[serde(default)]
    pub(crate) peak_rows: u64,
    /// A lower bound for the number of rows in the database. Builds before 0.1.5 don't record it.
    #[serde(default)]
    pub(crate) stored_rows: u64,
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub(crate) cuts: Cuts,
    /// As in [`Record::Sum`]. Released builds record neither this nor the manifest.
    #[serde(default)]
    pub(crate) sum: Option<u64>,
    #[serde(default)]
    pub(crate) manifest: Option<Manifest>,
    /// No row in the database that a later change has replaced has a higher stamp.
    #[serde(default)]
    pub(crate) superseded: Option<Position>,
    /// The database changes the bytes of values, so they have no checksums.
    #[serde(default)]
    pub(crate) unchecked: bool,
}
