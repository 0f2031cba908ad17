//! Holds the vectors that are in no graph, without gaps, so that a scan reads at the speed of the memory.

use ruvector_cluster_matrix::{Matrix, Precision, Row};

use super::Slot;

/// A dense array of vectors. Each belongs to the point in a slot.
pub(super) struct Slab {
    vectors: Matrix,
    owners: Vec<Slot>,
}

impl Slab {
    pub(super) fn new(dimensions: usize, precision: Precision) -> Self {
        Self { vectors: Matrix::new(dimensions, precision), owners: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.owners.len()
    }

    pub(super) fn vectors(&self) -> &Matrix {
        &self.vectors
    }

    /// Returns the owner of each row of [`Slab::vectors`].
    pub(super) fn owners(&self) -> &[Slot] {
        &self.owners
    }

    /// Appends a vector, and returns its index.
    pub(super) fn push(&mut self, owner: Slot, row: Row<'_>) -> u32 {
        self.vectors.push_row(row);
        self.owners.push(owner);
        // There are fewer than 2^32 slots.
        (self.len() - 1) as u32
    }

    /// Removes the vector at `index`. If the last vector takes its place, returns that vector's owner.
    pub(super) fn swap_remove(&mut self, index: u32) -> Option<Slot> {
        self.vectors.swap_remove(index as usize);
        self.owners.swap_remove(index as usize);
        self.owners.get(index as usize).copied()
    }
}
