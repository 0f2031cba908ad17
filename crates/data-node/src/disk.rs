//! The file interface of a data node. The journal, the manifest, the row file and the node's small files use no other.
//!
//! It serves two purposes. Each call is [tracked](calls) while it runs, so the node notices one that does not return. And tests
//! put a simulated disk beneath the real storage code, which forgets what was not synced, fails, and hangs.
//!
//! A path selects its [`Volume`], as it selects a mount in the kernel. No handle is passed around, since the released
//! `ShardStore::open` gets only a path.
//!
//! All calls block. A write is durable after a sync of its file. A file's name is durable after a sync of its directory.
//!
//! The control node's interface does not fit here: it is asynchronous, and has one flat directory without links.

#![allow(clippy::missing_errors_doc, reason = "each function returns the error of its system call")]

mod backend;
mod calls;
mod file;
mod real;
pub(crate) mod sectors;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
mod volume;

use std::io;
use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::metrics::DiskSpace;

pub use backend::{Entry, Metadata, Mode};
pub use calls::CallKind;
pub use file::File;
pub(crate) use volume::Volume;

/// The bytes that a copy of a file moves at a time.
const COPY_BYTES: u64 = 1 << 20;

fn call<T>(kind: CallKind, path: &Path, run: impl FnOnce(&dyn backend::Backend) -> T) -> T {
    let volume = Volume::of(path);
    volume.calls.track(kind, &path.into(), 0, || run(&*volume.backend))
}

/// Returns what is known about a file or directory, or `None` if there is none. An error does not mean that it is missing.
pub fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    if_present(call(CallKind::Lookup, path, |disk| disk.metadata(path)))
}

/// Whether there is a file or directory at `path`.
pub fn exists(path: &Path) -> io::Result<bool> {
    Ok(metadata(path)?.is_some())
}

/// Lists a directory, in the order of the names.
pub fn list(dir: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = call(CallKind::Lookup, dir, |disk| disk.list(dir))?;
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(entries)
}

/// Measures the file system of `path`. Returns `None` if it reports no size.
pub fn space(path: &Path) -> Option<DiskSpace> {
    call(CallKind::Lookup, path, |disk| disk.space(path))
}

/// Reads a whole file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path, Mode::Read)?;
    let mut bytes = file.buffer()?;
    file.read_at(&mut bytes, 0).map(|()| bytes)
}

/// Creates a directory and its missing ancestors, unless it exists. Syncs nothing.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    call(CallKind::Change, dir, |disk| disk.create_dir(dir))
}

/// Renames a file or directory within its directory, and replaces a file that has the new name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    call(CallKind::Change, from, |disk| disk.rename(from, to))
}

/// Exchanges the names of two files in one directory, atomically. Some file systems can't.
pub fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    call(CallKind::Change, one, |disk| disk.exchange(one, other))
}

/// Gives a file a second name. A file system without hard links gets a synced copy instead.
pub fn link(from: &Path, to: &Path) -> io::Result<()> {
    if call(CallKind::Change, to, |disk| disk.link(from, to)).is_ok() {
        return Ok(());
    }
    let temporary = to.with_added_extension("partial");
    copy(from, &temporary).and_then(|()| rename(&temporary, to)).inspect_err(|_| _ = remove(&temporary))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (source, target) = (File::open(from, Mode::Read)?, File::open(to, Mode::Truncate)?);
    let bytes = source.metadata()?.bytes;
    for offset in (0..bytes).step_by(COPY_BYTES as usize) {
        let mut part = vec![0; (bytes - offset).min(COPY_BYTES) as usize];
        source.read_at(&mut part, offset)?;
        target.write_at(&part, offset)?;
    }
    target.sync_all()
}

/// Removes a file, or a directory with its content. It need not exist.
pub fn remove(path: &Path) -> io::Result<()> {
    if_present(call(CallKind::Remove, path, |disk| disk.remove(path))).map(drop)
}

/// Removes a directory if it is empty. That is atomic, so it never takes a file that another thread has just created.
pub(crate) fn remove_if_empty(dir: &Path) {
    call(CallKind::Remove, dir, |disk| disk.remove_empty_dir(dir)).ok();
}

/// Makes the creation, renaming or removal of `path` durable.
#[track_caller]
pub fn sync_parent(path: &Path) -> io::Result<()> {
    // No mutant: each caller has its own.
    File::open(&parent_of(path), Mode::Read)?.sync_all()
}

/// Returns the directory that contains `path`.
pub(crate) fn parent_of(path: &Path) -> PathBuf {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned()
}

/// Waits until the calls that now run on files in `dir` have returned.
pub(crate) fn wait_for_calls(dir: &Path) {
    Volume::of(dir).calls.wait_for(dir);
}

/// Whether [`wait_for_calls`] has had to wait on the volume of `dir`.
#[cfg(test)]
pub(crate) fn has_waited_for_calls(dir: &Path) -> bool {
    Volume::of(dir).calls.has_waited()
}

/// Turns the error for a missing file into `None`.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Whether the device has failed a call. That says nothing about the data, and a later call may succeed.
pub(crate) fn is_eio(error: &io::Error) -> bool {
    rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}
