//! The table of shards in the client's cached shard map. Each shard has one 32-byte entry (a *row*), and the rows are stored in
//! copy-on-write chunks.
//!
//! A row refers to a node by its index in the [node table](super::node_table). A chunk holds [`CHUNK`] rows. Changing a row
//! clones only the chunk that contains the row. All other chunks stay shared with the previous map.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ids::Epoch;

/// Rows per chunk. A change copies 32 KiB, and 1,000,000 shards need 977 pointers.
pub(super) const CHUNK: usize = 1_024;

/// Copies that are stored inline in a row: enough for replication factor 4 plus a migration target.
const INLINE: usize = 5;

/// Maximum number of copies in a row. Control nodes accept a replication factor of at most 7.
pub(super) const MAX_COPIES: usize = 255;

/// One copy of a shard: its node's index and its in-sync flag, packed into one integer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CopyEntry(u32);

impl CopyEntry {
    pub(super) fn new(node_index: u32, in_sync: bool) -> Self {
        Self(node_index << 1 | u32::from(in_sync))
    }

    /// Returns the node's index in the node table.
    pub(super) fn node_index(self) -> u32 {
        self.0 >> 1
    }

    pub(super) fn is_in_sync(self) -> bool {
        self.0 & 1 == 1
    }
}

/// The fields of a row other than its list of copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) epoch: Epoch,
    /// Number of copies. They are ordered: primary, replicas, then other in-sync nodes (the target of a move that is finishing).
    pub(super) copies: u8,
    /// Number of copies that are the primary or a replica.
    pub(super) full: u8,
    pub(super) has_primary: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Row {
    epoch: Epoch,
    inline: [CopyEntry; INLINE],
    copies: u8,
    full: u8,
    has_primary: bool,
}

impl Row {
    fn new(head: Head) -> Self {
        let Head { epoch, copies, full, has_primary } = head;
        Self { epoch, inline: [CopyEntry::default(); INLINE], copies, full, has_primary }
    }

    fn head(&self) -> Head {
        let Self { epoch, copies, full, has_primary, inline: _ } = *self;
        Head { epoch, copies, full, has_primary }
    }
}

/// The shard table. Clones share memory.
#[derive(Clone, Debug)]
pub(super) struct Rows {
    /// A lookup risks one cache miss, for the row. The table of chunks takes only 16 KB for 1,000,000 shards.
    chunks: Arc<[Arc<[Row]>]>,
    /// Overflow storage for the rare rows with more than [`INLINE`] copies.
    wide: Arc<BTreeMap<usize, Box<[CopyEntry]>>>,
}

impl Rows {
    /// Creates `count` empty rows.
    pub(super) fn new(count: usize) -> Self {
        let chunk = |at: usize| Arc::from(vec![Row::default(); CHUNK.min(count - at * CHUNK)]);
        Self { chunks: (0..count.div_ceil(CHUNK)).map(chunk).collect(), wide: Arc::default() }
    }

    /// Appends an empty row.
    pub(super) fn push(&mut self) {
        let mut chunks = self.chunks.to_vec();
        let last = chunks.pop_if(|chunk| chunk.len() < CHUNK).unwrap_or_default();
        chunks.push(last.iter().copied().chain([Row::default()]).collect());
        self.chunks = chunks.into();
    }

    /// Returns a shard's row.
    #[inline]
    pub(super) fn get(&self, shard: usize) -> Option<(Head, &[CopyEntry])> {
        let row = self.chunks.get(shard / CHUNK)?.get(shard % CHUNK)?;
        match row.inline.get(..usize::from(row.copies)) {
            Some(copies) => Some((row.head(), copies)),
            None => Some((row.head(), self.wide.get(&shard)?)),
        }
    }

    /// Replaces a row, first copying its chunk if that is shared. Ignores a shard that does not exist.
    pub(super) fn set(&mut self, shard: usize, head: Head, copies: &[CopyEntry]) {
        let chunk = Arc::make_mut(&mut self.chunks).get_mut(shard / CHUNK);
        let Some(row) = chunk.and_then(|chunk| Arc::make_mut(chunk).get_mut(shard % CHUNK)) else { return };
        *row = Row::new(head);
        match row.inline.get_mut(..copies.len()) {
            Some(inline) => {
                inline.copy_from_slice(copies);
                if self.wide.contains_key(&shard) {
                    Arc::make_mut(&mut self.wide).remove(&shard);
                }
            }
            None => {
                Arc::make_mut(&mut self.wide).insert(shard, copies.into());
            }
        }
    }

    /// Returns the size in bytes, excluding allocator overhead.
    pub(super) fn bytes(&self) -> usize {
        let counts = 2 * size_of::<usize>();
        let chunks: usize = self.chunks.iter().map(|chunk| size_of_val::<[Row]>(chunk) + counts).sum();
        let wide: usize = self.wide.values().map(|copies| size_of_val::<[CopyEntry]>(copies)).sum();
        let nodes = self.wide.len() * size_of::<(usize, Box<[CopyEntry]>)>() * 3 / 2;
        self.chunks.len() * size_of::<Arc<[Row]>>() + chunks + wide + nodes
    }

    /// Counts the chunks that are not shared with `other`.
    #[cfg(test)]
    pub(super) fn unshared(&self, other: &Self) -> usize {
        self.chunks.iter().zip(&*other.chunks).filter(|(a, b)| !Arc::ptr_eq(a, b)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_32_bytes() {
        assert_eq!(size_of::<Row>(), 32);
    }

    #[test]
    fn overflow_storage_is_freed_when_row_shrinks() {
        let mut rows = Rows::new(CHUNK + 1);
        let copies: Vec<CopyEntry> =
            (0..9).map(|node_index| CopyEntry::new(node_index, node_index % 2 == 0)).collect();
        let head = |count: usize| Head { copies: u8::try_from(count).unwrap(), ..Head::default() };
        for at in [3, CHUNK] {
            rows.set(at, head(9), &copies);
            assert_eq!(rows.get(at), Some((head(9), &copies[..])));
            rows.set(at, head(7), &copies[..7]);
            assert_eq!(rows.get(at), Some((head(7), &copies[..7])));
            rows.set(at, head(2), &copies[..2]);
            assert_eq!(rows.get(at), Some((head(2), &copies[..2])));
        }
        assert!(rows.wide.is_empty());
        assert_eq!(rows.get(CHUNK + 1), None);
    }
}
