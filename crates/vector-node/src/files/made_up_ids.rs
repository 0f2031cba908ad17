//! Keeps a file without ids from replacing other points.
//!
//! Row numbers and pandas' index start at 0 in every file. So before a batch with such ids is written, each id must be unused, or
//! belong to a point with the same vector, as it does when an import is repeated.
//!
//! [`check`] finds a conflict before any point of the batch is written, but two simultaneous imports may both pass it. So
//! [`write_unused`] then has the primaries write each point only if its id is still unused.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use ruvector_cluster_server::json::JsonText;
use ruvector_cluster_server::raw::{MissingRow, MissingRows, Value, WrittenRows, digest_of};
use serde::Deserialize;
use serde_json::json;

use super::client::{Client, RequestError};
use super::kind::value_of;
use super::point::{Location, Point, excerpt};
use super::vector_text::parse_base64;

/// A point whose id the import has made up.
#[derive(Clone)]
pub(super) struct MadeUp {
    id: String,
    location: Location,
    vector_digest: u64,
    value: Value,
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
    pub(super) fn of(point: &Point) -> anyhow::Result<Self> {
        let components = bytes_of(&point.vector);
        Ok(Self {
            id: point.id.clone(),
            location: point.location,
            vector_digest: digest_of(&components),
            value: value_of(&components, point.metadata.as_ref().map(JsonText::borrowed))?,
        })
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
pub(super) async fn check(
    client: &Client,
    partition: Option<&str>,
    points: &[Option<MadeUp>],
) -> anyhow::Result<()> {
    let mut by_id: BTreeMap<&str, &MadeUp> = BTreeMap::new();
    for point in points.iter().flatten() {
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
            let digest = parse_base64(&vector).map(|vector| digest_of(&bytes_of(&vector)));
            if let Some(point) = by_id.get(id.as_str()).filter(|point| Some(point.vector_digest) != digest) {
                return Err(point.conflict());
            }
        }
        let Some(cursor) = page.next_cursor else { return Ok(()) };
        request["cursor"] = json!(cursor);
        request["limit"] = json!(points.len());
    }
}

/// Writes the `points` of a batch whose ids are unused, and returns their number. The others pass [`check`], so an ordinary
/// write of the batch may follow. A refusal has the point's index in `points`.
pub(super) async fn write_unused(
    client: &Client,
    partition: Option<&str>,
    points: &[Option<MadeUp>],
) -> anyhow::Result<usize> {
    // The keys of the request must be distinct. The last point with an id wins.
    let indexed = points.iter().enumerate().filter_map(|(index, point)| Some((index, point.as_ref()?)));
    let by_id: BTreeMap<&str, (usize, &MadeUp)> =
        indexed.map(|(index, point)| (point.id.as_str(), (index, point))).collect();
    let mut distinct: Vec<(usize, &MadeUp)> = by_id.into_values().collect();
    distinct.sort_unstable_by_key(|(index, _)| *index);
    if distinct.is_empty() {
        return Ok(0);
    }
    let rows = distinct.iter().map(|(_, point)| MissingRow {
        key: point.id.as_str().into(),
        value: point.value.clone(),
        lost_at: None,
    });
    let request = MissingRows { collection_id: client.pinned_id(), rows: rows.collect() };
    let body = client.write_missing(&request).await.map_err(|mut error| {
        if let RequestError::Rejected { refusal, .. } = &mut error {
            refusal.refused_index = refusal.refused_index.and_then(|row| Some(distinct.get(row)?.0));
        }
        error
    })?;
    let WrittenRows { written, skipped } =
        serde_json::from_slice(&body).context("the response to a write is invalid")?;
    if !skipped.is_empty() {
        check(client, partition, points).await?;
    }
    Ok(written)
}

fn bytes_of(vector: &[f32]) -> Vec<u8> {
    vector.iter().copied().flat_map(f32::to_le_bytes).collect()
}
