//! Implements [`Disk`] on the local file system. Every call runs on tokio's blocking pool, never on a worker thread.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use rustix::fs::{FallocateFlags, FlockOperation, SeekFrom, seek};

use super::{Disk, DiskFile, OpenMode, WriteSyncError};

/// A directory in the local file system.
#[derive(Debug)]
pub struct RealDisk {
    root: PathBuf,
    /// The directory's own handle holds the lock, so that no lock file is created in a foreign directory.
    locked: Arc<Mutex<Option<Lock>>>,
}

/// A locked file. It is unlocked explicitly, since a child process that is being spawned keeps a closed file locked.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        self.0.unlock().ok();
    }
}

impl RealDisk {
    /// Creates a disk for the directory `root`, which need not exist yet. Does no I/O before [`Disk::lock`].
    pub fn new(root: PathBuf) -> Self {
        Self { root, locked: Arc::default() }
    }

    /// Returns the directory's path.
    pub fn root(&self) -> &Path {
        &self.root
    }
}

/// Runs `work` on the blocking pool.
pub(crate) async fn blocking<T, F>(work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> io::Result<T> + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(join) => Err(io::Error::other(join)),
    }
}

fn create_private(root: &Path) -> io::Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    let parent = root.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent)?.sync_all()
}

fn open_file(path: &Path, mode: OpenMode) -> io::Result<File> {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    match mode {
        OpenMode::Existing => &mut options,
        OpenMode::Create => options.create(true).truncate(false),
        OpenMode::Fresh => options.create(true).truncate(true),
    };
    options.open(path)
}

#[async_trait]
impl Disk for RealDisk {
    async fn lock(&self) -> io::Result<()> {
        let (root, locked) = (self.root.clone(), Arc::clone(&self.locked));
        blocking(move || {
            create_private(&root)?;
            let dir = File::open(&root)?;
            rustix::fs::flock(&dir, FlockOperation::NonBlockingLockExclusive)?;
            *locked.lock().unwrap_or_else(PoisonError::into_inner) = Some(Lock(dir));
            Ok(())
        })
        .await
    }

    async fn restrict(&self) -> io::Result<()> {
        let root = self.root.clone();
        blocking(move || fs::set_permissions(&root, Permissions::from_mode(0o700))).await
    }

    async fn list(&self) -> io::Result<Vec<String>> {
        let root = self.root.clone();
        blocking(move || {
            let mut names = Vec::new();
            for entry in fs::read_dir(&root)? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
            names.sort();
            Ok(names)
        })
        .await
    }

    async fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.root.join(name);
        Ok(Arc::new(RealFile(Arc::new(blocking(move || open_file(&path, mode)).await?))))
    }

    async fn open_local(&self, name: &str, mode: OpenMode) -> Option<File> {
        let path = self.root.join(name);
        blocking(move || open_file(&path, mode)).await.ok()
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.root.join(from), self.root.join(to));
        blocking(move || fs::rename(from, to)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        blocking(move || fs::remove_file(path)).await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        let root = self.root.clone();
        blocking(move || File::open(root)?.sync_all()).await
    }

    fn describe(&self, name: &str) -> String {
        if name.is_empty() {
            self.root.display().to_string()
        } else {
            self.root.join(name).display().to_string()
        }
    }
}

struct RealFile(Arc<File>);

#[async_trait]
impl DiskFile for RealFile {
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let file = Arc::clone(&self.0);
        blocking(move || {
            let mut buffer = vec![0; len];
            let mut filled = 0;
            while filled < len {
                match file.read_at(&mut buffer[filled..], offset + filled as u64) {
                    Ok(0) => break,
                    Ok(n) => filled += n,
                    Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                    Err(e) => return Err(e),
                }
            }
            buffer.truncate(filled);
            Ok(Bytes::from(buffer))
        })
        .await
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> io::Result<()> {
        let file = Arc::clone(&self.0);
        blocking(move || file.write_all_at(&bytes, offset)).await
    }

    async fn sync_data(&self) -> io::Result<()> {
        let file = Arc::clone(&self.0);
        blocking(move || file.sync_data()).await
    }

    async fn write_synced(&self, offset: u64, bytes: Bytes) -> Result<(), WriteSyncError> {
        self.write_synced_then(offset, bytes, Box::new(|| {})).await
    }

    async fn write_synced_then(
        &self,
        offset: u64,
        bytes: Bytes,
        then: Box<dyn FnOnce() + Send>,
    ) -> Result<(), WriteSyncError> {
        let file = Arc::clone(&self.0);
        let work = move || {
            file.write_all_at(&bytes, offset).map_err(WriteSyncError::Write)?;
            file.sync_data().map(|()| then()).map_err(WriteSyncError::Sync)
        };
        match tokio::task::spawn_blocking(work).await {
            Ok(result) => result,
            Err(join) => Err(WriteSyncError::Sync(io::Error::other(join))),
        }
    }

    async fn size_bytes(&self) -> io::Result<u64> {
        let file = Arc::clone(&self.0);
        blocking(move || Ok(file.metadata()?.len())).await
    }

    async fn data_end(&self) -> io::Result<u64> {
        let file = Arc::clone(&self.0);
        blocking(move || {
            let mut end = 0;
            loop {
                match seek(&*file, SeekFrom::Data(end)).and_then(|start| seek(&*file, SeekFrom::Hole(start)))
                {
                    Ok(hole) if hole > end => end = hole,
                    Err(rustix::io::Errno::NXIO) => return Ok(end),
                    // The file system does not report holes.
                    Ok(_) | Err(_) => return Ok(file.metadata()?.len()),
                }
            }
        })
        .await
    }

    async fn preallocate(&self, len: u64) -> io::Result<()> {
        let file = Arc::clone(&self.0);
        blocking(move || match rustix::fs::fallocate(&*file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => write_zeros(&file, len),
            Err(e) => Err(e.into()),
        })
        .await
    }
}

/// Allocates space by writing zeros, for file systems without `fallocate`, such as NFS.
pub(super) fn write_zeros(file: &File, len: u64) -> io::Result<()> {
    const PART_BYTES: usize = 1 << 20;
    let had = file.metadata()?.len();
    let zeros = vec![0; PART_BYTES];
    let write = |at: u64| {
        let part = usize::try_from(len - at).unwrap_or(PART_BYTES).min(PART_BYTES);
        file.write_all_at(&zeros[..part], at)
    };
    let written = (had..len).step_by(PART_BYTES).try_for_each(write).and_then(|()| file.sync_data());
    if written.is_err() {
        // Roll back, so that a retry doesn't mistake a partial allocation for a complete one. If that fails too, report the first
        // error.
        file.set_len(had).ok();
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn forked_child_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [(); 2].map(|()| RealDisk::new(dir.path().to_owned()));
        first.lock().await.unwrap();
        let _inherited = first.locked.lock().unwrap().as_ref().unwrap().0.try_clone().unwrap();
        assert_eq!(second.lock().await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(first);
        second.lock().await.unwrap();
    }
}
