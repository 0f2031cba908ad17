//! Defines the error of a database whose rows are intact, but whose index can't answer searches.

/// Why a database can't answer searches now. The text is for operators.
///
/// [`ShardStore::search`](super::ShardStore::search) may return this as its error. The request is then retried, and the database is not blamed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SearchFault {
    /// The index doesn't work.
    #[error("{0}")]
    Failed(String),
    /// The index is catching up. That is expected of a new copy, so it is reported only for primaries and replicas.
    #[error("{0}")]
    Behind(String),
    /// The index fails on one row. Health compares the copies' rows, to tell a bad row from a faulty node.
    #[error("{why}")]
    FailedRow {
        /// The row's key. Heartbeats carry only its hash.
        key: String,
        /// The whole description.
        why: String,
    },
}
