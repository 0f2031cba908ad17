//! Defines the error by which a database reports that its disk returned wrong data. Some databases panic
//! instead, so the node calls them through [`Guarded`].

use std::panic::{AssertUnwindSafe, catch_unwind};

use ruvector_cluster_protocol::wire::CopyFault;

use crate::copies::Failing;
use crate::replica::{Key, Value};
use crate::store::ShardStore;
use crate::store::row::{Row, StoreFault};

/// Stored data is damaged. Return this as the [`StoreFault`] of any call of a
/// [`ShardStore`](crate::node::ShardStore). The node then repairs the data instead of retrying the call, whatever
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
    /// The disk fails to read a part of a file, which may be intact. The node repairs the rows as if they were damaged, but
    /// does not take them for lost, and [reads the file again](super::ShardStore::scan_damaged) later.
    #[error("{why}")]
    Unreadable {
        /// The row that was being read, if any.
        key: Option<Key>,
        /// What can't be read.
        why: String,
    },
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

    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, Self::Unreadable { .. })
    }
}

/// A database failed because of the system, and has no error of the system to pass on. Return this as a [`StoreFault`]. The node then
/// opens the database again, instead of taking it for damaged, whatever the message says.
#[derive(Debug, thiserror::Error)]
#[error("input/output error: {0}")]
pub struct IoFault(pub String);

/// Lower-case phrases by which databases report a damaged file, often as an I/O error.
const DAMAGE_WORDS: [&str; 5] =
    ["invalid data", "unexpected end of file", "failed to fill whole buffer", "corrupt", "malformed"];

/// Whether a database's error says that its data is damaged.
pub(crate) fn is_damage(error: &StoreFault) -> bool {
    if error.is::<IoFault>() {
        return false;
    }
    let text = error.to_string().to_lowercase();
    // An error number is more reliable than a word, which may be part of a path.
    error.is::<Damage>()
        || (!text.contains("(os error") && DAMAGE_WORDS.iter().any(|word| text.contains(word)))
}

/// Returns the error of the system behind a database's error, if any.
pub(crate) fn system_fault(error: &StoreFault) -> Option<Failing> {
    if error.is::<IoFault>() {
        return Some(Failing::new(CopyFault::Store, error.to_string()));
    }
    if is_damage(error) { None } else { Failing::told_by(&error.to_string()) }
}

/// Whether a failed read says nothing about the data, so that a later one may succeed.
pub(crate) fn is_no_evidence(error: &StoreFault) -> bool {
    error.downcast_ref().is_some_and(Damage::is_unreadable) || system_fault(error).is_some()
}

const PANICKED: &str = "the database panicked";

/// Runs a call of a database, and takes a panic for a damaged file.
pub(crate) fn guard_file<T>(call: impl FnOnce() -> Result<T, StoreFault>) -> Result<T, StoreFault> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(Damage::file(PANICKED).into()))
}

/// A panic may have broken a database whose files are intact. So a read that panics is no proof of [`Damage`]:
/// its row is fetched from another copy, but never left behind.
fn guard_read<T>(call: impl FnOnce() -> Result<T, StoreFault>) -> Result<T, StoreFault> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(PANICKED.into()))
}

/// The calls of a [`ShardStore`], with an error instead of a panic.
pub(crate) trait Guarded: ShardStore {
    fn try_get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        guard_read(|| self.get(key))
    }

    fn try_get_adjacent(&self, keys: &[&str]) -> Result<Vec<Option<Value>>, StoreFault> {
        guard_read(|| self.get_adjacent(keys))
    }

    fn try_write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        guard_file(|| self.write(put, remove))
    }
}

impl<S: ShardStore> Guarded for S {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_of_an_io_fault_decides_and_not_its_words() {
        let error = IoFault("unexpected end of file".to_owned()).into();
        assert!(!is_damage(&error));
        assert_eq!(system_fault(&error).map(|failing| failing.cause()), Some(CopyFault::Store));
    }
}
