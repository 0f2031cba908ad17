//! Encodes and decodes a segment, which is a file of rows. This module does no I/O.
//!
//! ```text
//! segment: record* | index (JSON) | length of the index (u32) | its CRC-32 (u32)
//! record:  length of the key (u32) | length of the value (u32) | key (UTF-8) | value
//! ```
//!
//! Numbers are little endian. The index says which ranges of which pieces the records are. So a segment is its own checkpoint,
//! and small pieces share a file.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::kind::{Page, Row};
use crate::manifest::Segment;

/// The size of the two numbers that end a segment, and of the two that begin a record.
pub(crate) const PAIR_BYTES: usize = 8;

/// Consecutive pages of one piece.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The position of the piece in the plan.
    pub(crate) piece: usize,
    /// The cursor of the first page, or `None` at the start of the piece.
    pub(crate) after: Option<String>,
    /// The cursor of the page that follows, or `None` at the end of the piece.
    pub(crate) next: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    pub(crate) rows: u64,
    pub(crate) lost: u64,
    /// Covers the records.
    pub(crate) crc32: u32,
    /// At most one for each piece.
    pub(crate) parts: Vec<Part>,
}

/// A segment in memory that is being filled.
#[derive(Default)]
pub(crate) struct Builder {
    records: Vec<u8>,
    index: Index,
}

impl Builder {
    /// Appends the page that was read from `piece` with the cursor `after`.
    pub(crate) fn append(&mut self, piece: usize, after: Option<String>, page: &Page) -> anyhow::Result<()> {
        let start = self.records.len();
        for Row { key, value } in &page.rows {
            self.records.extend_from_slice(&u32::try_from(key.len())?.to_le_bytes());
            self.records.extend_from_slice(&u32::try_from(value.len())?.to_le_bytes());
            self.records.extend_from_slice(key.as_bytes());
            self.records.extend_from_slice(value);
        }
        self.index.crc32 = continue_crc32(self.index.crc32, &self.records[start..]);
        self.index.rows += page.rows.len() as u64;
        self.index.lost += page.lost.len() as u64;
        match self.index.parts.last_mut() {
            Some(part) if part.piece == piece => part.next.clone_from(&page.next),
            Some(_) | None => self.index.parts.push(Part { piece, after, next: page.next.clone() }),
        }
        Ok(())
    }

    /// Allocates `bytes` in all, so that the records are not copied as they grow.
    pub(crate) fn allocate(&mut self, bytes: usize) {
        self.records.reserve_exact(bytes.saturating_sub(self.records.len()));
    }

    pub(crate) fn bytes(&self) -> usize {
        self.records.len()
    }

    /// Whether it has no page. Even a page without rows is progress.
    pub(crate) fn is_empty(&self) -> bool {
        self.index.parts.is_empty()
    }

    /// Returns the bytes of the file, and what describes them.
    pub(crate) fn finish(self, file: String) -> anyhow::Result<(Bytes, Segment, Index)> {
        let Self { records: mut bytes, index } = self;
        let json = serde_json::to_vec(&index)?;
        let (length, crc32) = (u32::try_from(json.len())?, crc32fast::hash(&json));
        let trailer = [&json[..], &length.to_le_bytes(), &crc32.to_le_bytes()].concat();
        bytes.extend_from_slice(&trailer);
        let segment = index.describe(file, bytes.len() as u64, &trailer);
        Ok((bytes.into(), segment, index))
    }
}

impl Index {
    /// Parses all that follows a segment's records. Returns `None` if it is damaged.
    pub(crate) fn of_trailer(trailer: &[u8]) -> Option<Self> {
        let (json, [_, _, _, _, crc32 @ ..]) = trailer.split_last_chunk::<PAIR_BYTES>()?;
        serde_json::from_slice(json).ok().filter(|_| crc32fast::hash(json) == u32::from_le_bytes(*crc32))
    }

    /// Returns a manifest's entry for the file of `bytes` bytes that ends with `trailer`.
    pub(crate) fn describe(&self, file: String, bytes: u64, trailer: &[u8]) -> Segment {
        Segment {
            file,
            bytes,
            crc32: continue_crc32(self.crc32, trailer),
            rows: self.rows,
            parts: Vec::new(),
        }
    }
}

/// Returns how many bytes follow the records of the segment that ends with `end`.
pub(crate) fn trailer_bytes(end: &[u8]) -> Option<usize> {
    let [length @ .., _, _, _, _] = end.last_chunk::<PAIR_BYTES>()?;
    (u32::from_le_bytes(*length) as usize).checked_add(PAIR_BYTES)
}

/// Returns the size of a page's records.
pub(crate) fn record_bytes(page: &Page) -> usize {
    page.rows.iter().map(|row| PAIR_BYTES + row.key.len() + row.value.len()).sum()
}

/// Returns the rows of a segment, or `None` if it is invalid. The values share the memory of `bytes`.
pub(crate) fn decode(mut bytes: Bytes) -> Option<Vec<Row>> {
    bytes.truncate(bytes.len().checked_sub(trailer_bytes(&bytes)?)?);
    let mut rows = Vec::new();
    while !bytes.is_empty() {
        let (key_bytes, value_bytes) =
            (bytes.try_get_u32_le().ok()? as usize, bytes.try_get_u32_le().ok()? as usize);
        let key = str::from_utf8(bytes.get(..key_bytes)?).ok()?.to_owned();
        bytes.advance(key_bytes);
        let value = (value_bytes <= bytes.len()).then(|| bytes.split_to(value_bytes))?;
        rows.push(Row { key, value });
    }
    Some(rows)
}

fn continue_crc32(crc32: u32, more: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(crc32);
    hasher.update(more);
    hasher.finalize()
}
