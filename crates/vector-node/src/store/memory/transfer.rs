//! Passes an index between the copies of a shard, and from a shard to its halves.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use ruvector_cluster_data_node::node::StoreFault;

use super::adoption::{self, Inheritance};
use super::{Graph, Indexing, Memory};

/// This many steps take about as long as the turn of a shard that indexes its vectors.
const STEPS_PER_TURN: usize = 32;
/// A copy is warm if searches scan at most one of this many vectors. A saved index may lack as many.
const WARM_POINTS_PER_SCANNED: u64 = 100;

impl Memory {
    pub(in crate::store) fn has_index(&self) -> bool {
        self.indexing.is_some()
    }

    /// Returns the vectors that the index lacks, or 0 if they slow searches down only a little. Scanning `few` takes as long as a
    /// search of the graph.
    pub(in crate::store) fn cold_rows(&self, few: usize) -> Option<u64> {
        let status = &self.indexing.as_ref()?.status;
        let tolerated = (status.points.load(Ordering::Relaxed) / WARM_POINTS_PER_SCANNED).max(few as u64);
        let scanned = status.scanned.load(Ordering::Relaxed);
        Some(if scanned > tolerated { scanned } else { 0 })
    }

    pub(in crate::store) fn index_bytes(&self) -> u64 {
        self.indexing.as_ref().map_or(0, |indexing| indexing.status.file_bytes.load(Ordering::Relaxed))
    }

    /// Returns about the size of the index file once the index has all points.
    pub(in crate::store) fn expected_index_bytes(&self, dimensions: usize) -> u64 {
        let Some(indexing) = &self.indexing else { return 0 };
        let points = indexing.status.points.load(Ordering::Relaxed);
        let to_index = if points >= indexing.threshold as u64 { points } else { 0 };
        self.index_bytes().max(to_index * Graph::point_file_bytes(dimensions))
    }

    /// The node's counts follow with the next change of the table.
    pub(in crate::store) fn defer_index(&self, is_deferred: bool) {
        if let Some(indexing) = &self.indexing {
            indexing.status.is_deferred.store(is_deferred, Ordering::Relaxed);
        }
    }

    /// Returns the index file, after saving it if it is outdated. Returns `None` if the file would lack most vectors, since
    /// another copy may have a better one.
    pub(in crate::store) fn export_index(&self) -> Option<PathBuf> {
        let Indexing { file, status, saves, .. } =
            self.indexing.as_ref().filter(|_| self.index_bytes() > 0)?;
        if file.exists() {
            self.save()
        } else {
            self.save_if(|_, _, _| true)
        }
        let saved_changes = saves.lock().saved_changes;
        let lacking = self.read().graph_changes() - saved_changes + status.scanned.load(Ordering::Relaxed);
        (lacking <= status.points.load(Ordering::Relaxed) / 2).then(|| file.clone())
    }

    pub(in crate::store) fn import_index(&self, path: &Path) -> Result<(), StoreFault> {
        let indexing = self.indexing.as_ref().ok_or("this copy has no index")?;
        let _building = indexing.building.lock();
        let outdated = adoption::import(self, path)?;
        // The file describes the new graph, which saves writing it. If a power failure tears it, its checksum fails.
        let mut saves = indexing.saves.lock();
        if !saves.is_closed && std::fs::rename(path, &indexing.file).is_ok() {
            saves.saved_changes = self.read().graph_changes().saturating_sub(outdated);
        }
        Ok(())
    }

    /// Has the indexer derive this shard's graph from that of `parent`, if this shard is large enough for one.
    pub(in crate::store) fn inherit_index(&self, parent: &Self) {
        let Some(indexing) = self.indexing.as_ref().filter(|_| self.backlog() > 0) else { return };
        let mut building = indexing.building.lock();
        match Inheritance::start(self, parent) {
            Ok(Some(inheritance)) => {
                indexing.status.to_inherit.store(inheritance.remaining() as u64, Ordering::Relaxed);
                *building = Some(inheritance);
            }
            Ok(None) => {}
            Err(error) => {
                let file = indexing.file.display();
                tracing::warn!(%file, %error, "cannot derive an index, so it is built from the vectors");
            }
        }
    }

    /// Runs one turn of the indexer during an inheritance.
    pub(super) fn inherit_some(
        &self,
        indexing: &Indexing,
        inheritance: &mut Option<Inheritance>,
    ) -> Result<bool, StoreFault> {
        (0..STEPS_PER_TURN).try_for_each(|_| Inheritance::advance(inheritance, self))?;
        let remaining = inheritance.as_ref().map_or(0, Inheritance::remaining);
        indexing.status.to_inherit.store(remaining as u64, Ordering::Relaxed);
        Ok(true)
    }
}
