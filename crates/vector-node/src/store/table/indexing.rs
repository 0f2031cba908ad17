//! Moves a table's vectors into its HNSW graph, a few at a time, and rebuilds that graph.
//!
//! A *rebuild* retires the graph, and starts an empty one. New vectors go to the new graph, and the vectors
//! of the retired graph follow. They leave tombstones there, so the retired graph keeps its links and its
//! recall. Searches cover both graphs. The retired graph is dropped with its last vector.

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_matrix::Matrix;

use super::{Place, Slot, Table};
use crate::store::graph::{self, Graph, Quality};

impl Table {
    /// Returns how many vectors are in no graph yet. A shard gets a graph once it has `threshold` vectors.
    pub(in crate::store) fn backlog(&self, threshold: usize) -> usize {
        let waiting = self.unindexed.len();
        if self.graph.is_some() || waiting >= threshold { waiting } else { 0 }
    }

    /// Returns how many vectors are in a retired graph, or in one without good links.
    pub(in crate::store) fn to_reindex(&self) -> usize {
        let unfit = self.graph.iter().filter(|graph| graph.quality() != Quality::Good);
        unfit.chain(&self.retired).map(Graph::len).sum()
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
        let previous = self.graph.replace(Graph::new(self.dimensions, self.metric, self.precision)?);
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
        self.unindexed.owners().last().copied().filter(|_| !is_overdue).or_else(|| {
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

    /// Moves vectors into the graph, or to the outliers, and links them on up to `threads` threads, each of which gets up to
    /// `per_thread`. Returns their number.
    pub(in crate::store) fn index_some(
        &mut self,
        per_thread: usize,
        threads: usize,
    ) -> Result<usize, StoreFault> {
        if self.next_to_index().is_none() {
            return Ok(0);
        }
        let graph = match &mut self.graph {
            Some(graph) => graph,
            none => none.insert(Graph::new(self.dimensions, self.metric, self.precision)?),
        };
        let most = per_thread * graph.usable_threads(threads);
        graph.reserve(most)?;
        let moved = (0..most).map_while(|_| self.move_next()).count();
        let mut result = Ok(moved);
        for (label, error) in self.graph.as_mut().map(|graph| graph.link(threads)).unwrap_or_default() {
            // No search of the graph would find this vector.
            if let Some(graph) = &self.graph
                && let Some(slot) = graph.owner(label)
            {
                let index = self.unindexed.push(slot, graph.vectors().row(label as usize));
                self.vacate(slot, Place::Graph(label));
                self.set_place(slot, Place::Unindexed(index));
            }
            result = Err(error);
        }
        result
    }

    /// Moves one vector, without linking it. Returns `None` if there is none to move.
    fn move_next(&mut self) -> Option<()> {
        let slot = self.next_to_index()?;
        let (source, mut copy) =
            (self.points[slot as usize].as_ref()?.1, Matrix::new(self.dimensions, self.precision));
        copy.push_row(self.row(slot)?);
        // A legacy graph may have vectors that a new one doesn't accept.
        let fits =
            matches!(source, Place::Unindexed(_)) || graph::accepts(self.metric, &copy.row(0).decode());
        let target = match self.graph.as_mut().filter(|_| fits).and_then(|graph| graph.add(slot, copy.row(0)))
        {
            Some(label) => {
                self.graph_changes += 1;
                Place::Graph(label)
            }
            None => Place::Outlier(self.outliers.push(slot, copy.row(0))),
        };
        self.vacate(slot, source);
        self.set_place(slot, target);
        Some(())
    }

    /// Returns the graph, unless it should not replace the saved one. Poor links would pass for good
    /// ones. Early in a rebuild, the file of the retired graph leaves fewer vectors to scan after a restart.
    pub(in crate::store) fn graph_to_save(&self) -> Option<&Graph> {
        self.graph
            .as_ref()
            .filter(|graph| graph.quality() == Quality::Good && graph.len() >= self.to_reindex())
    }

    pub(in crate::store) fn graph_changes(&self) -> u64 {
        self.graph_changes
    }
}
