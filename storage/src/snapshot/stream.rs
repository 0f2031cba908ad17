//! Encodes and decodes snapshots as byte streams, for backups. Backups use the format of snapshot files, so the same code
//! verifies backups and snapshot files.

use bytes::{Bytes, BytesMut};

use super::SnapshotError;
use super::format::{self, MAX_BLOCK_BYTES, Scan};

/// Encodes a snapshot incrementally. The caller must concatenate the returned chunks in order.
#[derive(Debug)]
pub struct SnapshotEncoder {
    blocks: u64,
    bytes: u64,
}

impl SnapshotEncoder {
    /// Returns an encoder and the file header. `meta` must be at most 1 MiB.
    pub fn begin(index: u64, meta: &[u8]) -> (Self, Bytes) {
        (Self { blocks: 0, bytes: 0 }, format::encode_header(index, meta))
    }

    /// Encodes the next chunk of content.
    pub fn content(&mut self, content: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(content.len() + format::BLOCK_HEADER_BYTES);
        for block in content.chunks(MAX_BLOCK_BYTES) {
            format::encode_block(block, &mut out);
            self.blocks += 1;
            self.bytes += block.len() as u64;
        }
        out.freeze()
    }

    /// Returns the end marker, without which the file counts as truncated.
    pub fn end(self) -> Bytes {
        let mut out = BytesMut::new();
        format::encode_end(self.blocks, self.bytes, &mut out);
        out.freeze()
    }
}

/// A decoded snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotBytes {
    /// The last log index that it covers.
    pub index: u64,
    /// The writer's metadata.
    pub meta: Bytes,
    /// The content.
    pub content: Bytes,
}

/// Verifies a snapshot incrementally, and collects its content.
pub struct SnapshotDecoder {
    scan: Scan,
}

impl SnapshotDecoder {
    /// Creates a decoder. Error messages refer to the input as `name`.
    pub fn new(name: &str) -> Self {
        Self { scan: Scan::collecting(name) }
    }

    /// Decodes the next bytes.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] with the offset as soon as something is wrong; [`SnapshotError::Newer`].
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.scan.take(bytes)
    }

    /// Returns the decoded snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] if the input is truncated.
    pub fn finish(mut self) -> Result<SnapshotBytes, SnapshotError> {
        let content = self.scan.take_content();
        let header = self.scan.finish()?;
        Ok(SnapshotBytes { index: header.index, meta: header.meta, content })
    }
}
