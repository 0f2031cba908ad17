//! Stores one copy's vectors in a ruvector-core database. Each vector is stored with its stamp, the position of its last write.
//!
//! According to the source of ruvector-core 2.4, each call of its methods `insert_batch` and `delete` is one transaction of the
//! underlying store, redb. The transaction is durable when the call returns. The search index is in memory, and is rebuilt when
//! the database is opened. This module works around what ruvector-core lacks:
//!
//! - ruvector-core has no write positions. So the stamp is stored in the vector's metadata, which is written in the same
//!   transaction as the vector.
//! - ruvector-core has no write log, no atomicity across keys and no fast deletes. The crate `ruvector-cluster-data-node`
//!   provides all three with a write-ahead journal in front of the database.
//! - ruvector-core does not overwrite cleanly. Its HNSW index keeps the old vector of an overwritten id, and still returns the
//!   old vector in searches. Also, an insert without metadata keeps the old metadata. So this module uses ruvector-core's flat
//!   index (exact search) instead of HNSW, and stores metadata with every vector.
//!
//! ruvector-core shares one open database among all users of the same path. The sharing does no harm, because each copy gets its
//! own path.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;

use ruvector_cluster_data_node::node::{Row, ShardStore, Stamp, StoreFault, View};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_core::distance::euclidean_distance;
use ruvector_core::types::DbOptions;
use ruvector_core::{DistanceMetric, RuvectorError, SearchQuery, SearchResult, VectorDB, VectorEntry};
use serde::{Deserialize, Deserializer, Serialize};

use crate::value;

/// The metadata fields of a row: the stamp, and the point's own metadata, stored as JSON text to preserve it exactly.
const EPOCH: &str = "epoch";
const N: &str = "n";
const TEXT: &str = "metadata";

/// A nearest-neighbour query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Nearest {
    /// As many components as the node's dimensions.
    pub vector: Vec<f32>,
    /// The number of neighbours to return.
    pub k: usize,
}

/// A search result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Found {
    /// Its id.
    pub id: String,
    /// The Euclidean distance, capped at the largest `f32` so that JSON can represent it.
    #[serde(deserialize_with = "finite")]
    pub score: f32,
}

/// One shard's vectors.
pub struct Vectors {
    db: VectorDB,
    /// Rate-limits the log messages about rows that searches skip.
    unreadable: Recurring,
}

/// Why a database can't be used.
#[derive(Debug, thiserror::Error)]
pub enum VectorsError {
    /// It was created for another number of dimensions.
    #[error("the database has {has} dimensions, but the node is configured for {wants}")]
    Dimensions {
        /// The database's dimensions.
        has: usize,
        /// The node's dimensions.
        wants: usize,
    },
    /// A row has no stamp, so another program wrote it.
    #[error(
        "the stored vector {0:?} has no write position, so a program other than vector-node wrote the vector"
    )]
    Unstamped(String),
    /// A row that was just listed can't be found.
    #[error("the database listed the vector {0:?}, but cannot find it")]
    Missing(String),
}

/// A row that can't be decoded, in a database that works.
#[derive(Debug, thiserror::Error)]
#[error("the stored vector {id:?} can't be read ({cause}): write it again, or delete it")]
pub(crate) struct DamagedRow {
    pub(crate) id: String,
    pub(crate) cause: String,
}

impl Vectors {
    /// The distance of a row from `query`. `None` if the row can't be compared with it.
    fn measure(&self, row: &Row, query: &[f32]) -> Option<Found> {
        let cause = match value::split(&row.value) {
            Ok((vector, _)) if vector.len() == query.len() => {
                return Some(Found { id: row.key.to_string(), score: distance(query, &vector) });
            }
            Ok((vector, _)) => {
                format!("it has {} dimensions, but the query has {}", vector.len(), query.len())
            }
            Err(error) => error.to_string(),
        };
        self.report(&DamagedRow { id: row.key.to_string(), cause });
        None
    }

    fn report(&self, error: &DamagedRow) {
        if let Some(times) = self.unreadable.came(SystemClock.boot_ms()) {
            tracing::error!(%error, times, "a search skipped an unreadable vector");
        }
    }
}

impl ShardStore for Vectors {
    /// Components of each vector.
    type Options = usize;
    type Query = Nearest;
    /// Ascending by score, then by id.
    type Found = Vec<Found>;

    fn layout(dimensions: &usize) -> String {
        format!("vectors of {dimensions} dimensions")
    }

    fn open(path: &Path, dimensions: &usize) -> Result<Self, StoreFault> {
        let options = DbOptions {
            dimensions: *dimensions,
            distance_metric: DistanceMetric::Euclidean,
            storage_path: path.to_string_lossy().into_owned(),
            hnsw_config: None,
            quantization: None,
        };
        let db = VectorDB::new(options)?;
        let has = db.options().dimensions;
        if has != *dimensions {
            return Err(VectorsError::Dimensions { has, wants: *dimensions }.into());
        }
        Ok(Self { db, unreadable: Recurring::default() })
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        let mut stamps = Vec::new();
        for key in self.db.keys()? {
            let entry = self.db.get(&key)?.ok_or_else(|| VectorsError::Missing(key.clone()))?;
            let bytes = value::encoded_bytes(entry.vector.len(), text(&entry).unwrap_or(""));
            let position = stamp(&entry).ok_or_else(|| VectorsError::Unstamped(key.clone()))?;
            stamps.push(Stamp { key: Key::from(key), position, bytes });
        }
        Ok(stamps)
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        let entry = match self.db.get(key) {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(None),
            Err(RuvectorError::SerializationError(cause)) => {
                return Err(DamagedRow { id: key.to_owned(), cause }.into());
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Some(value::encode(&entry.vector, text(&entry).unwrap_or(""))?))
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        if !put.is_empty() {
            let entries: Result<Vec<VectorEntry>, StoreFault> = put.iter().map(entry).collect();
            self.db.insert_batch(entries?)?;
        }
        for key in remove {
            self.db.delete(key)?;
        }
        Ok(())
    }

    /// Returns the exact `k` nearest neighbours. A row that can't be decoded is skipped and logged.
    fn search(view: &View<'_, Self>, query: &Nearest) -> Result<Vec<Found>, StoreFault> {
        let Nearest { vector, k } = query;
        let asked = k.saturating_add(view.outdated());
        let all = SearchQuery { vector: vector.clone(), k: asked, filter: None, ef_search: None };
        let hits = view.store().db.search(all)?;
        if hits.len() == asked && hits.last().is_some_and(|hit| !hit.score.is_finite()) {
            // Distances overflowed, so the index dropped arbitrary rows among those.
            return search_each(view, query);
        }
        let score = |hit: &SearchResult| match &hit.vector {
            Some(other) if !hit.score.is_finite() => distance(vector, other),
            _ => hit.score.min(f32::MAX),
        };
        let current = hits.into_iter().filter(|hit| view.is_current(&hit.id));
        let mut found: Vec<Found> = current.map(|hit| Found { score: score(&hit), id: hit.id }).collect();
        found.extend(view.fresh().iter().filter_map(|row| view.store().measure(row, vector)));
        Ok(nearest_of(found, *k))
    }
}

/// Searches by scanning every row.
fn search_each(view: &View<'_, Vectors>, Nearest { vector, k }: &Nearest) -> Result<Vec<Found>, StoreFault> {
    let mut found = Vec::new();
    for row in view.rows() {
        match row {
            Ok(row) => found.extend(view.store().measure(&row, vector)),
            Err(fault) => view.store().report(&*fault.downcast::<DamagedRow>()?),
        }
    }
    Ok(nearest_of(found, *k))
}

/// Returns the Euclidean distance, even if its square overflows `f32`.
fn distance(a: &[f32], b: &[f32]) -> f32 {
    let near = euclidean_distance(a, b);
    if near.is_finite() {
        return near;
    }
    let squares = a.iter().zip(b).map(|(a, b)| (f64::from(*a) - f64::from(*b)).powi(2));
    (squares.sum::<f64>().sqrt() as f32).min(f32::MAX)
}

/// Deserializes a score. Data nodes of older builds send `null` for a distance that overflows `f32`.
fn finite<'de, D: Deserializer<'de>>(score: D) -> Result<f32, D::Error> {
    Ok(Option::deserialize(score)?.unwrap_or(f32::MAX))
}

/// Returns the `k` nearest results.
#[must_use]
pub fn nearest_of(mut found: Vec<Found>, k: usize) -> Vec<Found> {
    found.sort_by(|a, b| a.score.total_cmp(&b.score).then_with(|| a.id.cmp(&b.id)));
    found.truncate(k);
    found
}

fn text(entry: &VectorEntry) -> Option<&str> {
    entry.metadata.as_ref()?.get(TEXT)?.as_str()
}

fn stamp(entry: &VectorEntry) -> Option<Position> {
    let metadata = entry.metadata.as_ref()?;
    Some(Position { epoch: Epoch(metadata.get(EPOCH)?.as_u64()?), n: metadata.get(N)?.as_u64()? })
}

fn entry(row: &Row) -> Result<VectorEntry, StoreFault> {
    let (vector, own) = value::split(&row.value)?;
    let mut metadata = HashMap::from([
        (EPOCH.to_owned(), row.position.epoch.0.into()),
        (N.to_owned(), row.position.n.into()),
    ]);
    if !own.is_empty() {
        metadata.insert(TEXT.to_owned(), std::str::from_utf8(own)?.into());
    }
    Ok(VectorEntry { id: Some(row.key.to_string()), vector, metadata: Some(metadata) })
}
