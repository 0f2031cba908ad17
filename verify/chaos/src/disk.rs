//! A small disk that a fault can fill, for one control node. It is a tmpfs, so it needs permission to mount.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Enough space for two log segments (64 MiB each) and the rows.
const SIZE: &str = "size=176m";
/// The file that fills the remaining space.
const BALLAST: &str = "ballast";
static CHUNK: [u8; 64 << 10] = [0; 64 << 10];

/// A mounted tmpfs; unmounted when it is dropped.
pub(crate) struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs on `dir`, or returns the error message.
    pub(crate) fn mount(dir: &Path) -> Result<Self, String> {
        fs::create_dir_all(dir).map_err(|e| e.to_string())?;
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", SIZE, "tmpfs"]).arg(dir).stdin(Stdio::null());
        let done = command.output().map_err(|e| format!("mount: {e}"))?;
        if done.status.success() {
            Ok(Self { dir: dir.to_path_buf() })
        } else {
            Err(String::from_utf8_lossy(&done.stderr).trim().to_owned())
        }
    }

    /// Returns the mount point.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Fills the disk until `left` bytes remain. Returns whether that worked.
    pub(crate) fn fill(&self, left: u64) -> bool {
        let path = self.dir.join(BALLAST);
        let Ok(mut file) = File::create(&path) else { return false };
        while file.write_all(&CHUNK).is_ok() {}
        let size = file.metadata().map(|data| data.len()).unwrap_or(0);
        file.set_len(size.saturating_sub(left)).is_ok()
    }

    /// Frees the space again.
    pub(crate) fn empty(&self) {
        // The file exists only if the disk was filled.
        fs::remove_file(self.dir.join(BALLAST)).ok();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If this fails, the calling script cleans up the mount.
        Command::new("umount").arg("-l").arg(&self.dir).status().ok();
    }
}
