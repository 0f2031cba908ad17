//! Combines the page writes of a redb transaction into a few large writes.
//!
//! redb writes each page with a system call of its own, and writes it again whenever it is evicted from redb's write cache. That
//! cache is a tenth of the read cache, which must stay small. This buffer takes memory only until the transaction's sync.
//!
//! A crash loses only writes that were not synced, which redb must expect of any file.

use std::collections::BTreeMap;
use std::io;

use parking_lot::RwLock;
use redb::StorageBackend;

/// redb's page size. Larger pages are multiples of it.
const PAGE_BYTES: usize = 4_096;
/// The buffer is written out when it has this many pages: 1 MiB.
const MAX_PAGES: usize = 256;

/// Pages by their offset in the file.
type Pages = BTreeMap<u64, Vec<u8>>;

/// A file, and the pages that have not been written to it yet.
#[derive(Debug)]
pub(super) struct WriteBuffer<F> {
    file: F,
    pending: RwLock<Pages>,
}

impl<F: StorageBackend> WriteBuffer<F> {
    pub(super) fn new(file: F) -> Self {
        Self { file, pending: RwLock::default() }
    }

    /// Writes each run of adjacent pages with one call. Reads continue meanwhile. After a failure, all pages stay pending.
    fn flush(&self) -> io::Result<()> {
        let mut pending = self.pending.upgradable_read();
        let pages: Vec<_> = pending.iter().collect();
        for run in pages.chunk_by(|(left, _), (right, _)| *left + PAGE_BYTES as u64 == **right) {
            let parts: Vec<&[u8]> = run.iter().map(|(_, page)| page.as_slice()).collect();
            self.file.write(*run[0].0, &parts.concat())?;
        }
        pending.with_upgraded(Pages::clear);
        Ok(())
    }
}

impl<F: StorageBackend> StorageBackend for WriteBuffer<F> {
    fn len(&self) -> io::Result<u64> {
        self.flush()?;
        self.file.len()
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let pending = self.pending.read();
        if let Some(bytes) = pending.get(&offset).and_then(|page| page.get(..len)) {
            return Ok(bytes.to_vec());
        }
        let first_page = offset - offset % PAGE_BYTES as u64;
        let overlaps = pending.range(first_page..offset + len as u64).next().is_some();
        drop(pending);
        if overlaps {
            self.flush()?;
        }
        self.file.read(offset, len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.flush()?;
        self.file.set_len(len)
    }

    fn sync_data(&self, eventual: bool) -> io::Result<()> {
        self.flush()?;
        self.file.sync_data(eventual)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let is_whole_pages =
            offset.is_multiple_of(PAGE_BYTES as u64) && data.len().is_multiple_of(PAGE_BYTES);
        if !is_whole_pages || data.len() >= MAX_PAGES * PAGE_BYTES {
            self.flush()?;
            return self.file.write(offset, data);
        }
        let mut pending = self.pending.write();
        pending.extend((offset..).step_by(PAGE_BYTES).zip(data.chunks(PAGE_BYTES).map(<[u8]>::to_vec)));
        let is_full = pending.len() >= MAX_PAGES;
        drop(pending);
        if is_full { self.flush() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;

    fn buffer(bytes: usize) -> WriteBuffer<InMemoryBackend> {
        let buffer = WriteBuffer::new(InMemoryBackend::new());
        buffer.set_len(bytes as u64).unwrap();
        buffer
    }

    /// Mostly a multiple of the page size.
    fn up_to(pages: usize) -> impl Strategy<Value = usize> {
        prop_oneof![4 => (0..=pages).prop_map(|count| count * PAGE_BYTES), 1 => 0..pages * PAGE_BYTES]
    }

    proptest! {
        #[test]
        fn reads_and_the_synced_file_have_all_writes(
            steps in prop::collection::vec((up_to(8), up_to(2), any::<Option<u8>>()), 0..40),
        ) {
            let mut model = vec![0; 10 * PAGE_BYTES];
            let buffer = buffer(model.len());
            for (offset, len, written) in steps {
                let range = &mut model[offset..offset + len];
                if let Some(byte) = written {
                    range.fill(byte);
                    buffer.write(offset as u64, range).unwrap();
                } else {
                    prop_assert!(buffer.read(offset as u64, len).unwrap() == range);
                }
            }
            buffer.sync_data(false).unwrap();
            prop_assert!(buffer.file.read(0, model.len()).unwrap() == model);
        }
    }

    #[test]
    fn failed_write_fails_every_later_sync() {
        let buffer = buffer(0);
        buffer.write(0, &[1; PAGE_BYTES]).unwrap();
        assert!(buffer.sync_data(false).is_err() && buffer.sync_data(false).is_err());
    }

    #[test]
    fn memory_is_bounded() {
        let buffer = buffer(2 * MAX_PAGES * PAGE_BYTES);
        for page in 0..2 * MAX_PAGES {
            buffer.write((page * PAGE_BYTES) as u64, &[1; PAGE_BYTES]).unwrap();
            assert!(buffer.pending.read().len() < MAX_PAGES);
        }
    }
}
