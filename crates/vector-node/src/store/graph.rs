//! Holds one shard's HNSW index. The *graph* has the links between its nodes, and the vectors that it indexes, so each vector is in
//! memory once. A node's *label* is the number of its vector's row.
//!
//! A graph only grows. A removed vector stays as a *tombstone*, which searches pass through but never
//! return. usearch could give its node to a new vector, but doesn't repair the links that led through that
//! node, so other vectors would become unreachable. Instead, the table replaces a graph with many tombstones.
//!
//! Links are chosen by Euclidean distance, whatever the metric. The dot product would round the distances
//! between similar vectors to ties, and link only to the longest vectors.
//! - For cosine, all vectors have unit length, so the Euclidean distance gives the same order.
//! - For the dot product, a vector's length counts as one more component (see [`LENGTH_WEIGHT`]). A search
//!   follows the links by the dot product.
//!
//! If a graph held many equal vectors, they would link only to each other, and a search that reached them could not leave. So a
//! graph accepts only a few duplicates of a vector. Further duplicates stay outside the graph, where searches scan them.

mod file;
mod lengths;

use std::cell::Cell;
use std::collections::HashMap;

use roaring::RoaringBitmap;
use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_data_node::replica::Key;
pub(super) use ruvector_cluster_hnsw::Label;
use ruvector_cluster_hnsw::{CONNECTIVITY, Links, Query, Space, prefetch};
use ruvector_cluster_matrix::{Matrix, Measure, Precision, Row};

use super::Slot;
use crate::metric::{self, Metric};
pub(super) use file::{Received, Saved};
use lengths::Lengths;

/// The factor of the extra component for the dot product. Without that component, the nearest neighbours of a
/// long vector are short ones, so few links lead to the long vectors, which are the best hits. On
/// synthetic data, both 1.5 and 6 gave a lower recall.
const LENGTH_WEIGHT: f32 = 3.5;
/// The largest squared length for which no distance overflows an `f32`. usearch can't order infinite distances.
const MAX_SQUARED_LENGTH: f32 = f32::MAX / (8.0 + LENGTH_WEIGHT * LENGTH_WEIGHT);
/// The smallest squared length for cosine and the dot product. It excludes the zero vector, and products that underflow.
const MIN_SQUARED_LENGTH: f32 = 1e-24;
/// The maximum number of equal vectors, so that most of their links lead elsewhere.
const MAX_EQUAL: usize = CONNECTIVITY.div_ceil(4);

/// How well a graph's links serve searches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quality {
    Good,
    /// They can hide vectors, so the graph has to be rebuilt. An older version chose them, or the vector of a tombstone is unknown.
    Poor,
    /// The graph gets them all at once, later ([`super::memory::adoption`]). Searches scan it meanwhile.
    Unlinked,
}

/// Identifies the vector of a node in another graph.
pub(super) struct Claim {
    /// `None` for a tombstone.
    pub(super) id: Option<Key>,
    pub(super) checksum: u32,
}

/// An HNSW index, and the owners of its vectors.
pub(super) struct Graph {
    links: Links,
    /// By label.
    vectors: Matrix,
    /// By label. `None` for a tombstone.
    owners: Vec<Option<Slot>>,
    /// By label.
    checksums: Vec<u32>,
    /// The labels from this one on wait for [`Graph::link`].
    linked: Label,
    /// All of `owners`.
    slots: RoaringBitmap,
    /// The number of vectors with each [`checksum`], including tombstones.
    equal: HashMap<u32, u8>,
    /// Only for the dot product.
    lengths: Option<Lengths>,
    quality: Quality,
}

/// Whether a vector can be added to a graph, or be the query of a search in it.
pub(super) fn accepts(metric: Metric, vector: &[f32]) -> bool {
    let least = if metric == Metric::Euclidean { 0.0 } else { MIN_SQUARED_LENGTH };
    (least..=MAX_SQUARED_LENGTH).contains(&metric::squared_length(vector))
}

pub(super) fn checksum(row: Row<'_>) -> u32 {
    // Adding 0 turns -0 into 0.
    let components: Vec<[u8; 4]> =
        row.decode().into_iter().map(|component| (component + 0.0).to_le_bytes()).collect();
    crc32fast::hash(components.as_flattened())
}

impl Graph {
    pub(super) fn new(dimensions: usize, metric: Metric, precision: Precision) -> Result<Self, StoreFault> {
        Ok(Self::of_tombstones(Links::new()?, Matrix::new(dimensions, precision), Vec::new(), metric))
    }

    /// Makes an empty graph wait for [`Graph::set_links`].
    pub(super) fn unlinked(self) -> Self {
        Self { quality: Quality::Unlinked, ..self }
    }

    fn of_tombstones(links: Links, vectors: Matrix, checksums: Vec<u32>, metric: Metric) -> Self {
        let (nodes, slots, equal) =
            (vectors.rows(), RoaringBitmap::new(), HashMap::with_capacity(vectors.rows()));
        let lengths = (metric == Metric::Dot).then(|| Lengths::of(&vectors));
        Self {
            links,
            vectors,
            owners: vec![None; nodes],
            checksums,
            linked: nodes as Label,
            slots,
            equal,
            lengths,
            quality: Quality::Good,
        }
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

    /// Returns the vectors and tombstones, by label.
    pub(super) fn vectors(&self) -> &Matrix {
        &self.vectors
    }

    /// Starts to load a whole vector into the processor's cache.
    pub(super) fn prefetch_row(&self, label: Label) {
        self.vectors.row(label as usize).memory().into_iter().for_each(prefetch);
    }

    /// Returns `None` for a tombstone.
    pub(super) fn owner(&self, label: Label) -> Option<Slot> {
        *self.owners.get(label as usize)?
    }

    pub(super) fn quality(&self) -> Quality {
        self.quality
    }

    pub(super) fn links(&self) -> &Links {
        &self.links
    }

    /// Describes the nodes, by label. `id_of` returns the id of a slot's point.
    pub(super) fn claims(&self, id_of: impl Fn(Slot) -> Key) -> Vec<Claim> {
        let nodes = self.owners.iter().zip(&self.checksums);
        nodes.map(|(owner, checksum)| Claim { id: owner.map(&id_of), checksum: *checksum }).collect()
    }

    /// Tombstones cost memory and search time. At a quarter, a rebuild indexes three vectors for each one.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.quality == Quality::Poor || self.nodes() - self.len() > self.nodes() / 4
    }

    pub(super) fn is_mostly_tombstones(&self) -> bool {
        self.nodes() - self.len() > self.len()
    }

    /// Returns how many of `threads` [`Graph::link`] would use.
    pub(super) fn usable_threads(&self, threads: usize) -> usize {
        self.links.usable_threads(threads)
    }

    /// Makes room for `more` vectors.
    pub(super) fn reserve(&mut self, more: usize) -> Result<(), StoreFault> {
        Label::try_from(self.nodes() + more)?;
        self.links.reserve(more)
    }

    fn count_equal(&mut self, label: Label) {
        let count = self.equal.entry(self.checksums[label as usize]).or_default();
        *count = count.saturating_add(1);
    }

    /// Called once for each node, when it has its vector.
    fn set_owner(&mut self, label: Label, owner: Option<Slot>) {
        self.owners[label as usize] = owner;
        if let Some(owner) = owner {
            self.slots.insert(owner);
        }
        if let Some(lengths) = &mut self.lengths {
            lengths.insert(label, self.vectors.row(label as usize));
            if owner.is_none() {
                lengths.remove(label);
            }
        }
        self.count_equal(label);
    }

    /// Adds a vector, unless the graph has too many like it. Searches find it only after [`Graph::link`].
    pub(super) fn add(&mut self, owner: Slot, row: Row<'_>) -> Option<Label> {
        let checksum = checksum(row);
        let is_rare = self.equal.get(&checksum).is_none_or(|count| usize::from(*count) < MAX_EQUAL);
        is_rare.then(|| self.push(Some(owner), row, checksum))
    }

    /// Adds a vector or a tombstone, without links.
    pub(super) fn push(&mut self, owner: Option<Slot>, row: Row<'_>, checksum: u32) -> Label {
        let label = self.nodes() as Label;
        self.vectors.push_row(row);
        self.owners.push(None);
        self.checksums.push(checksum);
        self.set_owner(label, owner);
        label
    }

    /// Links the added vectors, on up to `threads` threads. Returns those that failed, which the caller must remove.
    pub(super) fn link(&mut self, threads: usize) -> Vec<(Label, StoreFault)> {
        let (vectors, lengths, end) = (&self.vectors, self.lengths.as_ref(), self.nodes() as Label);
        let distance = |one: Label, other: Label| distance(vectors, lengths, one, other);
        self.links.insert(std::mem::replace(&mut self.linked, end)..end, threads, &distance)
    }

    /// Gives an unlinked graph the links of all its nodes.
    pub(super) fn set_links(&mut self, links: Links, quality: Quality) {
        (self.links, self.linked, self.quality) = (links, self.nodes() as Label, quality);
    }

    pub(super) fn remove(&mut self, label: Label) {
        let Some(owner) = self.owners[label as usize].take() else { return };
        self.slots.remove(owner);
        self.lengths.iter_mut().for_each(|lengths| lengths.remove(label));
    }

    /// Returns candidates for the `k` nearest vectors whose owners are in `allowed`, if that is given: approximately the `count`
    /// nearest, and any long ones that may be nearer. Returns fewer than `k` only if it can't reach more.
    /// Returns none if that takes `max_comparisons` or more.
    pub(super) fn search(
        &self,
        query: &[f32],
        (k, count): (usize, usize),
        allowed: Option<&RoaringBitmap>,
        max_comparisons: u64,
    ) -> Vec<Label> {
        let walk = Walk {
            graph: self,
            query,
            allowed,
            allows_all: allowed.is_none() && self.len() == self.nodes(),
            comparisons_left: Cell::new(max_comparisons),
        };
        let nearest = self.links.search(count, &walk);
        if walk.gives_up() {
            return Vec::new();
        }
        let mut labels: Vec<Label> = nearest.iter().map(|(label, _)| *label).collect();
        if let Some((lengths, (_, kth))) = self.lengths.as_ref().zip(nearest.get(k.saturating_sub(1))) {
            labels.extend(lengths.longest(query, -kth).filter(|label| walk.allows(*label)));
            labels.sort_unstable();
            labels.dedup();
        }
        labels
    }
}

/// Returns the distance by which links are chosen.
fn distance(vectors: &Matrix, lengths: Option<&Lengths>, one: Label, other: Label) -> f32 {
    let extra = lengths.map_or(0.0, |lengths| LENGTH_WEIGHT * (lengths.get(one) - lengths.get(other)));
    vectors.row(one as usize).squared_distance(vectors.row(other as usize)) + extra * extra
}

impl Space for Graph {
    fn prepare(&self, label: Label) {
        let [codes, _] = self.vectors.row(label as usize).memory();
        prefetch(codes);
    }

    fn distance(&self, one: Label, other: Label) -> f32 {
        distance(&self.vectors, self.lengths.as_ref(), one, other)
    }
}

/// One search of a graph.
struct Walk<'a> {
    graph: &'a Graph,
    query: &'a [f32],
    allowed: Option<&'a RoaringBitmap>,
    /// Saves looking up the owners, which is one more wait for memory.
    allows_all: bool,
    comparisons_left: Cell<u64>,
}

impl Query for Walk<'_> {
    fn prepare(&self, label: Label) {
        if self.graph.lengths.is_some() { self.graph.prefetch_row(label) } else { self.graph.prepare(label) }
    }

    fn distance(&self, label: Label) -> f32 {
        self.comparisons_left.set(self.comparisons_left.get().saturating_sub(1));
        let row = self.graph.vectors.row(label as usize);
        match self.graph.lengths {
            Some(_) => -Measure::Dot.of_row(self.query, row),
            None => row.squared_distance_to(self.query),
        }
    }

    fn gives_up(&self) -> bool {
        self.comparisons_left.get() == 0
    }

    fn allows(&self, label: Label) -> bool {
        let is_allowed = |slot: Slot| self.allowed.is_none_or(|slots| slots.contains(slot));
        self.allows_all || self.graph.owner(label).is_some_and(is_allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::vector::Encoded;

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
        let mut graph = Graph::new(16, Metric::Euclidean, Precision::F32).unwrap();
        let add = |graph: &mut Graph, slot: Slot, vector: &[f32]| {
            graph.reserve(1).unwrap();
            let label =
                graph.add(slot, Encoded::of(vector, Metric::Euclidean, Precision::F32).row()).unwrap();
            assert!(graph.link(1).is_empty());
            label
        };
        let mut labels: Vec<Label> =
            (0..).zip(&vectors).map(|(slot, vector)| add(&mut graph, slot, vector)).collect();
        for first in (0..500).step_by(25) {
            (first..first + 25).for_each(|n| graph.remove(labels[n]));
            for n in (first..first + 25).rev() {
                vectors[n][0] += 1.0;
                labels[n] = add(&mut graph, n as Slot, &vectors[n]);
            }
        }
        let nearest = |vector: &[f32]| graph.owner(graph.search(vector, (1, 64), None, u64::MAX)[0]);
        let missed = (0..).zip(&vectors).filter(|(slot, vector)| nearest(*vector) != Some(*slot));
        assert_eq!((missed.count(), graph.len()), (0, 3_000));
        assert!(
            graph.search(&vectors[0], (1, 64), None, 100).is_empty(),
            "an unfinished search has no result"
        );
    }
}
