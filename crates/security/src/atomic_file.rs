//! Replaces a file atomically and durably: a reader or a crash finds the old content or the new, and never a part.
//!
//! Caveat: a process that is killed leaves its temporary file behind.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The next content of a file. Dropping it without [`AtomicFile::commit`] leaves any existing file untouched.
#[derive(Debug)]
pub struct AtomicFile {
    temporary: NamedTempFile,
    target: PathBuf,
    directory: File,
}

impl AtomicFile {
    /// Starts a file with the mode 0600, which will replace whatever has this name.
    ///
    /// # Errors
    /// If the directory is missing or not writable.
    pub fn create(path: &Path) -> io::Result<Self> {
        Self::beside(std::path::absolute(path)?, tempfile::Builder::new().prefix(".unfinished-"))
    }

    /// Like [`AtomicFile::create`], but follows symbolic links, and keeps the owner and mode of an existing file.
    ///
    /// # Errors
    /// If the directory is missing or not writable.
    pub fn update(path: &Path) -> io::Result<Self> {
        Self::create(&resolve(path)?)?.with_access_of_target()
    }

    /// Like [`AtomicFile::update`], for a file with a single writer. The temporary file has a fixed name, so each write removes
    /// the secrets that a crash has left in it.
    pub(crate) fn update_alone(path: &Path) -> io::Result<Self> {
        let target = resolve(path)?;
        let unfinished = target.with_added_extension("unfinished");
        fs::remove_file(&unfinished).ok();
        let name = unfinished.file_name().unwrap_or_default();
        Self::beside(target, tempfile::Builder::new().prefix(name).rand_bytes(0))?.with_access_of_target()
    }

    fn beside(target: PathBuf, builder: &tempfile::Builder<'_, '_>) -> io::Result<Self> {
        let parent = target.parent().unwrap_or(&target);
        // This comes first, so that the error for a missing directory doesn't name the temporary file.
        let directory = File::open(parent)?;
        let temporary = builder.tempfile_in(parent)?;
        Ok(Self { temporary, target, directory })
    }

    fn with_access_of_target(self) -> io::Result<Self> {
        if let Ok(old) = fs::metadata(&self.target) {
            // Failure is ignored: only root can change the owner, and only a write by root would lock out the service that reads
            // the file.
            fchown(self.temporary.as_file(), Some(old.uid()), Some(old.gid())).ok();
            self.temporary.as_file().set_permissions(old.permissions())?;
        }
        Ok(self)
    }

    /// Returns the path that holds the content until the commit.
    pub fn temporary_path(&self) -> &Path {
        self.temporary.path()
    }

    /// Makes the content durable under its final name.
    ///
    /// # Errors
    /// If the rename or an fsync fails.
    pub fn commit(self) -> io::Result<()> {
        self.temporary.as_file().sync_all()?;
        self.temporary.persist(&self.target)?;
        self.directory.sync_all()
    }

    /// Writes `bytes`, and commits.
    ///
    /// # Errors
    /// If the write or the commit fails.
    pub fn commit_with(mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)?;
        self.commit()
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.temporary.as_file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Resolves symbolic links, so that the rename replaces the file and not the link.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path).or_else(|_| std::path::absolute(path))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn update_keeps_the_mode_and_create_resets_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
        AtomicFile::update(&path).unwrap().commit_with(b"a").unwrap();
        assert_eq!(mode(), 0o600);

        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        fs::write(dir.path().join("file.unfinished"), "left by a crash").unwrap();
        AtomicFile::update_alone(&path).unwrap().commit_with(b"b").unwrap();
        assert_eq!(mode(), 0o640);

        AtomicFile::create(&path).unwrap().commit_with(b"c").unwrap();
        assert_eq!(mode(), 0o600);
        assert_eq!(fs::read(&path).unwrap(), b"c");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
    }
}
