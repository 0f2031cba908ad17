//! Moves a table's vectors into its HNSW graph, one at a time, and rebuilds that graph.
//!
//! A *rebuild* retires the graph, and starts an empty one. New vectors go to the new graph, and the vectors
//! of the retired graph follow. They leave tombstones there, so the retired graph keeps its links and its
//! recall. Searches cover both graphs. The retired graph is dropped with its last vector.

use ruvector_cluster_data_node::node::StoreFault;

use super::{Place, Slot, Table};
use crate::store::graph::{self, Graph};

impl Table {
    /// Returns how many vectors are in no graph yet. A shard gets a graph once it has `threshold` vectors.
    pub(in crate::store) fn backlog(&self, threshold: usize) -> usize {
        let waiting = self.unindexed.len();
        if self.graph.is_some() || waiting >= threshold { waiting } else { 0 }
    }

    /// Returns how many vectors are in a retired or legacy graph.
    pub(in crate::store) fn to_reindex(&self) -> usize {
        self.graph.iter().filter(|graph| graph.is_legacy()).chain(&self.retired).map(Graph::len).sum()
    }

    /// Returns how many vectors the indexer is done with, including the outliers.
    pub(in crate::store) fn indexed(&self) -> usize {
        if self.graph.is_some() { self.slots.len() - self.unindexed.len() - self.to_reindex() } else { 0 }
    }

    pub(in crate::store) fn is_rebuilding(&self) -> bool {
        self.retired.is_some()
    }

    /// If a rebuild should start, returns the number of vectors that it has to move.
    pub(in crate::store) fn due_rebuild(&self) -> Option<usize> {
        self.graph.as_ref().filter(|graph| graph.needs_rebuild() && !self.is_rebuilding()).map(Graph::len)
    }

    /// Retires the graph. Panics during a rebuild.
    pub(in crate::store) fn start_rebuild(&mut self) -> Result<(), StoreFault> {
        assert!(!self.is_rebuilding(), "the retired graph still has vectors");
        let previous = self.graph.replace(Graph::new(self.dimensions, self.metric)?);
        self.retired = previous.filter(|graph| !graph.slots().is_empty());
        // Even an empty graph has to replace the saved one.
        self.graph_changes += 1;
        Ok(())
    }

    /// Returns the point whose vector is indexed next.
    fn next_to_index(&self) -> Option<Slot> {
        // Searches scan new vectors, so those come first. But a graph that is overdue for a rebuild takes
        // none, or else constant overwrites could grow it without bound.
        let is_overdue = self.graph.as_ref().is_some_and(Graph::is_mostly_tombstones);
        self.unindexed.last_owner().filter(|_| !is_overdue).or_else(|| {
            // Adjacent slots often hold similar vectors. A shuffled order links such groups to each other.
            let slots = self.retired.as_ref()?.slots();
            let rank = u64::from(crc32fast::hash(&slots.len().to_le_bytes())).checked_rem(slots.len())?;
            slots.select(rank as u32)
        })
    }

    /// Whether the indexer has work here.
    pub(in crate::store) fn can_index(&self, threshold: usize) -> bool {
        self.is_rebuilding() || (self.backlog(threshold) > 0 && self.next_to_index().is_some())
    }

    /// Moves one vector into the graph, or to the outliers. Returns false if there is none to move.
    pub(in crate::store) fn index_one(&mut self) -> Result<bool, StoreFault> {
        let Some(slot) = self.next_to_index() else { return Ok(false) };
        let vector = self.vector(slot, &mut Vec::new()).map(<[f32]>::to_vec);
        let (Some(vector), &Some((_, source))) = (vector, &self.points[slot as usize]) else {
            return Err("a point has no vector in memory".into());
        };
        let graph = match &mut self.graph {
            Some(graph) => graph,
            none => none.insert(Graph::new(self.dimensions, self.metric)?),
        };
        // A legacy graph may have vectors that a new one doesn't accept.
        let target = if graph.has_enough_of(&vector) || !graph::accepts(self.metric, &vector) {
            Place::Outlier(self.outliers.push(slot, &vector))
        } else {
            let label = graph.add(slot, &vector)?;
            self.graph_changes += 1;
            Place::Graph(label)
        };
        self.vacate(slot, source);
        self.set_place(slot, target);
        Ok(true)
    }

    /// Returns the graph, unless it should not replace the saved one. A legacy graph would pass for a current
    /// one. Early in a rebuild, the file of the retired graph leaves fewer vectors to scan after a restart.
    pub(in crate::store) fn graph_to_save(&self) -> Option<&Graph> {
        self.graph.as_ref().filter(|graph| !graph.is_legacy() && graph.len() >= self.to_reindex())
    }

    pub(in crate::store) fn graph_changes(&self) -> u64 {
        self.graph_changes
    }
}
