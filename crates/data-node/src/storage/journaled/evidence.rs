//! Keeps damaged files for the operator, in a directory next to the copy's. They are hard links, so keeping
//! them needs no space at that time.
//!
//! - `copy/` has the files of the last copy that was lost as a whole.
//! - `rows/` has the databases that were replaced while some of their rows were not repaired.
//! - `lost-ids` lists the rows that were declared lost, as one JSON string per line.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::copy::remove_dir;
use crate::files::sync_parent;
use crate::replica::Key;

/// Returns the directory for the copy in `dir`.
pub(super) fn dir_of(dir: &Path) -> PathBuf {
    dir.with_extension("damaged")
}

/// Keeps all files of the copy in `dir`.
pub(super) fn keep_copy(dir: &Path) -> io::Result<()> {
    let kept = dir_of(dir).join("copy");
    remove_dir(&kept)?;
    link_all(dir, "", &kept)
}

/// Keeps the files of a database in `from`, for the copy in `dir`.
pub(super) fn keep_database(from: &Path, name: &str, dir: &Path) -> io::Result<()> {
    link_all(from, name, &dir_of(dir).join("rows"))
}

/// Removes the kept databases after all rows were repaired, unless rows were lost earlier.
pub(super) fn release_databases(dir: &Path) {
    let kept = dir_of(dir);
    if matches!(kept.join("lost-ids").try_exists(), Ok(false)) {
        // The second removal fails if anything else is kept.
        remove_dir(&kept.join("rows")).and_then(|()| fs::remove_dir(&kept)).ok();
    }
}

/// Removes the files of a lost copy if they are larger than half of `free_bytes`. Returns whether it did.
pub(super) fn release_copy(dir: &Path, free_bytes: u64) -> bool {
    let kept = dir_of(dir).join("copy");
    bytes_below(&kept) > free_bytes / 2 && fs::remove_dir_all(kept).is_ok()
}

/// Adds `keys` to the list of lost rows.
pub(super) fn list_lost(dir: &Path, keys: &[Key]) -> io::Result<()> {
    list(dir, "lost-ids", keys)
}

/// Lists the keys that the kept copy should have had.
pub(super) fn list_expected(dir: &Path, keys: &[Key]) -> io::Result<()> {
    list(dir, "copy/ids", keys)
}

fn list(dir: &Path, name: &str, keys: &[Key]) -> io::Result<()> {
    let mut lines = Vec::new();
    for key in keys {
        serde_json::to_writer(&mut lines, key)?;
        lines.push(b'\n');
    }
    fs::create_dir_all(dir_of(dir))?;
    let mut file = fs::OpenOptions::new().create(true).append(true).open(dir_of(dir).join(name))?;
    file.write_all(&lines)?;
    file.sync_all()
}

fn link_all(from: &Path, prefix: &str, into: &Path) -> io::Result<()> {
    fs::create_dir_all(into)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), into.join(entry.file_name()));
        if !entry.file_name().to_string_lossy().starts_with(prefix) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            link_all(&source, "", &target)?;
        } else if !target.try_exists()? {
            // Some file systems have no hard links.
            fs::hard_link(&source, &target).or_else(|_| fs::copy(&source, &target).map(drop))?;
        }
    }
    fs::File::open(into)?.sync_all()?;
    sync_parent(into)
}

/// Returns the size of the files in `dir` and its subdirectories. Skips those that are removed meanwhile.
fn bytes_below(dir: &Path) -> u64 {
    let bytes = |entry: std::fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { bytes_below(&entry.path()) } else { metadata.len() })
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().filter_map(bytes).sum()
}
