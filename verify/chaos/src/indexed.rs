//! A collection of one shard that is large enough for an HNSW index, and the checks of its searches. Its points never change.

use std::path::PathBuf;

use anyhow::{Error, Result};
use reqwest::Method;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::vectors::{SearchResults, VectorClient};
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder, SharedRng};
use serde_json::json;

use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};

const NAME: &str = "indexed";
const COPIES: u64 = 3;
/// A node scans an index of up to 1,280 vectors.
const POINTS: usize = 2_000;
/// With fewer, a scan is so fast that no move waits for the index.
const DIMENSIONS: usize = 512;
/// The other components are zero.
const USED_DIMENSIONS: usize = 8;
const K: usize = 10;
const RECALL_SEARCHES: usize = 20;
/// An intact index finds nearly all neighbours in so few dimensions.
const MIN_RECALL_PERCENT: usize = 90;
const RIGHT: &str = "a search returns k distinct points with their scores, in order";

pub(crate) struct Indexed {
    pub(crate) shard: ShardId,
    /// Each point's id is its position.
    vectors: Vec<Vec<f32>>,
    client: VectorClient,
    rng: SharedRng,
}

impl Indexed {
    /// Creates and fills the collection, and waits for its indexes.
    pub(crate) async fn create(cluster: &Cluster, rng: SharedRng) -> Result<Self> {
        let config = json!({"dimensions": DIMENSIONS, "index": "hnsw", "index_threshold": 100});
        let body = json!({"name": NAME, "num_shards": 1, "replication_factor": COPIES, "config": config});
        let request = ApiRequest {
            key: Some(NAME.to_owned()),
            ..ApiRequest::write(Method::POST, "/v1/collections", Some(body))
        };
        let created = cluster.retry_until(&request, RECOVERY_TIMEOUT, |response| response.status < 300).await;
        // A collection has the id of its first shard.
        let shard = serde_json::from_value(created.map_err(Error::msg)?.body["id"].take())?;
        let vectors: Vec<_> = (0..POINTS).map(|_| random_vector(&rng)).collect();
        let point =
            |(id, vector): (usize, &Vec<f32>)| json!({"id": id.to_string(), "vector": padded(vector)});
        let points: Vec<_> = vectors.iter().enumerate().map(point).collect();
        let client = VectorClient::new(crate::secure::credentials())?.in_collection(NAME);
        let addrs = cluster.data_nodes()?.addrs();
        for batch in points.chunks(250) {
            let written =
                until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || client.write(&addrs[0], batch).await)
                    .await;
            written.map_err(|failure| Error::msg(failure.reason))?;
        }
        let indexed = Self { shard, vectors, client, rng };
        indexed.wait_for_indexes(&addrs).await?;
        Ok(indexed)
    }

    /// Waits while indexing advances. It has a low priority, so it would take minutes once the clients run on a busy machine.
    async fn wait_for_indexes(&self, addrs: &[String]) -> Result<()> {
        let mut indexed = 0;
        while indexed < COPIES * POINTS as u64 {
            let advanced = async || {
                let mut now = 0;
                for addr in addrs {
                    let info = self.client.get(addr, &format!("/v1/collections/{NAME}/info")).await;
                    now += info.map_err(|failure| failure.reason)?.body["indexed"].as_u64().unwrap_or(0);
                }
                if now > indexed { Ok(now) } else { Err(format!("indexing has stalled at {now} vectors")) }
            };
            indexed = until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, advanced).await.map_err(Error::msg)?;
        }
        Ok(())
    }

    /// Returns the index file of the copy on `node`, if it has saved one.
    pub(crate) fn saved_index(&self, cluster: &Cluster, node: &str) -> Option<PathBuf> {
        let dir = cluster.config.work.join(format!("{node}/collections/{0}/{0:06}", self.shard.0));
        let mut files = std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
        files.find(|file| file.extension().is_some_and(|extension| extension == "hnsw"))
    }

    /// Sends one search, and records a violation if the result is wrong. Returns how many of the true neighbours it has.
    pub(crate) async fn search(
        &self,
        cluster: &Cluster,
        addr: &str,
        consistency: &str,
    ) -> Result<usize, String> {
        let (query, path) =
            (random_vector(&self.rng), format!("/v1/collections/{NAME}/search?consistency={consistency}"));
        let response = self.client.post(addr, &path, &json!({"vector": padded(&query), "k": K})).await;
        let body = response.map_err(|failure| failure.reason)?.body;
        let found: SearchResults = serde_json::from_value(body.clone()).map_err(|_| body.to_string())?;
        let hits: Vec<_> = found.results.iter().map(|hit| (hit.id.as_str(), hit.score as f32)).collect();
        let distance =
            |vector: &Vec<f32>| vector.iter().zip(&query).map(|(a, b)| (a - b).powi(2)).sum::<f32>().sqrt();
        true_neighbours(&hits, self.vectors.iter().map(distance).collect()).ok_or_else(|| {
            let detail = format!("{addr} returned {body} for {query:?}");
            cluster.recorder.violation(RIGHT, detail.clone());
            detail
        })
    }

    /// Checks that the node at `addr` has indexed its copy, and that this index finds the neighbours.
    pub(crate) async fn check_index(&self, cluster: &Cluster, addr: &str) -> Result<(), String> {
        let info = self
            .client
            .get(addr, &format!("/v1/collections/{NAME}/info"))
            .await
            .map_err(|failure| failure.reason)?
            .body;
        if info["index_backlog"] != 0 || info["indexed"].as_u64() < Some(POINTS as u64) {
            return Err(format!("{addr} has not indexed its copy: {info}"));
        }
        let mut found = 0;
        for _ in 0..RECALL_SEARCHES {
            found += self.search(cluster, addr, "stale").await?;
        }
        let percent = 100 * found / (RECALL_SEARCHES * K);
        if percent < MIN_RECALL_PERCENT {
            cluster
                .recorder
                .violation("an index finds the neighbours", format!("{addr} has a recall of {percent}%"));
        }
        Ok(())
    }
}

/// The components are small integers, so that a sum of their squares is exact in any order.
fn random_vector(rng: &SharedRng) -> Vec<f32> {
    (0..USED_DIMENSIONS).map(|_| rng.between(0, 1_000) as f32).collect()
}

fn padded(vector: &[f32]) -> Vec<f32> {
    [vector, &[0.0; DIMENSIONS - USED_DIMENSIONS]].concat()
}

/// Returns how many `hits` are among the nearest points, or `None` if they violate [`RIGHT`]. `distances` are by id.
fn true_neighbours(hits: &[(&str, f32)], mut distances: Vec<f32>) -> Option<usize> {
    let has_score =
        |(id, score): &(&str, f32)| id.parse().is_ok_and(|id: usize| distances.get(id) == Some(score));
    let is_ascending = hits.is_sorted_by(|one, next| (one.1, one.0) < (next.1, next.0));
    let is_right = hits.len() == K && is_ascending && hits.iter().all(has_score);
    let (_, farthest, _) = distances.select_nth_unstable_by(K - 1, f32::total_cmp);
    is_right.then(|| hits.iter().filter(|(_, score)| *score <= *farthest).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_neighbour_lowers_the_recall_and_any_other_error_is_wrong() {
        let first: Vec<_> = "0 1 2 3 4 5 6 7 8".split(' ').map(|id| (id, id.parse().unwrap())).collect();
        for (last, expected) in [
            (Some(("9", 9.0)), Some(10)),
            (Some(("15", 15.0)), Some(9)),
            (Some(("15", 9.0)), None),
            (Some(("8", 8.0)), None),
            (Some(("99", 99.0)), None),
            (None, None),
        ] {
            let hits: Vec<_> = first.iter().copied().chain(last).collect();
            assert_eq!(true_neighbours(&hits, (0..20_u8).map(f32::from).collect()), expected, "{last:?}");
        }
    }
}
