//! Gives restored files to the owner of their place. Root often restores for a service that runs as another user, and systemd
//! corrects the owner of a state directory's files only if the directory's own is wrong.

use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

/// Who should own what a restore creates.
#[derive(Debug)]
pub struct Owner {
    /// The data directory, or its first ancestor that the restore creates.
    top: PathBuf,
    user: u32,
    group: u32,
}

impl Owner {
    /// Returns the owner of `dir`, or of its nearest ancestor that exists, if this process is root and that owner is not.
    #[must_use]
    pub fn of(dir: &Path) -> Option<Self> {
        let dir = std::path::absolute(dir).ok().filter(|_| rustix::process::geteuid().is_root())?;
        let (existing, metadata) = dir.ancestors().find_map(|path| Some((path, path.metadata().ok()?)))?;
        let top = dir.ancestors().take_while(|path| *path != existing).last();
        // systemd may have made the directory a symbolic link.
        let top = top.map_or_else(|| dir.canonicalize().ok(), |top| Some(top.to_owned()))?;
        (metadata.uid() != 0).then(|| Self { top, user: metadata.uid(), group: metadata.gid() })
    }

    /// Gives it everything below the data directory.
    ///
    /// # Errors
    /// If a file's owner can't be changed. The error names the command that does it.
    pub fn take_all(&self) -> io::Result<()> {
        self.take(&self.top).map_err(|error| {
            let Self { top, user, group } = self;
            let advice = format!("`chown -R {user}:{group} {}`", top.display());
            io::Error::new(
                error.kind(),
                format!("cannot give the files to their directory's owner ({error}): run {advice}"),
            )
        })
    }

    /// Follows no symbolic link.
    fn take(&self, path: &Path) -> io::Result<()> {
        if path.symlink_metadata()?.is_dir() {
            for entry in path.read_dir()? {
                self.take(&entry?.path())?;
            }
        }
        lchown(path, Some(self.user), Some(self.group))
    }
}
