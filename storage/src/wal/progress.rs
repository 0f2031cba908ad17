//! Records how many frames the open write-ahead log has synced, so that a killed node detects the loss of its log's end.
//!
//! Recovery can't distinguish a damaged last frame from a torn write, or a log that was cut short from a complete one. A node
//! that starts with such a log has forgotten entries that it acknowledged. So the writer stores the frame count after each sync,
//! before it acknowledges the frame. A clean close replaces this file with the [end mark](super::end_mark).
//!
//! The file is never synced, because a second sync would double the latency of a write. It survives a kill in the page cache.
//! After a power failure it holds an earlier count or none. Any count with a valid checksum is a lower bound.
//!
//! ```text
//! file: frames u64 | crc32 u32 of the log's salt and the count                                   (little-endian)
//! ```

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::disk::{Disk, OpenMode};

const NAME: &str = "log-progress";
const BYTES: usize = 12;

pub(super) struct Progress {
    /// `None` if the disk has no local files, or is too full to create one. The log works without it.
    file: Option<Arc<File>>,
    salt: u64,
}

impl Progress {
    /// Returns the count that an earlier process left, if it is readable.
    pub(super) async fn read(disk: &dyn Disk, salt: u64) -> Option<u64> {
        let file = disk.open_local(NAME, OpenMode::Existing).await?;
        let mut bytes = [0; BYTES];
        let reading = tokio::task::spawn_blocking(move || file.read_exact_at(&mut bytes, 0).map(|()| bytes));
        let bytes = reading.await.ok()?.ok()?;
        let frames = u64::from_le_bytes(*bytes.first_chunk()?);
        (encode(salt, frames) == bytes).then_some(frames)
    }

    pub(super) async fn open(disk: &dyn Disk, salt: u64) -> Self {
        Self { file: disk.open_local(NAME, OpenMode::Create).await.map(Arc::new), salt }
    }

    /// Returns a blocking call that stores `frames`. It may run only once those frames are durable.
    pub(super) fn update(&self, frames: u64) -> Box<dyn FnOnce() + Send> {
        let (file, bytes) = (self.file.clone(), encode(self.salt, frames));
        Box::new(move || {
            if let Some(Err(error)) = file.map(|file| file.write_all_at(&bytes, 0)) {
                tracing::debug!(%error, "cannot record the log's progress");
            }
        })
    }

    pub(super) async fn remove(&mut self, disk: &dyn Disk) {
        if self.file.take().is_some() {
            // If the file stays, its count is still correct.
            disk.remove(NAME).await.ok();
        }
    }
}

fn encode(salt: u64, frames: u64) -> [u8; BYTES] {
    let crc = crc32fast::hash([salt.to_le_bytes(), frames.to_le_bytes()].as_flattened());
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&frames.to_le_bytes());
    bytes[8..].copy_from_slice(&crc.to_le_bytes());
    bytes
}
