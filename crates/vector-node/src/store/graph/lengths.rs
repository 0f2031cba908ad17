//! Orders a graph's vectors by length, for the dot product.
//!
//! The longest vectors are the best hits of most queries. But they are far from all others, so few links lead
//! to them. A search therefore also checks them directly.

use std::collections::BTreeSet;

use super::Slot;
use crate::metric;

/// A search of a large graph compares about as many vectors.
const MAX_CHECKED: usize = 1_024;
/// A vector is long if it exceeds the geometric mean by this factor. So normalized vectors need no checks.
const LONG_FACTOR: f64 = 1.1;

#[derive(Default)]
pub(super) struct Lengths {
    /// The bits of each length, which have the same order as the length.
    sorted: BTreeSet<(u32, Slot)>,
    sum_of_logarithms: f64,
}

pub(super) fn length(vector: &[f32]) -> f32 {
    metric::squared_length(vector).sqrt()
}

impl Lengths {
    pub(super) fn insert(&mut self, owner: Slot, length: f32) {
        self.sorted.insert((length.to_bits(), owner));
        self.sum_of_logarithms += f64::from(length).ln();
    }

    pub(super) fn remove(&mut self, owner: Slot, length: f32) {
        self.sorted.remove(&(length.to_bits(), owner));
        self.sum_of_logarithms -= f64::from(length).ln();
    }

    /// Returns the owners of the longest vectors whose product with `query` could exceed `product`.
    pub(super) fn longest(&self, query: &[f32], product: f32) -> impl Iterator<Item = Slot> {
        let mean = (self.sum_of_logarithms / self.sorted.len().max(1) as f64).exp();
        // No product exceeds that of the two lengths.
        let least = (product / length(query)).max((LONG_FACTOR * mean) as f32);
        let longest = self.sorted.iter().rev().take((4 * self.sorted.len().isqrt()).min(MAX_CHECKED));
        longest.take_while(move |(bits, _)| f32::from_bits(*bits) > least).map(|(_, owner)| *owner)
    }
}
