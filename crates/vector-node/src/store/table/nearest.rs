//! Finds the nearest neighbours in a shard's in-memory table, by a scan, by a search of the HNSW graph, or by both.
//!
//! Every score comes from [`Metric::score`](crate::metric::Metric::score), also for hits from the graph. So a point has the same
//! score on every copy, whether or not that copy has indexed the vector.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use roaring::RoaringBitmap;
use ruvector_cluster_data_node::replica::Key;

use super::{Place, Slot, Table};
use crate::query::Search;
use crate::store::Found;
use crate::store::graph::{self, Graph};

/// The number of candidates that a search of the graph keeps, unless the request sets `ef`.
const DEFAULT_EF: usize = 64;
/// Roughly how many vectors a search of the graph compares for each candidate that it keeps.
const COMPARISONS_PER_CANDIDATE: u64 = 20;

/// The hits beyond `k` that are taken from the graph, because usearch rounds differently and may order close hits differently.
const EXTRA_CANDIDATES: usize = 8;
/// The relative difference of two scores above which rounding doesn't change their order.
const ROUNDING: f32 = 1e-4;

/// Collects the `k` best hits, by score and then by id.
pub(in crate::store) struct Top {
    k: usize,
    /// The worst hit is on top.
    hits: BinaryHeap<Hit>,
}

struct Hit(f32, Key);

impl Top {
    pub(in crate::store) fn new(k: usize) -> Self {
        Self { k, hits: BinaryHeap::new() }
    }

    /// Whether a hit with this score may be among the best.
    fn may_take(&self, score: f32) -> bool {
        self.hits.len() < self.k || self.hits.peek().is_some_and(|worst| score <= worst.0)
    }

    pub(in crate::store) fn offer(&mut self, score: f32, id: &Key) {
        if self.may_take(score) {
            self.hits.push(Hit(score, id.clone()));
        }
        if self.hits.len() > self.k {
            self.hits.pop();
        }
    }

    pub(in crate::store) fn into_hits(self) -> Vec<Found> {
        let hits = self.hits.into_sorted_vec().into_iter();
        hits.map(|Hit(score, id)| Found { id: id.to_string(), score }).collect()
    }
}

impl Table {
    /// Offers the nearest of the points in `slots` to `top`. `query` is the prepared vector of `search`.
    pub(in crate::store) fn nearest(
        &self,
        search: &Search,
        query: &[f32],
        slots: &RoaringBitmap,
        top: &mut Top,
    ) {
        let scanned = (self.unindexed.len() + self.outliers.len()) as u64;
        let mut offer = |slot: Slot, score: f32| {
            if top.may_take(score) && slots.contains(slot) {
                top.offer(score, self.id(slot));
            }
        };
        let mut buffer = Vec::new();
        let mut look_up = |slot: Slot| {
            self.vector(slot, &mut buffer)
                .into_iter()
                .for_each(|vector| offer(slot, self.metric.score(query, vector)))
        };
        let is_in_graph = |slot: &Slot| matches!(self.points[*slot as usize], Some((_, Place::Graph(_))));
        for graph in self.graph.iter().chain(&self.retired) {
            match self.search_graph(graph, search, query, slots) {
                Some(nearest) => nearest.into_iter().for_each(&mut look_up),
                None => (slots & graph.slots()).into_iter().for_each(&mut look_up),
            }
        }
        // Reading all of a slab in order is faster than looking up more than a quarter as many points.
        if slots.len() < scanned / 4 {
            slots.iter().filter(|slot| !is_in_graph(slot)).for_each(look_up);
        } else {
            self.unindexed.scan(self.metric, query, &mut offer);
            self.outliers.scan(self.metric, query, offer);
        }
    }

    /// Returns candidates for the nearest of those `slots` that are in the graph. Returns `None` if all are candidates.
    fn search_graph(
        &self,
        graph: &Graph,
        search: &Search,
        query: &[f32],
        slots: &RoaringBitmap,
    ) -> Option<Vec<Slot>> {
        if !graph::accepts(self.metric, query) {
            return None;
        }
        let candidates = search.ef.unwrap_or(DEFAULT_EF).max(search.k);
        // If a fraction of the points matches, a search needs that much longer to collect its candidates.
        let matching = u128::from(slots.intersection_len(graph.slots()));
        let unfiltered_cost = candidates as u128 * u128::from(COMPARISONS_PER_CANDIDATE);
        if search.exact || matching * matching <= unfiltered_cost * graph.nodes() as u128 {
            return self.scan_graph(graph, search.k, query, slots);
        }
        let found = graph.search(query, candidates, |slot| slots.contains(slot));
        let found = found
            .inspect_err(|error| tracing::debug!(%error, "cannot search the index, so the shard is scanned"));
        // Parts of a graph may be unreachable, but `k` hits are due whenever `k` points match.
        let nearest = found.ok().filter(|nearest| nearest.len() >= search.k)?;
        let kth = nearest[..search.k].last().map(|(_, distance)| *distance);
        let is_wanted = |(rank, (_, distance)): &(usize, (Slot, f32))| {
            *rank < search.k + EXTRA_CANDIDATES || Some(*distance) == kth
        };
        let wanted = nearest.into_iter().enumerate().take_while(is_wanted).map(|(_, (slot, _))| slot);
        let longest = kth.into_iter().flat_map(|kth| graph.longest(query, kth));
        let mut candidates: Vec<Slot> = wanted.chain(longest.filter(|slot| slots.contains(*slot))).collect();
        candidates.sort_unstable();
        candidates.dedup();
        Some(candidates)
    }

    /// Returns candidates that include the `k` nearest of those `slots` that are in the graph. usearch scans its vectors twice as
    /// fast as it hands them out, but without a filter and without an order of ties. Returns `None` if that rules it out.
    fn scan_graph(&self, graph: &Graph, k: usize, query: &[f32], slots: &RoaringBitmap) -> Option<Vec<Slot>> {
        let (matching, all) = (usize::try_from(slots.intersection_len(graph.slots())).ok()?, graph.len());
        // usearch would also scan and rank the tombstones.
        if matching <= all / 2 || graph.is_mostly_tombstones() {
            return None;
        }
        let mut nearest = graph.scan(query, (k + EXTRA_CANDIDATES) * (2 * all / matching - 1)).ok()?;
        nearest.retain(|slot| slots.contains(*slot));
        let mut buffer = Vec::new();
        let mut score = |slot: &Slot| Some(self.metric.score(query, self.vector(*slot, &mut buffer)?));
        let (kth, last) = (score(nearest.get(k.checked_sub(1)?)?)?, score(nearest.last()?)?);
        // usearch's distance for the dot product is 1 minus it, so its rounding errors are at least those of 1.
        (last - kth > ROUNDING * kth.abs().max(1.0)).then_some(nearest)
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
