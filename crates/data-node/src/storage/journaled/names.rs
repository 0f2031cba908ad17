//! Defines the names by which a database and its files are recognized in a copy's directory.

use std::io;
use std::path::Path;

use crate::disk::{self, Entry};

/// The prefix of database names.
pub(super) const DATABASE: &str = "database-";
/// Follows the database's name, while an index is being received. The next start removes such a file.
pub(super) const RECEIVED: &str = "received-index";

/// Returns the files that belong to a database: all whose names start with its name.
pub(super) fn files_of(database: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = disk::list(&disk::parent_of(database))?;
    let name = database.file_name().unwrap_or_default().to_string_lossy();
    entries.retain(|entry| entry.name().starts_with(&*name));
    Ok(entries)
}
