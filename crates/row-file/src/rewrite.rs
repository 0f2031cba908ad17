//! Reclaims the space of outdated records, by copying the current ones to a new file in short steps.
//!
//! Writes continue between the steps. They go to the old file, and join the queue of records to copy. Once the
//! queue is empty, a rename replaces the old file. So the file at the path has all rows at any time, and a
//! crash only leaves a partial new file, which the next open removes.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use ruvector_cluster_data_node::node::{Row, Space, StoreFault};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::unstable::disk;

use super::index::Location;
use super::record::{FIXED_BYTES, HEADER_BYTES, Kind, Record};
use super::{RowFile, Writer};

/// The bytes that are copied with one write, exceeded by at most one record.
const BATCH_BYTES: usize = 4 << 20;
/// A step copies one batch, and this multiple of what was written since the last step. So a rewrite ends
/// under any load, before the old file has grown by a third of the rows' size.
const PACE: usize = 4;

pub(super) struct Rewrite {
    target: RowFile,
    /// The keys to copy, each with the offset of its record, or `None` for a removal.
    queue: VecDeque<(Key, Option<u64>)>,
    /// The bytes that were written since the last step.
    written_bytes: usize,
}

pub(super) fn target_path(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

impl Rewrite {
    fn start(source: &RowFile) -> Result<Self, StoreFault> {
        let path = target_path(&source.path);
        disk::remove(&path)?;
        let rows = source.state.read().index.by_offset();
        let queue = rows.into_iter().map(|(key, at)| (key, Some(at.offset))).collect();
        Ok(Self { target: RowFile::open(&path)?, queue, written_bytes: 0 })
    }

    /// Queues a record that was appended to the old file.
    pub(super) fn follow(&mut self, record: &Record<'_>, at: Location) {
        self.written_bytes += at.record_bytes(record.key);
        self.queue.push_back((record.key.clone(), (record.kind == Kind::Put).then_some(at.offset)));
    }

    fn copy_batch(&mut self, source: &RowFile) -> Result<(), StoreFault> {
        let (mut put, mut remove, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some((key, offset)) = self.queue.pop_front()
        {
            bytes += FIXED_BYTES + key.len();
            match source.locate(&key) {
                Some((committed, at)) if Some(at.offset) == offset => {
                    bytes += at.value_bytes as usize;
                    put.push(Row { value: committed.read(&key, at)?, key, position: at.position });
                }
                None if self.target.locate(&key).is_some() => remove.push(key),
                // A later entry has the key's current record, or the key was removed before it was copied.
                Some(_) | None => {}
            }
        }
        self.target.write(&put, &remove)
    }
}

impl RowFile {
    /// Returns how the file's space is used.
    pub fn space(&self) -> Space {
        let state = self.state.read();
        let live_bytes = HEADER_BYTES + state.index.live_bytes();
        let garbage_bytes =
            if self.damage.is_some() { 0 } else { state.committed.end.saturating_sub(live_bytes) };
        Space::new(live_bytes, garbage_bytes, state.moved_bytes)
    }

    /// Starts or continues a rewrite. Returns whether it has more steps. An error cancels it.
    ///
    /// # Errors
    /// If the file is damaged, or the new one can't be written.
    pub fn reclaim(&self) -> Result<bool, StoreFault> {
        let stepped = self.step(&mut self.writer.lock());
        stepped.inspect_err(|_| self.cancel_reclaim())
    }

    /// Abandons a rewrite, and frees its space.
    pub fn cancel_reclaim(&self) {
        let mut writer = self.writer.lock();
        writer.rewrite = None;
        self.state.write().moved_bytes = 0;
        // If this fails, the next rewrite or open removes the file.
        disk::remove(&target_path(&self.path)).ok();
    }

    fn step(&self, writer: &mut Writer) -> Result<bool, StoreFault> {
        // The new file would look intact, although it may lack rows or have outdated ones.
        if let Some(damage) = self.damage() {
            return Err(damage.into());
        }
        let old = self.writable(writer)?;
        let mut rewrite = match writer.rewrite.take() {
            Some(rewrite) => rewrite,
            None => Box::new(Rewrite::start(self)?),
        };
        for _ in 0..=std::mem::take(&mut rewrite.written_bytes) * PACE / BATCH_BYTES {
            rewrite.copy_batch(self)?;
        }
        if !rewrite.queue.is_empty() {
            self.state.write().moved_bytes = rewrite.target.space().live_bytes;
            writer.rewrite = Some(rewrite);
            return Ok(true);
        }
        disk::rename(&rewrite.target.path, &self.path)?;
        let mut state = rewrite.target.state.into_inner();
        state.replaced_bytes = self.state.read().replaced_bytes + old.end;
        // The old index and file are released after the lock.
        std::mem::swap(&mut *self.state.write(), &mut state);
        // Unless the rename is durable, a crash would lose later writes.
        disk::sync_parent(&self.path).inspect_err(|_| writer.has_failed = true)?;
        Ok(false)
    }
}
