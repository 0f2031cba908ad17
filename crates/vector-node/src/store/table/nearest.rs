//! Finds the nearest neighbours in a shard's in-memory table, by a scan, by a search of the HNSW graph, or by both.
//!
//! All candidates go through a [`Shortlist`], also those from the graph. So a point has the same score on every copy, whether or not
//! that copy has indexed the vector.
//!
//! A partition's vectors often lie together. If the query is far from them, a search of the graph passes through most other
//! partitions first. So it gives up after as many comparisons as the partition has points, and scans those instead.

use roaring::RoaringBitmap;
use ruvector_cluster_hnsw::prefetch;
use ruvector_cluster_matrix::Matrix;
use ruvector_cluster_protocol::hashing::Partition;

use super::shortlist::{Candidates, Shortlist};
use super::{Place, Slot, Table};
use crate::query::Search;
use crate::store::graph::{self, Graph, Label};

/// The number of candidates that a search of the graph keeps, unless the request sets `ef`.
const DEFAULT_EF: usize = 64;
/// Roughly how many vectors a search of the graph compares for each candidate that it keeps.
const COMPARISONS_PER_CANDIDATE: u64 = 20;
/// A partition is scanned unless the graph promises to be this many times as fast, so that few searches give up.
const MIN_PARTITION_SPEEDUP: u64 = 2;
/// How many scattered rows are located at a time, and how far ahead of its comparison each is prefetched.
const LOCATED_ROWS: usize = 256;
const PREFETCHED_ROWS: usize = 4;

/// Reading all rows in order is faster than looking up more than a quarter as many points.
fn is_scan_faster(points: u64, vectors: &[&Matrix]) -> bool {
    points >= vectors.iter().map(|vectors| vectors.rows() as u64).sum::<u64>() / 4
}

impl Table {
    /// Returns candidates for the `k` nearest of the points in `slots`, which are in `partition`. `query` is the prepared
    /// vector of `search`.
    pub(in crate::store) fn nearest(
        &self,
        search: &Search,
        k: usize,
        query: &[f32],
        slots: &RoaringBitmap,
        partition: Option<&Partition>,
    ) -> Candidates {
        let id_of = |slot: Slot| self.id(slot);
        let mut shortlist = Shortlist::new(query, self.metric, self.precision, k, &id_of);
        let selected = |slot: Option<Slot>| slot.filter(|slot| slots.contains(*slot));
        let are_all = slots.len() == self.slots.len() as u64;
        for graph in self.graph.iter().chain(&self.retired) {
            let matching = if are_all { graph.len() as u64 } else { slots.intersection_len(graph.slots()) };
            if let Some(labels) = self.search_graph(graph, (search, k), query, (slots, matching), partition) {
                // The nearest come first, and are likely to be scored exactly.
                labels.iter().take(k).for_each(|label| graph.prefetch_row(*label));
                let points: Vec<_> = labels
                    .into_iter()
                    .filter_map(|label| Some((graph.owner(label)?, label as usize)))
                    .collect();
                points
                    .into_iter()
                    .for_each(|(slot, index)| shortlist.offer(slot, graph.vectors().row(index)));
            } else if is_scan_faster(matching, &[graph.vectors()]) {
                shortlist.scan(graph.vectors(), |index| selected(graph.owner(index as Label)));
            } else {
                self.look_up((slots & graph.slots()).into_iter(), &mut shortlist);
            }
        }
        if is_scan_faster(slots.len(), &[self.unindexed.vectors(), self.outliers.vectors()]) {
            for slab in [&self.unindexed, &self.outliers] {
                shortlist.scan(slab.vectors(), |index| selected(Some(slab.owners()[index])));
            }
        } else {
            let is_in_graph = |slot: &Slot| matches!(self.points[*slot as usize], Some((_, Place::Graph(_))));
            self.look_up(slots.iter().filter(|slot| !is_in_graph(slot)), &mut shortlist);
        }
        shortlist.finish()
    }

    fn look_up(&self, slots: impl Iterator<Item = Slot>, shortlist: &mut Shortlist<'_>) {
        let mut rows = slots.filter_map(|slot| Some((slot, self.row(slot)?))).peekable();
        let mut located = Vec::new();
        while rows.peek().is_some() {
            located.clear();
            located.extend(rows.by_ref().take(LOCATED_ROWS));
            for (at, (slot, row)) in located.iter().enumerate() {
                if let Some((_, ahead)) = located.get(at + PREFETCHED_ROWS) {
                    let [codes, _] = ahead.memory();
                    prefetch(codes);
                }
                shortlist.offer(*slot, *row);
            }
        }
    }

    /// Returns candidates for the `k` nearest of those `slots` that are in the graph, which are `matching` many. Returns `None` if
    /// all are candidates.
    fn search_graph(
        &self,
        graph: &Graph,
        (search, k): (&Search, usize),
        query: &[f32],
        (slots, matching): (&RoaringBitmap, u64),
        partition: Option<&Partition>,
    ) -> Option<Vec<Label>> {
        let candidates = search.ef.unwrap_or(DEFAULT_EF).max(k);
        let (speedup, max_comparisons) =
            partition.map_or((1, u64::MAX), |_| (MIN_PARTITION_SPEEDUP, matching));
        // If a fraction of the points matches, a search needs that much longer to collect its candidates.
        let unfiltered_cost = candidates as u128 * u128::from(COMPARISONS_PER_CANDIDATE);
        let is_slower =
            u128::from(matching).pow(2) <= u128::from(speedup) * unfiltered_cost * graph.nodes() as u128;
        if search.exact || is_slower || !graph::accepts(self.metric, query) {
            return None;
        }
        let all_match = matching == graph.len() as u64;
        let found = graph.search(query, (k, candidates), (!all_match).then_some(slots), max_comparisons);
        // Parts of a graph may be unreachable, but `k` hits are due whenever `k` points match.
        Some(found).filter(|labels| labels.len() >= k)
    }
}
