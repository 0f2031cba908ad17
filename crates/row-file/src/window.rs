//! Reads a file at ascending offsets with few system calls, and without moving the file's shared cursor.

use std::io;

use ruvector_cluster_data_node::unstable::disk::{File, Sectors};

/// Small enough for the bytes to stay in the CPU's cache until they are verified.
const READ_AHEAD_BYTES: usize = 128 << 10;

pub(super) struct Window<'a> {
    file: &'a File,
    pub(super) file_bytes: u64,
    /// Whether any read so far has had zeros for a page that failed.
    pub(super) sectors: Sectors,
    start: u64,
    buffer: Vec<u8>,
}

impl<'a> Window<'a> {
    pub(super) fn new(file: &'a File) -> io::Result<Self> {
        Ok(Self {
            file,
            file_bytes: file.metadata()?.bytes,
            sectors: Sectors::Readable,
            start: 0,
            buffer: Vec::new(),
        })
    }

    /// Returns `count` bytes at `offset`, or fewer at the end of the file.
    pub(super) fn read(&mut self, offset: u64, count: usize) -> io::Result<&[u8]> {
        let rest = usize::try_from(self.file_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = count.min(rest);
        if offset < self.start || offset + count as u64 > self.start + self.buffer.len() as u64 {
            self.start = offset;
            self.buffer.resize(count.max(READ_AHEAD_BYTES).min(rest), 0);
            self.sectors = self.sectors.max(self.file.read_around_bad_sectors(&mut self.buffer, offset)?);
        }
        Ok(&self.buffer[(offset - self.start) as usize..][..count])
    }
}
