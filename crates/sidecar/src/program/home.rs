//! Manages the program's private directory, which has its socket, its lock and its process id.
//!
//! The program gets the locked file as its standard input, so the lock lasts until the program and the children that share its
//! input have exited. Other children are found by their process group. Both keep a new program from writing to the indexes beside the
//! survivors of a killed sidecar.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use ruvector_cluster_data_node::unstable::disk;
use tempfile::TempDir;

use super::group;

/// The kernel's limit for the path of a socket is 107 bytes on Linux, and lower elsewhere.
const MAX_SOCKET_PATH_BYTES: usize = 100;

#[derive(Clone)]
pub(crate) struct Home {
    dir: PathBuf,
}

/// The socket of one run. Connections of an earlier program can't arrive at it.
pub(super) struct Socket {
    pub(super) listener: UnixListener,
    pub(super) path: PathBuf,
    _short_dir: Option<TempDir>,
}

impl Home {
    pub(crate) fn create(dir: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        Ok(Self { dir: dir.to_owned() })
    }

    /// Returns the locked file, or `None` while an earlier program holds the lock, or its group still runs.
    pub(crate) fn try_lock(&self) -> io::Result<Option<File>> {
        // Someone may have removed the file or the directory. If that can't be created, opening the file fails.
        DirBuilder::new().mode(0o700).create(&self.dir).ok();
        // NFS grants an exclusive lock only on a file that is open for writing.
        let file = File::options().create(true).read(true).append(true).open(self.dir.join("lock"))?;
        match file.try_lock() {
            Ok(()) => Ok(self.surviving_group().is_none().then_some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn listen(&self) -> io::Result<Socket> {
        // The temporary directory is only a fallback, since it may be missing, or be cleaned up while the node runs.
        let is_long = self.dir.join("socket").as_os_str().len() > MAX_SOCKET_PATH_BYTES;
        let private = || tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o700)).tempdir();
        let short_dir = is_long.then(private).transpose()?;
        let path = short_dir.as_ref().map_or(&*self.dir, TempDir::path).join("socket");
        disk::remove(&path)?;
        let listener = UnixListener::bind(&path)?;
        listener.set_nonblocking(true)?;
        Ok(Socket { listener, path, _short_dir: short_dir })
    }

    pub(super) fn save_pid(&self, pid: u32) {
        // The program must start even on a full disk.
        let new = self.dir.join("pid.new");
        fs::write(&new, format!("{pid}\n")).and_then(|()| fs::rename(new, self.dir.join("pid"))).ok();
        fs::write(self.dir.join("group"), group::record(&self.dir, pid).unwrap_or_default()).ok();
    }

    /// Records that the program's process group was killed.
    pub(super) fn forget_group(&self) {
        fs::remove_file(self.dir.join("group")).ok();
    }

    fn surviving_group(&self) -> Option<Pid> {
        group::running(&self.dir, &fs::read_to_string(self.dir.join("group")).ok()?)
    }

    /// Kills the earlier program's group, the processes whose standard input is the locked file, and the groups that those lead.
    pub(crate) fn kill_survivors(&self) {
        if let Some(group) = self.surviving_group() {
            tracing::warn!(group = group.as_raw_pid(), "killing an earlier program that has not exited");
            kill_process_group(group, Signal::KILL).ok();
        }
        let identity = |path: PathBuf| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let Some(lock) = identity(self.dir.join("lock")) else { return };
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
            // Comparing the name first avoids a `stat` of unrelated files, which could hang on a network file system.
            let input = entry.path().join("fd/0");
            let is_named = || fs::read_link(&input).is_ok_and(|target| target.ends_with("lock"));
            if let Some(pid) = pid.filter(|_| is_named() && identity(input.clone()) == Some(lock)) {
                tracing::warn!(pid = pid.as_raw_pid(), "killing an earlier program that has not exited");
                kill_process_group(pid, Signal::KILL).or_else(|_| kill_process(pid, Signal::KILL)).ok();
            }
        }
    }
}
