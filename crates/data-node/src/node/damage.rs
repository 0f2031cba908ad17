//! Defines the error by which a database reports that its disk returned wrong data.

use super::row::StoreFault;
use crate::copies::Failing;
use crate::replica::Key;

/// Stored data is damaged. Return this as the [`StoreFault`] of any call of a
/// [`ShardStore`](super::ShardStore). The node then repairs the data instead of retrying the call, whatever
/// the message says.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// One row is damaged. The node fetches it from another copy.
    #[error("the row of {key:?} is damaged: {why}")]
    Row {
        /// The row's key.
        key: Key,
        /// What is wrong with it.
        why: String,
    },
    /// A file is damaged. The node moves the readable rows to a new database, and fetches the others.
    #[error("{0}")]
    File(String),
}

impl Damage {
    /// Reports a damaged row.
    pub fn row(key: &str, why: impl ToString) -> Self {
        Self::Row { key: key.into(), why: why.to_string() }
    }

    /// Reports damage that belongs to no known row. The node adds the database's path.
    pub fn file(why: impl ToString) -> Self {
        Self::File(why.to_string())
    }
}

/// Lower-case phrases by which databases report a damaged file, often as an I/O error.
const DAMAGE_WORDS: [&str; 5] =
    ["invalid data", "unexpected end of file", "failed to fill whole buffer", "corrupt", "malformed"];

/// Whether a database's error says that its data is damaged.
pub(super) fn is_damage(error: &StoreFault) -> bool {
    let text = error.to_string().to_lowercase();
    // An error number is more reliable than a word, which may be part of a path.
    error.is::<Damage>()
        || (!text.contains("(os error") && DAMAGE_WORDS.iter().any(|word| text.contains(word)))
}

/// Returns the error of the system behind a database's error, if any.
pub(super) fn system_fault(error: &StoreFault) -> Option<Failing> {
    if is_damage(error) { None } else { Failing::told_by(&error.to_string()) }
}
