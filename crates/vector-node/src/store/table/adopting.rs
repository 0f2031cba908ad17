//! The changes of a table during an [adoption](crate::store::memory::adoption). Its current graph is unlinked meanwhile.

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_hnsw::Links;
use ruvector_cluster_matrix::{Matrix, Row};

use super::{Place, Table};
use crate::store::graph::{self, Claim, Graph, Quality};

impl Table {
    /// Returns a matrix without rows, for vectors like the table's.
    pub(in crate::store) fn empty_matrix(&self) -> Matrix {
        Matrix::new(self.dimensions, self.precision)
    }

    /// Returns the number of points.
    pub(in crate::store) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the graph that has good links for the most vectors.
    pub(in crate::store) fn best_graph(&self) -> Option<&Graph> {
        let all = self.graph.iter().chain(&self.retired);
        all.filter(|graph| graph.quality() == Quality::Good && graph.len() > 0)
            .max_by_key(|graph| graph.len())
    }

    /// Returns about the size of the index file, or 0 if there is no graph.
    pub(in crate::store) fn index_bytes(&self) -> u64 {
        self.best_graph().map_or(0, |graph| graph.file_bytes() + self.id_bytes)
    }

    pub(in crate::store) fn unlinked_graph(&self) -> Option<&Graph> {
        self.graph.as_ref().filter(|graph| graph.quality() == Quality::Unlinked)
    }

    /// Retires any graph, and starts an unlinked one.
    pub(in crate::store) fn start_adoption(&mut self) -> Result<(), StoreFault> {
        if self.is_rebuilding() || self.unlinked_graph().is_some() {
            return Err("this copy is rebuilding its index".into());
        }
        self.start_rebuild()?;
        self.graph = self.graph.take().map(Graph::unlinked);
        Ok(())
    }

    /// Moves a vector to the next node of the unlinked graph. Returns `None` if the table doesn't have that vector.
    pub(in crate::store) fn claim(&mut self, claim: &Claim) -> Option<()> {
        let slot = *self.slots.get(claim.id.as_ref()?)?;
        let (source, row) = (self.points[slot as usize].as_ref()?.1, self.row(slot)?);
        // A faulty file could name a point twice, or one that no graph accepts.
        let is_free = !matches!(source, Place::Outlier(_)) && !self.unlinked_graph()?.slots().contains(slot);
        if !is_free || graph::checksum(row) != claim.checksum {
            return None;
        }
        let mut copy = self.empty_matrix();
        copy.push_row(row);
        let label = self.graph.as_mut()?.push(Some(slot), copy.row(0), claim.checksum);
        self.graph_changes += 1;
        self.vacate(slot, source);
        self.set_place(slot, Place::Graph(label));
        Some(())
    }

    /// Makes the next node of the unlinked graph a tombstone.
    pub(in crate::store) fn push_tombstone(&mut self, row: Row<'_>, claim: &Claim) {
        if let Some(graph) = &mut self.graph {
            graph.push(None, row, claim.checksum);
        }
    }

    pub(in crate::store) fn finish_adoption(&mut self, links: Links, quality: Quality) {
        if let Some(graph) = &mut self.graph {
            graph.set_links(links, quality);
        }
    }
}
