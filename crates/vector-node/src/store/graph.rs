//! Wraps one shard's HNSW index, which the library usearch implements. The *graph* holds the vectors that it indexes, so each
//! vector is in memory once. The graph identifies each vector by a number, its *label*.
//!
//! usearch's methods take `&self`, but not all of them may run concurrently. Here, every change takes `&mut self`.
//!
//! A graph only grows. A removed vector stays as a *tombstone*, which searches pass through but never
//! return. usearch could give its node to a new vector, but doesn't repair the links that led through that
//! node, so other vectors would become unreachable. Instead, the table replaces a graph with many tombstones.
//!
//! Links are chosen by Euclidean distance, whatever the metric. usearch's alternative, 1 minus the dot
//! product, rounds the distances between similar vectors to ties, and links only to the longest vectors.
//! - For cosine, all vectors have unit length, so the Euclidean distance gives the same order.
//! - For the dot product, each vector gets its length as one more component (see [`LENGTH_WEIGHT`]). A search
//!   follows the links by the dot product, with a query that has 0 there.
//!
//! If a graph held many equal vectors, they would link only to each other, and a search that reached them could not leave. So a
//! graph accepts only a few duplicates of a vector. Further duplicates stay outside the graph, where searches scan them.

mod file;
mod lengths;

use std::borrow::Cow;
use std::collections::HashMap;
use std::num::NonZeroUsize;

use roaring::RoaringBitmap;
use ruvector_cluster_data_node::node::StoreFault;
use usearch::{Index, IndexOptions, MetricKind, ScalarKind};

use super::Slot;
use crate::metric::{self, Metric};
pub(super) use file::Saved;
use lengths::{Lengths, length};

/// The number of links per vector on the upper levels, called M in the HNSW paper. The lowest level has twice as many.
const CONNECTIVITY: usize = 16;
/// The number of candidates for a new vector's links, called efConstruction in the paper.
const EXPANSION_ADD: usize = 128;
/// The factor of the extra component for the dot product. Without that component, the nearest neighbours of a
/// long vector are short ones, so few links lead to the long vectors, which are the best hits. On
/// synthetic data, both 1.5 and 6 gave a lower recall.
const LENGTH_WEIGHT: f32 = 3.5;
/// The largest squared length for which no distance overflows an `f32`. usearch can't order infinite distances.
const MAX_SQUARED_LENGTH: f32 = f32::MAX / (8.0 + LENGTH_WEIGHT * LENGTH_WEIGHT);
/// The smallest squared length for the dot product. usearch subtracts a product from 1, which rounds smaller ones away.
const MIN_SQUARED_LENGTH_FOR_DOT: f32 = 1e-5;
/// The maximum number of equal vectors, so that most of their links lead elsewhere.
const MAX_EQUAL: usize = CONNECTIVITY / 4;

pub(super) type Label = u32;

/// An HNSW index, and the owners of its vectors.
pub(super) struct Graph {
    index: Index,
    dimensions: usize,
    /// By label. `None` for a tombstone.
    owners: Vec<Option<Slot>>,
    /// All of `owners`.
    slots: RoaringBitmap,
    /// The number of vectors with each [`checksum`], including tombstones.
    equal: HashMap<u32, u8>,
    /// Only for the dot product.
    lengths: Option<Lengths>,
    /// An older version chose the links, in a way that can hide vectors.
    is_legacy: bool,
}

/// Whether a vector can be added to a graph, or be the query of a search in it.
pub(super) fn accepts(metric: Metric, vector: &[f32]) -> bool {
    let least = match metric {
        Metric::Euclidean => 0.0,
        // The zero vector is the only one that can't be scaled to unit length.
        Metric::Cosine => f32::MIN_POSITIVE,
        Metric::Dot => MIN_SQUARED_LENGTH_FOR_DOT,
    };
    (least..=MAX_SQUARED_LENGTH).contains(&metric::squared_length(vector))
}

fn checksum(vector: &[f32]) -> u32 {
    // Adding 0 turns -0 into 0.
    let components: Vec<[u8; 4]> = vector.iter().map(|component| (component + 0.0).to_le_bytes()).collect();
    crc32fast::hash(components.as_flattened())
}

impl Graph {
    pub(super) fn new(dimensions: usize, metric: Metric) -> Result<Self, StoreFault> {
        let (components, kind) = match metric {
            Metric::Euclidean | Metric::Cosine => (dimensions, MetricKind::L2sq),
            Metric::Dot => (dimensions + 1, MetricKind::IP),
        };
        let index = Index::new(&IndexOptions {
            dimensions: components,
            metric: kind,
            quantization: ScalarKind::F32,
            connectivity: CONNECTIVITY,
            expansion_add: EXPANSION_ADD,
            // A search keeps at least as many candidates as it returns, so each search can choose their number.
            expansion_search: 1,
            multi: false,
        })?;
        let (owners, slots, equal) = Default::default();
        let lengths = (metric == Metric::Dot).then(Lengths::default);
        Ok(Self { index, dimensions, owners, slots, equal, lengths, is_legacy: false })
    }

    /// Returns the number of vectors.
    pub(super) fn len(&self) -> usize {
        self.slots.len() as usize
    }

    /// Returns the number of vectors and tombstones.
    pub(super) fn nodes(&self) -> usize {
        self.owners.len()
    }

    /// Returns the owners of the vectors.
    pub(super) fn slots(&self) -> &RoaringBitmap {
        &self.slots
    }

    pub(super) fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Tombstones cost memory and search time. At a quarter, a rebuild indexes three vectors for each one.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.is_legacy || self.nodes() - self.len() > self.nodes() / 4
    }

    pub(super) fn is_mostly_tombstones(&self) -> bool {
        self.nodes() - self.len() > self.len()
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

    fn count_equal(&mut self, vector: &[f32]) {
        let count = self.equal.entry(checksum(vector)).or_default();
        *count = count.saturating_add(1);
    }

    fn set_owner(&mut self, label: Label, owner: Slot, vector: &[f32]) {
        self.owners[label as usize] = Some(owner);
        self.slots.insert(owner);
        self.lengths.iter_mut().for_each(|lengths| lengths.insert(owner, length(vector)));
        self.count_equal(vector);
    }

    /// Appends the extra component, if this graph has one: `weight` times the vector's length.
    fn extended<'v>(&self, vector: &'v [f32], weight: f32) -> Cow<'v, [f32]> {
        if self.index.dimensions() == self.dimensions {
            return vector.into();
        }
        [vector, &[weight * length(vector)]].concat().into()
    }

    pub(super) fn add(&mut self, owner: Slot, vector: &[f32]) -> Result<Label, StoreFault> {
        if self.nodes() >= self.index.capacity() {
            self.reserve(self.nodes() + self.nodes() / 4 + 1_024)?;
        }
        let label = Label::try_from(self.nodes())?;
        // A failed call may leave a node behind, so its label is not used again.
        self.owners.push(None);
        let search_kind = self.index.metric_kind();
        self.index.change_metric_kind(MetricKind::L2sq)?;
        let added = self.index.add(label.into(), &self.extended(vector, LENGTH_WEIGHT));
        self.index.change_metric_kind(search_kind)?;
        added?;
        self.set_owner(label, owner, vector);
        Ok(label)
    }

    pub(super) fn remove(&mut self, label: Label) {
        let Some(owner) = self.owners[label as usize].take() else { return };
        self.slots.remove(owner);
        if self.lengths.is_some()
            && let Some(length) = self.read(label, &mut Vec::new()).map(length)
        {
            self.lengths.iter_mut().for_each(|lengths| lengths.remove(owner, length));
        }
    }

    /// Copies a vector into `buffer`. Returns `None` if the graph has none with this label.
    pub(super) fn read<'b>(&self, label: Label, buffer: &'b mut Vec<f32>) -> Option<&'b [f32]> {
        buffer.resize(self.index.dimensions(), 0.0);
        let found = self.index.get(label.into(), buffer).ok()?;
        (found == 1).then_some(&buffer[..self.dimensions])
    }

    /// Returns the owners and distances of approximately the `count` or more nearest vectors that `allows` accepts, nearest first.
    pub(super) fn search(
        &self,
        query: &[f32],
        count: usize,
        allows: impl Fn(Slot) -> bool,
    ) -> Result<Vec<(Slot, f32)>, StoreFault> {
        let query = self.extended(query, 0.0);
        let matches =
            self.index.filtered_search(&query, count, |label| self.owner(label).is_some_and(&allows))?;
        let hits = matches.keys.into_iter().zip(matches.distances);
        Ok(hits.filter_map(|(label, distance)| Some((self.owner(label)?, distance))).collect())
    }

    /// Returns the owners of long vectors that a search may miss although they are within `distance`.
    pub(super) fn longest(&self, query: &[f32], distance: f32) -> impl Iterator<Item = Slot> {
        self.lengths.iter().flat_map(move |lengths| lengths.longest(query, 1.0 - distance))
    }

    /// Returns the owners of about `count` nearest vectors by usearch's arithmetic, nearest first. Ties are in no particular order.
    pub(super) fn scan(&self, query: &[f32], count: usize) -> Result<Vec<Slot>, StoreFault> {
        let with_tombstones = (count * self.nodes() / self.len().max(1)).min(self.nodes());
        let matches = self.index.exact_search(&self.extended(query, 0.0), with_tombstones)?;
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
        assert_eq!((missed.count(), graph.len()), (0, 3_000));
    }
}
