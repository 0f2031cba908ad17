//! Points whose values the sweep knows exactly, because only it writes them, and it retries each write until it is acknowledged.
//!
//! Most points stay unchanged for many cases, so that no overwrite hides a loss. Their components are negative, so they are nearer
//! to [`ORIGIN`] than the other clients' points.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, anyhow, ensure};
use ruvector_cluster_witness::SharedRng;
use ruvector_cluster_witness::vectors::VectorClient;
use serde_json::{Value, json};

use super::eventually;
use crate::dialect::DIMENSIONS;

/// Enough for several pages in each shard's database.
const POINTS: u64 = 384;
/// Further points, which are only counted. A copy has a manifest file only once its ids fill 32 KiB.
const LONG_IDS: usize = 720;
const ORIGIN: [f64; DIMENSIONS] = [-100_000.0; DIMENSIONS];
/// The numbers of points that one change writes and deletes. Nearly every shard gets a write.
const WRITES: usize = 24;
const DELETES: usize = 6;

pub(super) struct Model {
    client: VectorClient,
    /// The points that exist, by id.
    points: BTreeMap<String, Value>,
    version: u64,
    /// Counts the responses that were compared with the model.
    pub(super) compared: u64,
}

impl Model {
    /// Writes all points through the node at `addr`.
    pub(super) async fn load(client: VectorClient, addr: &str) -> Result<Self> {
        let mut model = Self { client, points: BTreeMap::new(), version: 0, compared: 0 };
        model.write(addr, 0..POINTS).await?;
        let long = |n| json!({ "id": format!("{n:0500}"), "vector": vec![n; DIMENSIONS], "metadata": { "version": 1 } });
        model.post(addr, "/v1/vectors", json!({ "points": Vec::from_iter((0..LONG_IDS).map(long)) })).await?;
        Ok(model)
    }

    /// Overwrites some points, and deletes some.
    pub(super) async fn change(&mut self, addr: &str, rng: &SharedRng) -> Result<()> {
        let any = || rng.between(0, POINTS - 1);
        self.write(addr, (0..WRITES).map(|_| any())).await?;
        let ids: Vec<String> = (0..DELETES).map(|_| id_of(any())).collect();
        self.points.retain(|id, _| !ids.contains(id));
        self.post(addr, "/v1/delete", json!({ "ids": ids })).await.map(drop)
    }

    async fn write(&mut self, addr: &str, numbers: impl Iterator<Item = u64>) -> Result<()> {
        self.version += 1;
        let points: BTreeMap<String, Value> = numbers.map(|n| (id_of(n), point(n, self.version))).collect();
        self.post(addr, "/v1/vectors", json!({ "points": Vec::from_iter(points.values()) })).await?;
        self.points.extend(points);
        Ok(())
    }

    /// Compares searches, a count and all points at the node at `addr` with the model. Stale reads must match too, so all copies
    /// must have been in sync since the last change.
    pub(super) async fn check(&mut self, addr: &str, consistency: &str) -> Result<()> {
        let query = async |route: &str, body| {
            self.post(addr, &format!("/v1/{route}?consistency={consistency}"), body).await
        };
        // The get comes last, because it may trigger a repair.
        for (k, exact) in [(self.points.len(), true), (10, false)] {
            let found = query("search", json!({ "vector": ORIGIN, "k": k, "exact": exact })).await?;
            check_hits(&self.points, &found["results"], k)?;
        }
        let counted = query("count", json!({ "filter": { "version": { "$gte": 1 } } })).await?;
        let count = self.points.len() + LONG_IDS;
        ensure!(counted["count"] == count, "{counted}, but {count} points exist");
        let got = query("get", json!({ "ids": Vec::from_iter((0..POINTS).map(id_of)) })).await?;
        self.compared += 4;
        check_points(&self.points, &got["points"])
    }

    /// Retries while the node is unavailable. A 500 is final, since a good copy always exists.
    async fn post(&self, addr: &str, path: &str, body: Value) -> Result<Value> {
        let attempt = async || match self.client.post(addr, path, &body).await {
            Ok(response) => Ok(Ok(response.body)),
            Err(failure) if failure.reason.starts_with("500") => Ok(Err(anyhow!(failure.reason))),
            Err(failure) => Err(anyhow!(failure.reason)),
        };
        eventually(attempt).await.flatten().with_context(|| format!("POST {path}"))
    }
}

fn id_of(n: u64) -> String {
    format!("known-{n}")
}

fn point(n: u64, version: u64) -> Value {
    let vector = ORIGIN.map(|origin| origin - (n + version) as f64);
    json!({ "id": id_of(n), "vector": vector, "metadata": { "version": version, "text": format!("{n:04} {version:04} ").repeat(20) } })
}

fn check_points(expected: &BTreeMap<String, Value>, points: &Value) -> Result<()> {
    let mut missing: BTreeSet<&str> = expected.keys().map(String::as_str).collect();
    for point in points.as_array().context("a get returned no list")? {
        let id = point["id"].as_str().unwrap_or_default();
        ensure!(missing.remove(id), "a get returned a deleted or repeated point: {point}");
        ensure!(expected[id] == *point, "a get returned {point} instead of {}", expected[id]);
    }
    ensure!(missing.is_empty(), "a get did not find {missing:?}");
    Ok(())
}

fn check_hits(expected: &BTreeMap<String, Value>, hits: &Value, k: usize) -> Result<()> {
    let mut seen = BTreeSet::new();
    for hit in hits.as_array().context("a search returned no list")? {
        let id = hit["id"].as_str().unwrap_or_default();
        let component = expected.get(id).and_then(|point| point["vector"][0].as_f64());
        let component =
            component.with_context(|| format!("a search missed a point, or found a deleted one: {hit}"))?;
        let distance = (ORIGIN[0] - component) * (DIMENSIONS as f64).sqrt();
        let is_right = hit["score"].as_f64().is_some_and(|score| (score - distance).abs() <= distance * 1e-6);
        ensure!(is_right, "a search returned {hit}, but the distance is {distance}");
        ensure!(seen.insert(id), "a search returned {id} twice");
    }
    ensure!(seen.len() == k, "a search returned {} of {k} hits", seen.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_outdated_deleted_and_repeated_points_are_detected() {
        let expected = BTreeMap::from([(id_of(1), point(1, 5))]);
        let check = |found: &[(u64, u64)]| {
            let points = found.iter().map(|(n, version)| point(*n, *version)).collect();
            let hits =
                found.iter().map(|(n, version)| json!({ "id": id_of(*n), "score": 2 * (n + version) }));
            [check_points(&expected, &points).is_ok(), check_hits(&expected, &hits.collect(), 1).is_ok()]
        };
        assert_eq!(check(&[(1, 5)]), [true; 2]);
        for wrong in [&[][..], &[(1, 4)], &[(1, 5), (2, 5)], &[(1, 5), (1, 5)]] {
            assert_eq!(check(wrong), [false; 2], "{wrong:?}");
        }
    }
}
