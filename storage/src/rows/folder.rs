//! Manages the directory of sled, the embedded database that stores the state machine's key-value pairs. This module tracks
//! whether sled's files are safe to open. It can also wait until sled has closed those files.
//!
//! sled syncs its files only occasionally, even when it reports the data as flushed. That does no harm if only the process is
//! killed, since the page cache survives. After a power failure the files may be inconsistent, and sled can panic on them. A
//! panic ends the process. To detect a possible power failure, this module uses the operating system's *boot id*, which changes
//! with every boot. The file `rows.boot`, next to sled's directory, holds the boot id from the time of sled's last write. If the
//! current boot id differs, the machine has rebooted, and unsealed files may be corrupt. `rows.boot` needs no sync: whatever the
//! file contains after a power failure, that content can't match the new boot id.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::FlockOperation;

use crate::disk::ignore_not_found;

/// The attempts and the interval for checking whether sled has closed its files: 5 s in total.
const CLOSED_TRIES: u32 = 1_000;
const CLOSED_PAUSE: Duration = Duration::from_millis(5);
/// No further open is attempted after this many unfinished ones.
const MAX_OPENS: u64 = 3;

/// sled's directory and the current boot id.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// `None` if the system has no boot id. Every start is then treated as if it followed a power failure.
    pub(super) boot: Option<String>,
}

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id");
        let boot = boot.ok().map(|id| id.trim().to_owned()).filter(|id| !id.is_empty());
        Self { path, boot }
    }

    fn boot_mark(&self) -> PathBuf {
        self.path.with_extension("boot")
    }

    /// Returns the marker whose length counts consecutive unfinished opens. It is a sparse file, so it can grow on a full disk.
    fn opening_mark(&self) -> PathBuf {
        self.path.with_extension("opening")
    }

    /// The seal is inside the directory, so that an older version removes it along with sled's files.
    pub(super) fn seal_path(&self) -> PathBuf {
        self.path.join("seal")
    }

    /// Returns the directory for a new database that is to replace this one.
    pub(super) fn copy_path(&self) -> PathBuf {
        self.path.with_extension("new")
    }

    pub(super) fn has_unfinished_open(&self) -> bool {
        self.opening_mark().exists()
    }

    /// Returns whether the machine may have rebooted since sled last wrote.
    pub(super) fn has_rebooted(&self) -> bool {
        self.boot.is_none() || fs::read_to_string(self.boot_mark()).ok() != self.boot
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files().is_ok_and(|files| files.is_empty())
    }

    /// Returns the directories that hold sled's files.
    pub(super) fn directories(&self) -> [PathBuf; 2] {
        [self.path.join("blobs"), self.path.clone()]
    }

    /// Lists sled's files, sorted.
    pub(super) fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for dir in self.directories().iter().filter(|dir| dir.exists()) {
            for entry in fs::read_dir(dir)? {
                files.push(entry?.path());
            }
        }
        files.retain(|path| path.is_file() && *path != self.seal_path());
        files.sort();
        Ok(files)
    }

    /// Removes what an interrupted open or close has left. Also removes the seal, since opening changes the files.
    pub(super) fn prepare_open(&self) -> io::Result<()> {
        self.wait_closed()?;
        ignore_not_found(fs::remove_file(self.seal_path()))?;
        self.remove_copy()?;
        self.remove_half_snapshots()
    }

    pub(super) fn remove_copy(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_dir_all(self.copy_path()))
    }

    /// Replaces the files with those in [`Self::copy_path`]. If this is interrupted, the next start rebuilds the rows.
    pub(super) fn adopt_copy(&self) -> io::Result<()> {
        wait_closed(&self.copy_path())?;
        fs::remove_dir_all(&self.path)?;
        fs::rename(self.copy_path(), &self.path)
    }

    /// Records the start of an open. Returns false if too many earlier opens never finished.
    pub(super) fn begin_open(&self) -> io::Result<bool> {
        let begun = fs::metadata(self.opening_mark()).map_or(0, |mark| mark.len());
        if begun >= MAX_OPENS {
            return Ok(false);
        }
        File::create(self.opening_mark())?.set_len(begun + 1)?;
        Ok(true)
    }

    /// Records that the open finished, successfully or not.
    pub(super) fn end_open(&self) -> io::Result<()> {
        fs::remove_file(self.opening_mark())
    }

    /// Records the current boot id, under which sled writes from now on.
    pub(super) fn mark_boot(&self) {
        let Some(boot) = &self.boot else { return };
        if fs::read_to_string(self.boot_mark()).is_ok_and(|marked| marked == *boot) {
            return;
        }
        if let Err(error) = fs::write(self.boot_mark(), boot) {
            tracing::debug!(%error, "cannot record the boot id; the next start will rebuild the stored state");
        }
    }

    /// Waits until sled's threads release the files, which happens some time after the database is dropped. The data directory is
    /// locked, so the only other process that can hold them is the verifier of a node that was just killed.
    pub(super) fn wait_closed(&self) -> io::Result<()> {
        wait_closed(&self.path)
    }

    /// Removes the files, then the marker of unfinished opens.
    pub(super) fn remove(&self) -> io::Result<()> {
        self.wait_closed()?;
        ignore_not_found(fs::remove_dir_all(&self.path))?;
        ignore_not_found(fs::remove_file(self.opening_mark()))
    }

    /// Removes `snap.*.generating`. A process killed while opening can leave one, and the next open would treat it as a snapshot
    /// (sled issues 1527 and 1533).
    fn remove_half_snapshots(&self) -> io::Result<()> {
        if !self.path.is_dir() {
            return Ok(());
        }
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with("snap.") && name.ends_with(".generating") {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

fn wait_closed(dir: &Path) -> io::Result<()> {
    // NFS locks only files that are open for writing.
    let db = fs::OpenOptions::new().read(true).write(true).open(dir.join("db"));
    let Ok(db) = db else { return Ok(()) };
    for _ in 0..CLOSED_TRIES {
        match rustix::fs::flock(&db, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) => std::thread::sleep(CLOSED_PAUSE),
            Err(error) => return Err(error.into()),
            // Closing the file is not enough while a child process is being spawned.
            Ok(()) => return db.unlock(),
        }
    }
    Err(io::Error::new(ErrorKind::WouldBlock, "the stored state is still open"))
}
