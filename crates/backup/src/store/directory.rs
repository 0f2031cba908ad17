//! A target that is a directory. It does not use object_store, since a backup needs a lock, file modes, and the removal of
//! temporary files.
//!
//! A write syncs a temporary file, renames it, and syncs the directory. All temporary files are at the top of the target, so the
//! next writer finds those of a killed command without walking the tree.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::io::Errno;
use tempfile::{NamedTempFile, TempPath};

use super::{BoxError, Listing, check_length};

pub(super) const TEMPORARY_PREFIX: &str = ".ruvector-backup-";

pub(super) struct Directory {
    root: PathBuf,
    /// Held while subdirectories change, so that no file moves into one that is not yet durable, or is being removed.
    subdirectories: Mutex<()>,
}

impl Directory {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), subdirectories: Mutex::new(()) }
    }

    /// Runs one of the other methods on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        operation: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BoxError> {
        let directory = Arc::clone(self);
        tokio::task::spawn_blocking(move || operation(&directory)).await?.map_err(explain)
    }

    pub(super) fn lock(&self) -> io::Result<File> {
        create_durably(&self.root)
            .map_err(|error| io::Error::other(format!("cannot create the directory: {error}")))?;
        let handle = File::open(&self.root)?;
        // Other errors come from file systems that can't lock a directory, such as NFS. They must not prevent a backup.
        if let Err(TryLockError::WouldBlock) = handle.try_lock() {
            return Err(io::Error::other(
                "another backup is writing to it: wait for that, or choose another directory",
            ));
        }
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
                if_exists(fs::remove_file(entry.path()))?;
            }
        }
        Ok(handle)
    }

    pub(super) fn put(&self, path: &str, content: &[u8]) -> io::Result<()> {
        self.write(path, content, |temporary, path| Ok(temporary.persist(path)?))
    }

    pub(super) fn create(&self, path: &str, content: &[u8]) -> io::Result<bool> {
        self.write(path, content, |temporary, path| {
            let Err(refused) = temporary.persist_noclobber(path) else { return Ok(true) };
            if refused.error.kind() == ErrorKind::AlreadyExists || path.try_exists()? {
                return Ok(false);
            }
            // Some network file systems have neither an exclusive rename nor hard links.
            refused.path.persist(path)?;
            Ok(true)
        })
    }

    /// Fails if the target has vanished, since the backup's earlier files are then gone.
    fn write<T>(
        &self,
        path: &str,
        content: &[u8],
        rename: impl FnOnce(TempPath, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        // A temporary file has the mode 0600.
        let mut temporary = NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, &self.root)?;
        temporary.as_file_mut().write_all(content)?;
        temporary.as_file().sync_all()?;
        let path = self.root.join(path);
        let parent = path.parent().unwrap_or(&self.root);
        let outcome = {
            let _guard = self.subdirectories.lock();
            create_durably(parent)?;
            rename(temporary.into_temp_path(), &path)?
        };
        sync(parent)?;
        Ok(outcome)
    }

    pub(super) fn get(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>> {
        let path = self.root.join(path);
        let range = range.unwrap_or(0..u64::MAX);
        let Some(mut file) = if_exists(File::open(path))? else { return Ok(None) };
        let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
        check_length(length)?;
        let mut content = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.seek(SeekFrom::Start(range.start))?;
        file.read_exact(&mut content)?;
        Ok(Some(content.into()))
    }

    pub(super) fn size(&self, path: &str) -> io::Result<Option<u64>> {
        if_exists(fs::metadata(self.root.join(path)).map(|metadata| metadata.len()))
    }

    pub(super) fn list(&self, path: &str) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for entry in if_exists(fs::read_dir(self.root.join(path)))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(TEMPORARY_PREFIX) || name == "lost+found" {
                continue;
            }
            // A symbolic link counts as a file. Otherwise a link such as `latest` would look like one more backup.
            if entry.file_type()?.is_dir() {
                listing.directories.push(name);
            } else {
                listing.files.push(name);
            }
        }
        Ok(listing)
    }

    pub(super) fn delete(&self, paths: &[String]) -> io::Result<()> {
        let mut parents = BTreeSet::new();
        for path in paths {
            if_exists(fs::remove_file(self.root.join(path)))?;
            parents.extend(Path::new(path).ancestors().skip(1));
        }
        let _guard = self.subdirectories.lock();
        // In reverse order, a directory comes before its parent.
        for parent in parents.into_iter().rev() {
            let is_root = parent.as_os_str().is_empty();
            let parent = self.root.join(parent);
            if is_root || fs::remove_dir(&parent).is_err() {
                if_exists(sync(&parent))?;
            }
        }
        Ok(())
    }
}

/// Creates a private directory and its missing ancestors, and syncs the name of each.
fn create_durably(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let absolute = std::path::absolute(path)?;
    let missing: Vec<&Path> = absolute.ancestors().take_while(|path| !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(&absolute)?;
    missing.into_iter().filter_map(Path::parent).try_for_each(sync)
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn is_refusal(error: &BoxError) -> bool {
    let code = error.downcast_ref::<io::Error>().and_then(Errno::from_io_error);
    code.is_some_and(|code| [Errno::ACCESS, Errno::PERM, Errno::IO, Errno::ISDIR].contains(&code))
}

pub(super) fn explain(error: io::Error) -> BoxError {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => format!("the disk is full: {error}").into(),
        ErrorKind::NotADirectory => {
            "the target is a file: pass the directory of a backup, or use `ruvector-cluster snapshot restore` for a backup of the \
             metadata"
                .into()
        }
        _ => error.into(),
    }
}
