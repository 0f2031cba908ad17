//! Manages the directory of sled, the embedded database that stores the state machine's key-value pairs. This module tracks
//! whether sled's files are safe to open. It can also wait until sled has closed those files.
//!
//! sled syncs its files only occasionally, even when it reports the data as flushed. That does no harm if only the process is
//! killed, since the page cache survives. After a power failure the files may be inconsistent, and sled can panic on them. A
//! panic ends the process. To detect a possible power failure, this module uses the operating system's *boot id*, which changes
//! with every boot. The file `rows.boot`, next to sled's directory, holds the boot id from the time of sled's last write. If the
//! current boot id differs, the machine has rebooted, and sled's files may be corrupt. `rows.boot` needs no sync: whatever the
//! file contains after a power failure, that content can't match the new boot id.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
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
    /// Whether existing files are always suspect.
    pub(super) is_fallback: bool,
}

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id");
        let boot = boot.ok().map(|id| id.trim().to_owned()).filter(|id| !id.is_empty());
        Self { path, boot, is_fallback: false }
    }

    fn boot_mark(&self) -> PathBuf {
        self.path.with_extension("boot")
    }

    /// Returns the marker whose length counts consecutive unfinished opens. It is a sparse file, so it can grow on a full disk.
    fn opening_mark(&self) -> PathBuf {
        self.path.with_extension("opening")
    }

    /// Returns why the files may be corrupt, or `None` if they are safe to open.
    pub(super) fn why_suspect(&self) -> Option<&'static str> {
        if !self.path.exists() {
            return None;
        }
        if self.opening_mark().exists() {
            return Some("an earlier attempt to open the stored state did not finish");
        }
        let written_under = fs::read_to_string(self.boot_mark()).ok();
        if self.boot.is_none() || written_under != self.boot {
            return Some(
                "the machine rebooted since the stored state was written, possibly after a power failure",
            );
        }
        (self.is_fallback && self.has_files()).then_some("its files can't be verified before they are opened")
    }

    fn has_files(&self) -> bool {
        fs::read_dir(&self.path).map_or(true, |entries| entries.flatten().any(|entry| entry.path().is_file()))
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

    /// Waits until sled's threads release the files, which happens some time after the database is dropped. No other process can
    /// hold them, because the data directory is locked.
    pub(super) fn wait_closed(&self) -> io::Result<()> {
        // NFS locks only files that are open for writing.
        let db = fs::OpenOptions::new().read(true).write(true).open(self.path.join("db"));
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

    /// Removes the files, then the marker of unfinished opens.
    pub(super) fn remove(&self) -> io::Result<()> {
        self.wait_closed()?;
        ignore_not_found(fs::remove_dir_all(&self.path))?;
        ignore_not_found(fs::remove_file(self.opening_mark()))
    }

    /// Removes `snap.*.generating`. A process killed while opening can leave one, and the next open would treat it as a snapshot
    /// (sled issues 1527 and 1533).
    pub(super) fn remove_half_snapshots(&self) -> io::Result<()> {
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
