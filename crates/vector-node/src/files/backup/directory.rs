//! The directory of a backup that is being written. One process at a time holds it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::manifest::{COMPLETE, Manifest, UNFINISHED};
use crate::files::output::TEMPORARY_PREFIX;

pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Holds the lock.
    handle: File,
}

impl Directory {
    /// Creates or opens the directory. Also returns the manifest of the unfinished backup in it, if there is one.
    pub(super) fn open(path: &Path) -> anyhow::Result<(Self, Option<Manifest>)> {
        create_durably(&std::path::absolute(path)?).context("cannot create the directory")?;
        let handle = File::open(path)?;
        // Other errors come from file systems that can't lock a directory, such as NFS. They must not prevent a backup.
        if let Err(TryLockError::WouldBlock) = handle.try_lock() {
            bail!(
                "another `vector-node backup` is writing to it: wait for that, or choose another directory"
            );
        }
        ensure!(!path.join(COMPLETE).exists(), "it already has a complete backup: choose a new directory");
        let unfinished =
            Manifest::read(&path.join(UNFINISHED)).context("cannot resume, so choose a new directory")?;
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(TEMPORARY_PREFIX) {
                fs::remove_file(entry.path())?;
            } else if unfinished.is_none() && name != "lost+found" {
                bail!("it has other files, such as {name:?}: choose a new or empty directory");
            }
        }
        Ok((Self { path: path.to_owned(), handle }, unfinished))
    }

    /// Records how far the backup has come. Also syncs the directory, and so the names of new point files.
    pub(super) fn checkpoint(&self, manifest: &Manifest) -> anyhow::Result<()> {
        self.handle.sync_all()?;
        manifest.write(&self.path.join(UNFINISHED)).context("cannot write the manifest")
    }

    /// Marks the backup of the last checkpoint as complete.
    pub(super) fn complete(&self) -> io::Result<()> {
        fs::rename(self.path.join(UNFINISHED), self.path.join(COMPLETE))?;
        self.handle.sync_all()
    }
}

/// Creates a directory and its missing ancestors, and syncs the name of each.
fn create_durably(absolute: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = absolute.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(absolute)?;
    missing.into_iter().filter_map(Path::parent).try_for_each(|parent| File::open(parent)?.sync_all())
}
