//! Wraps one shard's HNSW index, which the library usearch implements. The *graph* holds the vectors that it indexes, so each
//! vector is in memory once. The graph identifies each vector by a number, its *label*.
//!
//! usearch's methods take `&self`, but not all of them may run concurrently. Here, every change takes `&mut self`.
//!
//! A removed vector stays in the graph as a waypoint that searches never return, until a new vector takes over its graph node.
//! The links that led to the old vector then lead somewhere else, which lowers the recall. So searches keep more candidates in
//! such a graph.
//!
//! A vector next to a removed one, such as its own earlier version, may link to little else, and become unreachable once that
//! node is reused. So it takes over that node itself. usearch reuses the node that it removed first, so it learns of a removal
//! only when the node is reused.
//!
//! If a graph held many equal vectors, they would link only to each other, and a search that reached them could not leave. So a
//! graph accepts only a few duplicates of a vector. Further duplicates stay outside the graph, where searches scan them.

mod file;

use std::collections::hash_map::{Entry, HashMap};
use std::num::NonZeroUsize;

use roaring::RoaringBitmap;
use ruvector_cluster_data_node::node::StoreFault;
use usearch::{Index, IndexOptions, MetricKind, ScalarKind};

use super::Slot;
use crate::metric::{self, Metric};
pub(super) use file::Saved;

/// The number of links per vector on the upper levels, called M in the HNSW paper. The lowest level has twice as many.
const CONNECTIVITY: usize = 16;
/// The number of candidates for a new vector's links, called efConstruction in the paper.
const EXPANSION_ADD: usize = 128;
/// The number of candidates in the search for a removed vector next to a new one.
const EXPANSION_REUSE: usize = 32;
/// The largest squared length for which no distance overflows an `f32`. usearch can't order infinite distances.
const MAX_SQUARED_LENGTH: f32 = f32::MAX / 8.0;
/// The smallest squared length for the dot product. usearch subtracts a product from 1, which rounds smaller ones away.
const MIN_SQUARED_LENGTH_FOR_DOT: f32 = 1e-5;
/// The maximum number of equal vectors, so that most of their links lead elsewhere.
const MAX_EQUAL: usize = CONNECTIVITY / 4;

pub(super) type Label = u32;

/// An HNSW index, and the owners of its vectors.
pub(super) struct Graph {
    index: Index,
    /// By label. `None` for a label in `free`.
    owners: Vec<Option<Slot>>,
    free: RoaringBitmap,
    /// How many vectors took over the node of a removed one.
    reused: usize,
    /// The number of owned vectors with each [`checksum`].
    equal: HashMap<u32, u8>,
}

/// Whether a vector can be added to a graph, or be the query of a search in it.
pub(super) fn accepts(metric: Metric, vector: &[f32]) -> bool {
    let least = if metric == Metric::Dot { MIN_SQUARED_LENGTH_FOR_DOT } else { 0.0 };
    (least..=MAX_SQUARED_LENGTH).contains(&metric::squared_length(vector))
}

fn checksum(vector: &[f32]) -> u32 {
    let components: Vec<[u8; 4]> = vector.iter().map(|component| component.to_le_bytes()).collect();
    crc32fast::hash(components.as_flattened())
}

impl Graph {
    pub(super) fn new(dimensions: usize, metric: Metric) -> Result<Self, StoreFault> {
        let index = Index::new(&IndexOptions {
            dimensions,
            metric: match metric {
                Metric::Euclidean => MetricKind::L2sq,
                // The vectors of the cosine metric have unit length.
                Metric::Cosine | Metric::Dot => MetricKind::IP,
            },
            quantization: ScalarKind::F32,
            connectivity: CONNECTIVITY,
            expansion_add: EXPANSION_ADD,
            // A search keeps at least as many candidates as it returns, so each search can choose their number.
            expansion_search: 1,
            multi: false,
        })?;
        Ok(Self { index, owners: Vec::new(), free: RoaringBitmap::new(), reused: 0, equal: HashMap::new() })
    }

    /// Returns the number of vectors.
    pub(super) fn len(&self) -> usize {
        self.owners.len() - self.free.len() as usize
    }

    /// Returns the number of vectors, including the removed ones that searches still pass through.
    pub(super) fn nodes(&self) -> usize {
        self.owners.len()
    }

    /// Makes room for `nodes` vectors, and for one search on each core.
    fn reserve(&mut self, nodes: usize) -> Result<(), StoreFault> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Ok(self.index.reserve_capacity_and_threads(nodes, cores)?)
    }

    /// Whether the graph has too many vectors like this one to take another.
    pub(super) fn has_enough_of(&self, vector: &[f32]) -> bool {
        self.equal.get(&checksum(vector)).is_some_and(|count| usize::from(*count) >= MAX_EQUAL)
    }

    fn set_owner(&mut self, label: Label, owner: Slot, vector: &[f32]) {
        self.owners[label as usize] = Some(owner);
        let count = self.equal.entry(checksum(vector)).or_default();
        *count = count.saturating_add(1);
    }

    pub(super) fn add(&mut self, owner: Slot, vector: &[f32]) -> Result<Label, StoreFault> {
        let label = if let Some(any) = self.free.max() {
            let nearest = self
                .index
                .search(vector, EXPANSION_REUSE)?
                .keys
                .first()
                .and_then(|key| Label::try_from(*key).ok());
            let label = nearest.filter(|label| self.free.contains(*label)).unwrap_or(any);
            self.index.remove(label.into())?;
            self.reused += 1;
            label
        } else {
            if self.nodes() >= self.index.capacity() {
                self.reserve(self.nodes() + self.nodes() / 4 + 1_024)?;
            }
            let label = self.nodes().try_into()?;
            self.free.insert(label);
            self.owners.push(None);
            label
        };
        self.index.add(label.into(), vector)?;
        self.free.remove(label);
        self.set_owner(label, owner, vector);
        Ok(label)
    }

    pub(super) fn remove(&mut self, label: Label) {
        let mut vector = vec![0.0; self.index.dimensions()];
        if self.owners[label as usize].take().is_some()
            && self.read(label, &mut vector)
            && let Entry::Occupied(mut count) = self.equal.entry(checksum(&vector))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.free.insert(label);
    }

    /// Copies a vector into `buffer`. Returns false if the graph has none with this label.
    pub(super) fn read(&self, label: Label, buffer: &mut [f32]) -> bool {
        matches!(self.index.get(label.into(), buffer), Ok(1))
    }

    /// Returns the owners and distances of approximately the `count` or more nearest vectors that `allows` accepts, nearest first.
    pub(super) fn search(
        &self,
        query: &[f32],
        count: usize,
        allows: impl Fn(Slot) -> bool,
    ) -> Result<Vec<(Slot, f32)>, StoreFault> {
        let count = count + count * self.reused.min(self.nodes()) / self.nodes().max(1);
        let matches =
            self.index.filtered_search(query, count, |label| self.owner(label).is_some_and(&allows))?;
        let hits = matches.keys.into_iter().zip(matches.distances);
        Ok(hits.filter_map(|(label, distance)| Some((self.owner(label)?, distance))).collect())
    }

    /// Returns the owners of about `count` nearest vectors by usearch's arithmetic, nearest first. Ties are in no particular order.
    pub(super) fn scan(&self, query: &[f32], count: usize) -> Result<Vec<Slot>, StoreFault> {
        let matches =
            self.index.exact_search(query, (count * self.nodes() / self.len().max(1)).min(self.nodes()))?;
        Ok(matches.keys.into_iter().filter_map(|label| self.owner(label)).collect())
    }

    fn owner(&self, label: u64) -> Option<Slot> {
        *self.owners.get(usize::try_from(label).ok()?)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slightly_changed_vectors_stay_reachable() {
        let mut seed = 1_u64;
        let mut random = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 54) as f32
        };
        let mut vectors: Vec<[f32; 16]> = (0..3_000).map(|_| std::array::from_fn(|_| random())).collect();
        // The change then moves a vector away from all others, as noise does in many dimensions.
        vectors.iter_mut().for_each(|vector| vector[0] = 0.0);
        let mut graph = Graph::new(16, Metric::Euclidean).unwrap();
        let mut labels: Vec<Label> =
            (0..).zip(&vectors).map(|(slot, vector)| graph.add(slot, vector).unwrap()).collect();
        for first in (0..500).step_by(25) {
            (first..first + 25).for_each(|n| graph.remove(labels[n]));
            for n in (first..first + 25).rev() {
                vectors[n][0] += 1.0;
                labels[n] = graph.add(n as Slot, &vectors[n]).unwrap();
            }
        }
        let missed = (0..)
            .zip(&vectors)
            .filter(|(slot, vector)| graph.search(*vector, 64, |_| true).unwrap()[0].0 != *slot);
        assert_eq!((missed.count(), graph.nodes()), (0, 3_000));
    }
}
