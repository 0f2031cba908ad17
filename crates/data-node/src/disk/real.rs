//! Passes the calls of the file interface to the operating system.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::panic::Location;
use std::path::Path;

use ruvector_cluster_protocol::metrics::DiskSpace;

use super::backend::{Backend, Entry, Handle, Metadata, Mode, SyncScope};

pub(super) struct RealDisk;

fn convert(metadata: fs::Metadata) -> Metadata {
    Metadata { bytes: metadata.len(), inode: metadata.ino() }
}

impl Backend for RealDisk {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn Handle>> {
        let mut options = File::options();
        // A node can't restrict a data directory that it doesn't own, so each file is private too.
        options.read(true).write(mode != Mode::Read).mode(0o600);
        options.create(matches!(mode, Mode::Create | Mode::Truncate)).truncate(mode == Mode::Truncate);
        Ok(Box::new(options.open(path)?))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        fs::metadata(path).map(convert)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let entry = |entry: fs::DirEntry| {
            let kind = entry.file_type()?;
            Ok(Entry { path: entry.path(), is_dir: kind.is_dir(), is_file: kind.is_file() })
        };
        fs::read_dir(dir)?.map(|found| found.and_then(entry)).collect()
    }

    fn space(&self, path: &Path) -> Option<DiskSpace> {
        DiskSpace::of(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }
}

impl Handle for File {
    fn metadata(&self) -> io::Result<Metadata> {
        File::metadata(self).map(convert)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        File::set_len(self, bytes)
    }

    #[cfg(target_os = "linux")]
    fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        Ok(fallocate(self, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, bytes)?)
    }

    #[cfg(not(target_os = "linux"))]
    fn punch_hole(&self, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self, scope: SyncScope, _caller: &'static Location<'static>) -> io::Result<()> {
        match scope {
            SyncScope::Data => File::sync_data(self),
            SyncScope::All => File::sync_all(self),
        }
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, offset: u64, bytes: u64) {
        rustix::fs::fadvise(self, offset, bytes.try_into().ok(), rustix::fs::Advice::DontNeed).ok();
    }

    #[cfg(not(target_os = "linux"))]
    fn evict(&self, _offset: u64, _bytes: u64) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_and_directories_are_private() {
        let dir = tempfile::tempdir().unwrap();
        RealDisk.create_dir(&dir.path().join("shards/1")).unwrap();
        RealDisk.open(&dir.path().join("shards/1/rows"), Mode::Create).unwrap();
        let mode = |name: &str| fs::metadata(dir.path().join(name)).unwrap().mode() & 0o777;
        assert_eq!(["shards", "shards/1", "shards/1/rows"].map(mode), [0o700, 0o700, 0o600]);
    }
}
