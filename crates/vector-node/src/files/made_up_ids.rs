//! Keeps a file without ids from replacing other points.
//!
//! Row numbers and pandas' index start at 0 in every file. So before a batch with such ids is written, each id must be unused, or
//! belong to a point with the same vector, as it does when an import is repeated.
//!
//! Caveat: the check and the write are separate requests. Two imports that start at the same moment may both pass it.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use ruvector_cluster_data_node::unstable::digest_of;
use serde::Deserialize;
use serde_json::json;

use super::client::Client;
use super::point::{Location, Point, excerpt};
use super::vector_text::parse_base64;

/// A point whose id the import has made up.
pub(super) struct MadeUp {
    id: String,
    location: Location,
    vector_digest: u64,
}

#[derive(Deserialize)]
struct Page {
    points: Vec<Stored>,
    next_cursor: Option<String>,
}

#[derive(Deserialize)]
struct Stored {
    id: String,
    vector: String,
}

impl MadeUp {
    pub(super) fn of(point: &Point) -> Self {
        Self {
            id: point.id.clone(),
            location: point.location,
            vector_digest: digest_of_vector(&point.vector),
        }
    }

    fn conflict(&self) -> anyhow::Error {
        anyhow!(
            "{}: the file has no ids, and the id {:?} of this row belongs to another point: pass a new --id-prefix, or name \
             the ids with --id-column; to replace such points, pass --first-id 0, or --id-column '' for pandas' index",
            self.location,
            excerpt(&self.id)
        )
    }
}

/// Fails if one of `points` would replace a point with another vector. All are in `partition`, if that is given.
pub(super) async fn check(client: &Client, partition: Option<&str>, points: &[MadeUp]) -> anyhow::Result<()> {
    let mut by_id: BTreeMap<&str, &MadeUp> = BTreeMap::new();
    for point in points {
        // pandas' index repeats in a concatenated table.
        if by_id.insert(&point.id, point).is_some_and(|earlier| earlier.vector_digest != point.vector_digest)
        {
            return Err(point.conflict());
        }
    }
    if by_id.is_empty() {
        return Ok(());
    }
    // Unlike a get, a scroll passes over a lost point, which the import may restore. Usually no id exists, and a scroll of one
    // point doesn't make the indexer yield to queries.
    let ids: Vec<&str> = by_id.keys().copied().collect();
    let mut request =
        json!({"filter": {"$id": {"$in": ids}}, "with": ["vector"], "encoding": "base64", "limit": 1});
    if let Some(partition) = partition {
        request["partition"] = json!(partition);
    }
    loop {
        let body = client.post(&client.path("scroll"), serde_json::to_vec(&request)?).await?;
        let page: Page = serde_json::from_slice(&body).context("the response to a scroll is invalid")?;
        for Stored { id, vector } in page.points {
            let digest = parse_base64(&vector).as_deref().map(digest_of_vector);
            if let Some(point) = by_id.get(id.as_str()).filter(|point| Some(point.vector_digest) != digest) {
                return Err(point.conflict());
            }
        }
        let Some(cursor) = page.next_cursor else { return Ok(()) };
        request["cursor"] = json!(cursor);
        request["limit"] = json!(points.len());
    }
}

fn digest_of_vector(vector: &[f32]) -> u64 {
    let bytes: Vec<[u8; 4]> = vector.iter().copied().map(f32::to_le_bytes).collect();
    digest_of(bytes.as_flattened())
}
