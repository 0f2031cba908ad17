//! Keeps the best hits of a search.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use ruvector_cluster_data_node::replica::Key;

use super::Found;

/// Collects the `k` best hits, by score and then by id.
pub(super) struct Top {
    k: usize,
    /// The worst hit is on top.
    hits: BinaryHeap<Hit>,
}

struct Hit(f32, Key);

impl Top {
    pub(super) fn new(k: usize) -> Self {
        Self { k, hits: BinaryHeap::new() }
    }

    /// Whether a hit with this score may be among the best.
    pub(super) fn may_take(&self, score: f32) -> bool {
        self.hits.len() < self.k || self.hits.peek().is_some_and(|worst| score <= worst.0)
    }

    /// Whether no hit with a score above `cutoff` can be among the best.
    pub(super) fn is_settled_at(&self, cutoff: f32) -> bool {
        cutoff == f32::INFINITY || !self.may_take(cutoff.next_up())
    }

    pub(super) fn offer(&mut self, score: f32, id: &Key) {
        if self.may_take(score) {
            self.hits.push(Hit(score, id.clone()));
        }
        if self.hits.len() > self.k {
            self.hits.pop();
        }
    }

    pub(super) fn into_hits(self) -> Vec<Found> {
        let hits = self.hits.into_sorted_vec().into_iter();
        hits.map(|Hit(score, id)| Found { id: id.to_string(), score }).collect()
    }
}

impl Ord for Hit {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0).then_with(|| self.1.cmp(&other.1))
    }
}

impl PartialOrd for Hit {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Hit {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Hit {}
