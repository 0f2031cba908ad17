//! Orders a graph's vectors by length, for the dot product.
//!
//! The longest vectors are the best hits of most queries. But they are far from all others, so few links lead
//! to them. A search therefore also checks them directly.

use std::collections::BTreeSet;

use ruvector_cluster_matrix::{Matrix, Row};

use super::Label;
use crate::metric;

/// A search of a large graph compares about as many vectors.
const MAX_CHECKED: usize = 1_024;
/// A vector is long if it exceeds the geometric mean by this factor. So normalized vectors need no checks.
const LONG_FACTOR: f64 = 1.1;

pub(super) struct Lengths {
    /// By label, including tombstones.
    all: Vec<f32>,
    /// Without tombstones. The bits of a length have the same order as the length.
    sorted: BTreeSet<(u32, Label)>,
    sum_of_logarithms: f64,
}

fn length(vector: &[f32]) -> f32 {
    // The logarithm of 0 would ruin the sum.
    metric::squared_length(vector).sqrt().max(f32::MIN_POSITIVE)
}

impl Lengths {
    /// Takes all rows as tombstones.
    pub(super) fn of(vectors: &Matrix) -> Self {
        let all = (0..vectors.rows()).map(|index| length(&vectors.row(index).decode())).collect();
        Self { all, sorted: BTreeSet::new(), sum_of_logarithms: 0.0 }
    }

    pub(super) fn get(&self, label: Label) -> f32 {
        self.all[label as usize]
    }

    /// Adds the vector of the next label, or of a tombstone.
    pub(super) fn insert(&mut self, label: Label, row: Row<'_>) {
        let length = length(&row.decode());
        match self.all.get_mut(label as usize) {
            Some(tombstone) => *tombstone = length,
            None => self.all.push(length),
        }
        self.sorted.insert((length.to_bits(), label));
        self.sum_of_logarithms += f64::from(length).ln();
    }

    pub(super) fn remove(&mut self, label: Label) {
        self.sorted.remove(&(self.get(label).to_bits(), label));
        self.sum_of_logarithms -= f64::from(self.get(label)).ln();
    }

    /// Returns the longest vectors whose product with `query` could exceed `product`.
    pub(super) fn longest(&self, query: &[f32], product: f32) -> impl Iterator<Item = Label> {
        let mean = (self.sum_of_logarithms / self.sorted.len().max(1) as f64).exp();
        // No product exceeds that of the two lengths.
        let least = (product / length(query)).max((LONG_FACTOR * mean) as f32);
        let longest = self.sorted.iter().rev().take((4 * self.sorted.len().isqrt()).min(MAX_CHECKED));
        longest.take_while(move |(bits, _)| f32::from_bits(*bits) > least).map(|(_, label)| *label)
    }
}
