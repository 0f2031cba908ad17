//! Compares indexed and exact searches with a brute-force search of the acknowledged vectors.

use std::collections::BTreeSet;

use anyhow::Result;
use ruvector_cluster_witness::vectors::SearchResults;
use serde_json::json;

use super::SHAPE;
use crate::client::NEIGHBOURS;
use crate::keys::vector_of;
use crate::testbed::Testbed;

/// Queries per measurement. They have the distribution of the stored vectors, but are not among them.
const QUERIES: usize = 100;
/// Squared distances within this factor count as equal, because the nodes round differently.
const TIE: f32 = 1.000_01;

/// The totals of some measurements.
#[derive(Debug, Default)]
pub(super) struct Recall {
    queries: usize,
    /// The true neighbours that indexed searches returned.
    found: usize,
    /// The true neighbours that exact searches did not return.
    pub(super) lost: usize,
    /// The hits that a search of either kind returned again.
    pub(super) duplicates: usize,
}

impl Recall {
    /// Returns the recall of the indexed searches.
    pub(super) fn value(&self) -> f64 {
        self.found as f64 / (self.queries * NEIGHBOURS) as f64
    }

    /// Adds a measurement with the next [`QUERIES`] queries of a fixed sequence. No write may be in flight.
    pub(super) async fn measure(&mut self, testbed: &Testbed<'_>) -> Result<()> {
        let keys = testbed.client.keys();
        let current = |key| (keys.name(key), keys.vector(key, keys.ledger.versions(&key).acknowledged));
        let stored: Vec<_> = (0..keys.count()).map(current).collect();
        for _ in 0..QUERIES {
            self.queries += 1;
            let query = vector_of(&format!("query{}", self.queries), 1, SHAPE);
            let nearest = nearest(&stored, &query);
            for exact in [false, true] {
                let body = json!({"vector": query, "k": NEIGHBOURS, "exact": exact});
                let hits: SearchResults =
                    testbed.client.query(&testbed.targets.any(), "/v1/search", Some(&body)).await?;
                let ids: BTreeSet<&str> = hits.results.iter().map(|hit| hit.id.as_str()).collect();
                self.duplicates += hits.results.len() - ids.len();
                let found = ids.intersection(&nearest).count();
                if exact {
                    self.lost += NEIGHBOURS.saturating_sub(found);
                } else {
                    self.found += found;
                }
            }
        }
        Ok(())
    }
}

/// Returns the ids of the [`NEIGHBOURS`] nearest vectors, and of those that tie with the last one.
fn nearest<'a>(stored: &[(&'a str, Vec<f32>)], query: &[f32]) -> BTreeSet<&'a str> {
    let distance = |vector: &[f32]| vector.iter().zip(query).map(|(a, b)| (a - b) * (a - b)).sum::<f32>();
    let mut all: Vec<_> = stored.iter().map(|(id, vector)| (distance(vector), *id)).collect();
    let (_, &mut (last, _), _) = all.select_nth_unstable_by(NEIGHBOURS - 1, |a, b| a.0.total_cmp(&b.0));
    all.into_iter().filter(|(distance, _)| *distance <= last * TIE).map(|(_, id)| id).collect()
}
