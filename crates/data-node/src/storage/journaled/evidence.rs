//! Keeps damaged files, in a directory next to the copy's. Repairs search them for rows, and so can the operator. They are hard
//! links, so keeping them needs no space at that time.
//!
//! - `copy/` has the files of the last copy that was lost as a whole.
//! - `rows/` has the databases that were replaced while some of their rows were not repaired.
//! - `lost-ids` lists the rows that were declared lost, as one JSON string per line.
//! - `displaced-*.jsonl` are files of [displaced rows](super::displaced).

use std::io;
use std::path::{Path, PathBuf};

use super::names::{DATABASE, files_of};
use crate::disk::{self, Entry, File, Mode};
use crate::replica::Key;

const LOST_IDS: &str = "lost-ids";

/// Returns the directory for the copy in `dir`.
pub(super) fn dir_of(dir: &Path) -> PathBuf {
    dir.with_extension("damaged")
}

/// Returns the databases that are kept for the copy in `dir`.
pub(super) fn databases(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let (kept, mut found) = (dir_of(dir), Vec::new());
    // A database may itself keep a file in the top directory, as `vector-node` does when it converts one.
    for place in [kept.join("rows"), kept.join("copy"), kept] {
        found.extend(databases_in(&place)?);
    }
    Ok(found)
}

fn databases_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = disk::if_present(disk::list(dir))?.unwrap_or_default();
    entries.retain(|entry| entry.name().starts_with(DATABASE) && !entry.name().ends_with(".partial"));
    // A database's other files follow it.
    entries.dedup_by(|later, first| later.name().starts_with(first.name()));
    Ok(entries.into_iter().map(|entry| entry.path).collect())
}

/// Returns the journal that is kept for the copy in `dir`. It need not exist.
pub(super) fn journal(dir: &Path) -> PathBuf {
    dir_of(dir).join("copy/journal")
}

/// Keeps all files of the copy in `dir`.
pub(super) fn keep_copy(dir: &Path) -> io::Result<()> {
    let kept = dir_of(dir).join("copy");
    // The copy may still lack rows of its predecessor's database.
    for earlier in databases_in(&kept)? {
        if !disk::exists(&dir.join(earlier.file_name().unwrap_or_default()))? {
            keep_database(&earlier, dir)?;
        }
    }
    disk::remove(&kept)?;
    keep(&disk::list(dir)?, &kept)
}

/// Keeps the files of a database for the copy in `dir`.
pub(super) fn keep_database(database: &Path, dir: &Path) -> io::Result<()> {
    keep(&files_of(database)?, &dir_of(dir).join("rows"))
}

/// Removes the kept databases after all rows were repaired, unless rows are listed as lost.
pub(super) fn release_databases(dir: &Path) {
    let kept = dir_of(dir);
    if matches!(disk::exists(&kept.join(LOST_IDS)), Ok(false)) && disk::remove(&kept.join("rows")).is_ok() {
        disk::remove_if_empty(&kept);
    }
}

/// Removes the files of a lost copy if they are larger than half of `free_bytes`. Returns whether it did.
pub(super) fn release_copy(dir: &Path, free_bytes: u64) -> bool {
    let kept = dir_of(dir).join("copy");
    bytes_below(&kept) > free_bytes / 2 && disk::remove(&kept).is_ok()
}

/// Adds `keys` to the list of lost rows.
pub(super) fn list_lost(dir: &Path, keys: &[Key]) -> io::Result<()> {
    list(dir, LOST_IDS, keys, Mode::Create)
}

/// Replaces the list of lost rows, since some have come back.
pub(super) fn relist_lost(dir: &Path, keys: &[Key]) -> io::Result<()> {
    if keys.is_empty() {
        disk::remove(&dir_of(dir).join(LOST_IDS))
    } else {
        list(dir, LOST_IDS, keys, Mode::Truncate)
    }
}

/// Lists the keys that the kept copy should have had.
pub(super) fn list_expected(dir: &Path, keys: &[Key]) -> io::Result<()> {
    list(dir, "copy/ids", keys, Mode::Create)
}

fn list(dir: &Path, name: &str, keys: &[Key], mode: Mode) -> io::Result<()> {
    let mut lines = Vec::new();
    for key in keys {
        serde_json::to_writer(&mut lines, key)?;
        lines.push(b'\n');
    }
    let path = dir_of(dir).join(name);
    let file = create_file(&path, mode)?;
    file.write_at(&lines, file.metadata()?.bytes)?;
    file.sync_all()?;
    disk::sync_parent(&path)
}

/// Opens a file for writing, and durably creates its directory. While that is empty, other threads may remove it.
pub(super) fn create_file(path: &Path, mode: Mode) -> io::Result<File> {
    let dir = disk::parent_of(path);
    let create = || disk::create_dir(&dir).and_then(|()| File::open(path, mode));
    // Only two callers remove it: the copy's maintenance, and the end of a displaced file.
    let mut file = create();
    for _ in 0..2 {
        if file.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            file = create();
        }
    }
    let file = file?;
    disk::sync_parent(&dir)?;
    Ok(file)
}

fn create_kept_dir(dir: &Path) -> io::Result<()> {
    disk::create_dir(dir)?;
    disk::sync_parent(dir)
}

/// Durably links `files` into `place`, a directory in that of the kept files.
fn keep(files: &[Entry], place: &Path) -> io::Result<()> {
    create_kept_dir(&disk::parent_of(place))?;
    link_all(files, place)
}

fn link_all(files: &[Entry], into: &Path) -> io::Result<()> {
    create_kept_dir(into)?;
    for entry in files {
        let target = into.join(entry.path.file_name().unwrap_or_default());
        if entry.is_dir {
            link_all(&disk::list(&entry.path)?, &target)?;
        } else if !disk::exists(&target)? {
            disk::link(&entry.path, &target)?;
        }
    }
    File::open(into, Mode::Read)?.sync_all()
}

/// Returns the size of the files in `dir` and its subdirectories. Skips those that are removed meanwhile.
fn bytes_below(dir: &Path) -> u64 {
    let bytes = |entry: Entry| {
        if entry.is_dir {
            Some(bytes_below(&entry.path))
        } else {
            Some(disk::metadata(&entry.path).ok()??.bytes)
        }
    };
    disk::list(dir).into_iter().flatten().filter_map(bytes).sum()
}
