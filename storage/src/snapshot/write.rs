//! Writes snapshot files. A snapshot is either built from this node's state or received from a peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::format::{self, MAX_BLOCK_BYTES, Scan};
use super::{SnapshotError, SnapshotFile, SnapshotStore};
use crate::disk::{DiskFile, is_full};

/// The size of the write buffer, in bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// The maximum unsynced bytes of a local snapshot. A log sync could otherwise have to wait for a much larger write-back.
const SYNC_BYTES: u64 = 4 << 20;
/// Throttles a local snapshot, which is background work. After each chunk, the writer sleeps for this multiple of the time that
/// it took to produce and write the chunk.
const THROTTLE_FACTOR: u32 = 3;
/// The maximum sleep between chunks.
const MAX_THROTTLE: Duration = Duration::from_millis(100);
/// The retry interval on a full disk.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// Waits for free space on a full disk. Logs once at the start of the wait and once at its end.
#[derive(Default)]
struct SpaceWait {
    tries: u32,
}

impl SpaceWait {
    async fn pause(&mut self, file: &str) {
        if self.tries == 0 {
            tracing::warn!(file, "the disk is full; waiting for free space to write the snapshot");
        }
        self.tries = self.tries.saturating_add(1);
        tokio::time::sleep(FULL_RETRY).await;
    }

    fn end(self, file: &str) {
        if self.tries > 0 {
            tracing::info!(file, tries = self.tries, "disk space is available again; resuming the snapshot");
        }
    }
}

/// A temporary file and its write offset.
struct Output {
    store: SnapshotStore,
    number: u64,
    name: String,
    file: Arc<dyn DiskFile>,
    at: u64,
}

impl Output {
    async fn begin(store: SnapshotStore) -> Result<Self, SnapshotError> {
        let number = store.take_number();
        let (name, file) = store.create_temporary(number).await?;
        Ok(Self { store, number, name, file, at: 0 })
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), SnapshotError> {
        let len = bytes.len() as u64;
        self.file.write_at(self.at, bytes).await.map_err(SnapshotError::io("write", &self.name))?;
        self.at += len;
        Ok(())
    }

    /// Like [`Output::write`], but waits while the disk is full. The node keeps running without the new snapshot.
    async fn write_waiting_for_space(&mut self, bytes: Bytes) -> Result<(), SnapshotError> {
        let mut waiting = SpaceWait::default();
        loop {
            match self.write(bytes.clone()).await {
                Err(SnapshotError::Io { source, .. }) if is_full(&source) => waiting.pause(&self.name).await,
                written => {
                    waiting.end(&self.name);
                    return written;
                }
            }
        }
    }

    async fn sync(&self) -> Result<(), SnapshotError> {
        self.file.sync_data().await.map_err(SnapshotError::io("sync", &self.name))
    }

    async fn adopt(self, index: u64) -> Result<SnapshotFile, SnapshotError> {
        self.sync().await?;
        self.store.adopt(&self.name, self.number, index).await
    }

    async fn discard(self) -> Result<(), SnapshotError> {
        let removed = self.store.inner.disk.remove(&self.name).await;
        removed.map_err(SnapshotError::io("remove", &self.name))
    }
}

/// Writes a local snapshot. If it is dropped before [`SnapshotWriter::finish`], the next open removes its temporary file.
pub struct SnapshotWriter {
    output: Output,
    index: u64,
    buffer: BytesMut,
    blocks: u64,
    bytes: u64,
    /// The bytes written since the last sync.
    unsynced: u64,
    /// When the last throttling sleep ended.
    since: Instant,
}

impl SnapshotWriter {
    pub(super) async fn begin(store: SnapshotStore, index: u64, meta: Bytes) -> Result<Self, SnapshotError> {
        let mut waiting = SpaceWait::default();
        let mut output = loop {
            match Output::begin(store.clone()).await {
                Err(SnapshotError::Io { source, .. }) if is_full(&source) => {
                    waiting.pause("a new file").await
                }
                begun => break begun?,
            }
        };
        waiting.end("a new file");
        output.write_waiting_for_space(format::encode_header(index, &meta)).await?;
        let (buffer, since) = (BytesMut::new(), Instant::now());
        Ok(Self { output, index, buffer, blocks: 0, bytes: 0, unsynced: 0, since })
    }

    /// Adds content.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub async fn write(&mut self, content: &[u8]) -> Result<(), SnapshotError> {
        for block in content.chunks(MAX_BLOCK_BYTES) {
            self.buffer.extend_from_slice(block);
            if self.buffer.len() >= BUFFER_BYTES {
                self.flush().await?;
                self.throttle().await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), SnapshotError> {
        let mut out = BytesMut::with_capacity(self.buffer.len() + format::BLOCK_HEADER_BYTES);
        for block in self.buffer.chunks(MAX_BLOCK_BYTES) {
            format::encode_block(block, &mut out);
            self.blocks += 1;
            self.bytes += block.len() as u64;
        }
        self.buffer.clear();
        self.unsynced += out.len() as u64;
        self.output.write_waiting_for_space(out.freeze()).await
    }

    /// Throttles the writer, to leave disk bandwidth and CPU time to other work.
    async fn throttle(&mut self) -> Result<(), SnapshotError> {
        if self.unsynced >= SYNC_BYTES {
            self.output.sync().await?;
            self.unsynced = 0;
        }
        tokio::time::sleep((self.since.elapsed() * THROTTLE_FACTOR).min(MAX_THROTTLE)).await;
        self.since = Instant::now();
        Ok(())
    }

    /// Completes the snapshot. On return it is durable, and supersedes any other snapshot at the same index.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub async fn finish(mut self) -> Result<SnapshotFile, SnapshotError> {
        self.flush().await?;
        let mut end = BytesMut::new();
        format::encode_end(self.blocks, self.bytes, &mut end);
        self.output.write_waiting_for_space(end.freeze()).await?;
        self.output.adopt(self.index).await
    }
}

/// Receives a snapshot file from another node, and verifies it as it arrives.
pub struct SnapshotReceiver {
    output: Output,
    scan: Scan,
}

impl SnapshotReceiver {
    pub(super) async fn begin(store: SnapshotStore) -> Result<Self, SnapshotError> {
        let output = Output::begin(store).await?;
        let scan = Scan::new(&format!("the received {}", output.name));
        Ok(Self { output, scan })
    }

    /// Verifies and writes the next bytes of the file.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] as soon as something is wrong; [`SnapshotError::Newer`]; [`SnapshotError::Io`].
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), SnapshotError> {
        self.scan.take(&bytes)?;
        self.output.write(bytes).await
    }

    /// Returns the snapshot's index and metadata, once the header has arrived.
    pub fn header(&self) -> Option<(u64, Bytes)> {
        self.scan.header().map(|h| (h.index, h.meta.clone()))
    }

    /// Completes the file. The snapshot is durable on return.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] if the file is truncated. It is then discarded.
    pub async fn finish(self) -> Result<SnapshotFile, SnapshotError> {
        match self.scan.finish() {
            Ok(header) => self.output.adopt(header.index).await,
            Err(error) => {
                self.output.discard().await?;
                Err(error)
            }
        }
    }
}
