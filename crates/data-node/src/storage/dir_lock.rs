//! Creates a data directory, restricts it to its owner, and locks it against other processes. This needs the real file system.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use crate::disk;

/// A locked file. It is unlocked explicitly, since a child process that is being spawned keeps a closed file locked.
#[derive(Debug)]
pub(super) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        self.0.unlock().ok();
    }
}

/// Durably creates the directory if it is missing, and locks it. Returns `None` if another process has the lock.
pub(super) fn acquire(path: &Path) -> io::Result<Option<Lock>> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for created in missing {
        // No mutant: a simulated disk is mounted on a directory that exists.
        disk::sync_parent(created)?;
    }
    match fs::set_permissions(path, Permissions::from_mode(0o700)) {
        // The volume belongs to another user, as it does when Kubernetes mounts it with `fsGroup`.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(path = %path.display(), %error, "cannot restrict the data directory's permissions because this process does not own it; other users may be able to read it");
        }
        set => set?,
    }
    let file = File::options().create(true).truncate(false).write(true).open(path.join("lock"))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(Lock(file))),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forked_child_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let held = acquire(dir.path()).unwrap().unwrap();
        let _inherited = held.0.try_clone().unwrap();
        assert!(acquire(dir.path()).unwrap().is_none());
        drop(held);
        assert!(acquire(dir.path()).unwrap().is_some());
    }
}
