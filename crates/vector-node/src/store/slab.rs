//! Holds vectors contiguously in memory, so that a scan reads at the speed of the memory.

use super::Slot;
use crate::metric::Metric;

/// The number of components per block: 256 KiB. Blocks let a slab grow and shrink without copying itself.
const BLOCK_COMPONENTS: usize = 1 << 16;

/// A scan reads this many distant parts of a block at once. A processor prefetches each of them, and stops at the end of each page
/// of memory, so that several streams are faster than one.
const STREAMS: usize = 4;

/// A dense array of vectors. Each belongs to the point in a slot.
pub(super) struct Slab {
    dimensions: usize,
    vectors_per_block: usize,
    /// All but the last one are full, and none is empty.
    blocks: Vec<Vec<f32>>,
    owners: Vec<Slot>,
}

impl Slab {
    pub(super) fn new(dimensions: usize) -> Self {
        let vectors_per_block = (BLOCK_COMPONENTS / dimensions).max(1);
        Self { dimensions, vectors_per_block, blocks: Vec::new(), owners: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.owners.len()
    }

    /// Appends a vector, and returns its index.
    pub(super) fn push(&mut self, owner: Slot, vector: &[f32]) -> usize {
        let index = self.len();
        if index.is_multiple_of(self.vectors_per_block) {
            // The first block grows gradually, so that a small shard stays small.
            let vectors = if index == 0 { 1 } else { self.vectors_per_block };
            self.blocks.push(Vec::with_capacity(vectors * self.dimensions));
        }
        self.blocks[index / self.vectors_per_block].extend_from_slice(vector);
        self.owners.push(owner);
        index
    }

    pub(super) fn last_owner(&self) -> Option<Slot> {
        self.owners.last().copied()
    }

    /// Removes the last vector, and returns it.
    fn pop(&mut self) -> Option<(Slot, Vec<f32>)> {
        let (owner, block) = (self.owners.pop()?, self.blocks.last_mut()?);
        let vector = block.split_off(block.len() - self.dimensions);
        self.blocks.pop_if(|block| block.is_empty());
        Some((owner, vector))
    }

    /// Removes the vector at `index`. If the last vector takes its place, returns that vector's owner.
    pub(super) fn swap_remove(&mut self, index: usize) -> Option<Slot> {
        let (owner, vector) = self.pop()?;
        *self.owners.get_mut(index)? = owner;
        let start = index % self.vectors_per_block * self.dimensions;
        self.blocks[index / self.vectors_per_block][start..start + self.dimensions].copy_from_slice(&vector);
        Some(owner)
    }

    pub(super) fn get(&self, index: usize) -> &[f32] {
        let start = index % self.vectors_per_block * self.dimensions;
        &self.blocks[index / self.vectors_per_block][start..start + self.dimensions]
    }

    /// Calls `visit` with the owner and the score of each vector.
    pub(super) fn scan(&self, metric: Metric, query: &[f32], mut visit: impl FnMut(Slot, f32)) {
        for (block, owners) in self.blocks.iter().zip(self.owners.chunks(self.vectors_per_block)) {
            let vector = |index: usize| &block[index * self.dimensions..][..self.dimensions];
            let stride = owners.len() / STREAMS;
            for first in 0..stride {
                let indexes: [usize; STREAMS] = std::array::from_fn(|stream| first + stream * stride);
                let scores = metric.scores(query, indexes.map(vector));
                indexes.into_iter().zip(scores).for_each(|(index, score)| visit(owners[index], score));
            }
            (stride * STREAMS..owners.len())
                .for_each(|index| visit(owners[index], metric.score(query, vector(index))));
        }
    }
}
