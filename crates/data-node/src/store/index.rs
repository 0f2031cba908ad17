//! Defines the trait for a database's search index, if that is built in the background.
//!
//! The functions at the end are how the node asks a database about its index. They also work if it has none.

#[cfg(test)]
mod tests;

use std::any::Any;
use std::path::{Path, PathBuf};

use super::ShardStore;
use super::row::StoreFault;
use super::search_fault::SearchFault;

/// The search index of one database. Only [`status`](ShardIndex::status) is required.
///
/// The other methods save building an index that exists elsewhere. They are called only if searches
/// [can scan](IndexStatus::can_scan).
pub trait ShardIndex: Any {
    /// Returns the current state. This method must not block.
    fn status(&self) -> IndexStatus;

    /// Estimates the size of the file of [`export`](ShardIndex::export), for the limit on the transfer rate. This method must not
    /// block.
    fn file_bytes(&self) -> u64 {
        0
    }

    /// Called with true while the database gets rows that another one has indexed, and with false afterwards. It should neither
    /// index them meanwhile, nor throttle writes because of them. Calls may be repeated. This method must not block.
    fn defer(&self, _is_deferred: bool) {}

    /// Returns a file with a recent state of the index, for another copy. The file may later be replaced or removed, but must not
    /// be changed in place.
    fn export(&self) -> Option<PathBuf> {
        None
    }

    /// Takes over the index in another copy's file, after the rows were copied. Called if over half of the rows are in the
    /// [`backlog`](IndexStatus::backlog). The file may be outdated or damaged, so check it, and compare it with the rows. The index
    /// may rename the file to keep it. Writes and searches run concurrently.
    ///
    /// # Errors
    /// If the file is unusable. The node then tries another copy, and finally leaves the indexing to the database.
    fn import(&self, _path: &Path) -> Result<(), StoreFault> {
        Err(NO_IMPORT.into())
    }

    /// Called once the database has received some of the rows of another one, in a split or a compaction. `parent` is the index of
    /// that database: downcast it to derive this index from it. Long work belongs in the background, and counts in the
    /// [`backlog`](IndexStatus::backlog).
    fn inherit(&self, _parent: &dyn Any) {}
}

const NO_IMPORT: &str = "this database cannot import an index";

/// The state of a [`ShardIndex`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStatus {
    /// The number of rows that the index lacks, or 0 once that hardly delays a search.
    pub missing_rows: u64,
    /// Whether searches work without the index. It must not change while the database is open.
    pub can_scan: bool,
    /// All rows that wait for background work, however few. A split waits until its halves have caught up, so that searches are as
    /// fast after it as before. The constructors set it to `missing_rows`.
    pub backlog: u64,
    /// Why searches fail now, although the rows are intact. Health then names the copy, and a copy without such a fault becomes the
    /// primary. Writes, reads and replication continue.
    pub fault: Option<SearchFault>,
}

impl IndexStatus {
    /// Describes an index that searches wait for. Moves, promotions, splits and compactions wait until no rows are missing, but
    /// failovers and repairs don't.
    #[must_use]
    pub fn required(missing_rows: u64) -> Self {
        Self { missing_rows, can_scan: false, backlog: missing_rows, fault: None }
    }

    /// Describes an index that only speeds searches up. While rows are missing, the copy is *cold*: moves and promotions wait while
    /// the number falls, and failovers and stale searches prefer other copies.
    #[must_use]
    pub fn optional(missing_rows: u64) -> Self {
        Self { can_scan: true, ..Self::required(missing_rows) }
    }
}

fn status_of(database: &impl ShardStore) -> Option<IndexStatus> {
    database.index().map(ShardIndex::status)
}

/// Returns [`IndexStatus::missing_rows`], if there is an index.
pub(crate) fn missing_rows(database: &impl ShardStore) -> Option<u64> {
    Some(status_of(database)?.missing_rows)
}

/// Returns [`IndexStatus::missing_rows`], if searches wait for them.
pub(crate) fn awaited_rows(database: &impl ShardStore) -> Option<u64> {
    let status = status_of(database)?;
    (!status.can_scan).then_some(status.missing_rows)
}

/// Returns [`IndexStatus::backlog`], or 0 without an index.
pub(crate) fn backlog(database: &impl ShardStore) -> u64 {
    status_of(database).map_or(0, |status| status.backlog)
}

pub(crate) fn fault(database: &impl ShardStore) -> Option<SearchFault> {
    status_of(database)?.fault
}

/// Returns the index if it only speeds searches up. No other index is transferred or inherited.
pub(crate) fn optional(database: &impl ShardStore) -> Option<&dyn ShardIndex> {
    database.index().filter(|index| index.status().can_scan)
}

/// Calls [`ShardIndex::defer`] of an optional index.
pub(crate) fn defer(database: &impl ShardStore, is_deferred: bool) {
    if let Some(index) = optional(database) {
        index.defer(is_deferred);
    }
}

/// Calls [`ShardIndex::import`] of an optional index.
pub(crate) fn import(database: &impl ShardStore, path: &Path) -> Result<(), StoreFault> {
    optional(database).ok_or(NO_IMPORT)?.import(path)
}

/// Lets a new database, whose indexing was deferred, start from the index of the one that its rows came from.
pub(crate) fn start_from<S: ShardStore>(database: &S, parent: &S) {
    let Some(index) = optional(database) else { return };
    if let Some(parent) = parent.index() {
        index.inherit(parent);
    }
    index.defer(false);
}
