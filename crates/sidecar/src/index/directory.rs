//! Prepares the directory of an index, and records beside it which index version has written it.
//!
//! Invariant: a program opens only files of its own version, even after a power failure during a change of version.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// Creates `dir`, and empties it unless `version` has written it. An undeclared version is empty, and has no file.
pub(super) fn prepare(dir: &Path, version: &str) -> io::Result<()> {
    let path = version_file(dir);
    let stored = allowing(ErrorKind::NotFound, fs::read(&path))?;
    if stored.as_deref() != (!version.is_empty()).then_some(version.as_bytes()) {
        if !is_empty(dir) {
            tracing::info!(dir = %dir.display(), version, "rebuilding an index, since the program's index version has changed");
        }
        let parent = File::open(dir.parent().unwrap_or(dir))?;
        // An empty file matches no version, so an interrupted deletion is repeated.
        let mut file = File::create(&path)?;
        file.sync_all()?;
        parent.sync_all()?;
        allowing(ErrorKind::NotFound, fs::remove_dir_all(dir))?;
        parent.sync_all()?;
        if version.is_empty() {
            fs::remove_file(&path)?;
        } else {
            file.write_all(version.as_bytes())?;
            file.sync_all()?;
        }
    }
    // Its parent is missing only if the copy was deleted, and must not return then.
    allowing(ErrorKind::AlreadyExists, fs::create_dir(dir)).map(drop)
}

pub(super) fn is_empty(dir: &Path) -> bool {
    !fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some())
}

/// Removes what is left of a deleted copy's index.
pub(super) fn remove(dir: &Path) {
    fs::remove_dir_all(dir).ok();
    fs::remove_file(version_file(dir)).ok();
}

fn version_file(dir: &Path) -> PathBuf {
    dir.with_extension("index-version")
}

fn allowing<T>(kind: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_version_empties_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("database-1.index");
        let steps =
            [("", true), ("", false), ("1", true), ("1", false), ("2", true), ("", true), ("", false)];
        for (version, is_emptied) in steps {
            prepare(&dir, version).unwrap();
            assert_eq!(is_empty(&dir), is_emptied, "{version:?}");
            fs::write(dir.join("rows"), "").unwrap();
        }
        fs::write(version_file(&dir), "").unwrap();
        prepare(&dir, "").unwrap();
        assert!(is_empty(&dir), "an interrupted change");
    }
}
