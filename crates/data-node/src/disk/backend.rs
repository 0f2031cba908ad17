//! Defines the system calls that the real and the simulated disk implement.

use std::io;
use std::panic::Location;
use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::metrics::DiskSpace;

/// How a file is opened. All modes but the first allow reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// An existing file or directory, for reads and syncs.
    Read,
    /// An existing file.
    Write,
    /// Creates a missing file, and keeps an existing one.
    Create,
    /// Creates a missing file, and empties an existing one.
    Truncate,
}

/// What is known about a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The size of a file.
    pub bytes: u64,
    /// Identifies the file, whatever its name.
    pub inode: u64,
}

/// An entry of a directory.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The directory's path, joined with the entry's name.
    pub path: PathBuf,
    /// Whether it is a directory. A symbolic link is neither that nor a file.
    pub is_dir: bool,
    /// Whether it is a regular file.
    pub is_file: bool,
}

impl Entry {
    /// Returns the entry's name, or an empty string if that is not UTF-8.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }
}

/// What a sync covers.
#[derive(Clone, Copy)]
pub(super) enum SyncScope {
    /// The content and the length.
    Data,
    /// All metadata too.
    All,
}

pub(super) trait Backend: Send + Sync {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn Handle>>;
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;
    fn space(&self, path: &Path) -> Option<DiskSpace>;
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()>;
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()>;
}

pub(super) trait Handle: Send + Sync {
    fn metadata(&self) -> io::Result<Metadata>;
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()>;
    /// `caller` lets the simulated disk leave out one sync of the source code.
    fn sync(&self, scope: SyncScope, caller: &'static Location<'static>) -> io::Result<()>;
    fn evict(&self, offset: u64, bytes: u64);
}
