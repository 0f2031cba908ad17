//! Finds the nearest neighbours in a shard's in-memory table, by a scan, by a search of the HNSW graph, or by both.
//!
//! All candidates go through a [`Shortlist`], also those from the graph. So a point has the same score on every copy, whether or not
//! that copy has indexed the vector.

use roaring::RoaringBitmap;
use ruvector_cluster_matrix::Matrix;

use super::shortlist::{Candidates, Shortlist};
use super::{Place, Slot, Table};
use crate::query::Search;
use crate::store::graph::{self, Graph, Label};

/// The number of candidates that a search of the graph keeps, unless the request sets `ef`.
const DEFAULT_EF: usize = 64;
/// Roughly how many vectors a search of the graph compares for each candidate that it keeps.
const COMPARISONS_PER_CANDIDATE: u64 = 20;

/// Reading all rows in order is faster than looking up more than a quarter as many points.
fn is_scan_faster(points: u64, vectors: &[&Matrix]) -> bool {
    points >= vectors.iter().map(|vectors| vectors.rows() as u64).sum::<u64>() / 4
}

impl Table {
    /// Returns candidates for the `k` nearest of the points in `slots`. `query` is the prepared vector of `search`.
    pub(in crate::store) fn nearest(
        &self,
        search: &Search,
        k: usize,
        query: &[f32],
        slots: &RoaringBitmap,
    ) -> Candidates {
        let id_of = |slot: Slot| self.id(slot);
        let mut shortlist = Shortlist::new(query, self.metric, self.precision, k, &id_of);
        let selected = |slot: Option<Slot>| slot.filter(|slot| slots.contains(*slot));
        let are_all = slots.len() == self.slots.len() as u64;
        for graph in self.graph.iter().chain(&self.retired) {
            let matching = if are_all { graph.len() as u64 } else { slots.intersection_len(graph.slots()) };
            if let Some(labels) = self.search_graph(graph, (search, k), query, (slots, matching)) {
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
        slots
            .filter_map(|slot| Some((slot, self.row(slot)?)))
            .for_each(|(slot, row)| shortlist.offer(slot, row));
    }

    /// Returns candidates for the `k` nearest of those `slots` that are in the graph, which are `matching` many. Returns `None` if
    /// all are candidates.
    fn search_graph(
        &self,
        graph: &Graph,
        (search, k): (&Search, usize),
        query: &[f32],
        (slots, matching): (&RoaringBitmap, u64),
    ) -> Option<Vec<Label>> {
        let candidates = search.ef.unwrap_or(DEFAULT_EF).max(k);
        // If a fraction of the points matches, a search needs that much longer to collect its candidates.
        let unfiltered_cost = candidates as u128 * u128::from(COMPARISONS_PER_CANDIDATE);
        let is_slower = u128::from(matching).pow(2) <= unfiltered_cost * graph.nodes() as u128;
        if search.exact || is_slower || !graph::accepts(self.metric, query) {
            return None;
        }
        let all_match = matching == graph.len() as u64;
        let found = graph.search(query, (k, candidates), (!all_match).then_some(slots));
        // Parts of a graph may be unreachable, but `k` hits are due whenever `k` points match.
        Some(found).filter(|labels| labels.len() >= k)
    }
}
