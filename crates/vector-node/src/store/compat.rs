//! Keeps the superseded store. The node itself does not use it.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::path::Path;

use ruvector_cluster_data_node::node::{Damage, Row, ShardStore, Space, Stamp, StoreFault, View};
use ruvector_cluster_data_node::replica::{Key, Value};

use super::content::Content;
use super::{Found, Metric, Nearest, Points, StoreOptions};

/// One shard's vectors, with the Euclidean metric and exact searches without filters.
#[deprecated(note = "use `store::Points`, which opens the same files")]
pub struct Vectors(Points);

impl ShardStore for Vectors {
    /// Components of each vector.
    type Options = usize;
    type Query = Nearest;
    /// Ascending by score, then by id.
    type Found = Vec<Found>;

    const ROWS_PER_WRITE: usize = Points::ROWS_PER_WRITE;
    const REMOVALS_PER_WRITE: usize = Points::REMOVALS_PER_WRITE;
    const VERIFIES_ROWS: bool = Points::VERIFIES_ROWS;

    fn layout(dimensions: &usize) -> String {
        Points::layout(&StoreOptions::new(*dimensions, Metric::Euclidean))
    }

    fn open(path: &Path, dimensions: &usize) -> Result<Self, StoreFault> {
        Points::open(path, &StoreOptions::new(*dimensions, Metric::Euclidean)).map(Self)
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        self.0.stamps()
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        self.0.get(key)
    }

    fn damage_at_open(&self) -> Option<Damage> {
        self.0.damage_at_open()
    }

    fn verify(&self, cursor: u64) -> Result<Option<u64>, StoreFault> {
        self.0.verify(cursor)
    }

    fn space(&self) -> Option<Space> {
        self.0.space()
    }

    fn reclaim(&self) -> Result<bool, StoreFault> {
        self.0.reclaim()
    }

    fn cancel_reclaim(&self) {
        self.0.cancel_reclaim();
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        self.0.write(put, remove)
    }

    fn search(view: &View<'_, Self>, query: &Nearest) -> Result<Vec<Found>, StoreFault> {
        Content { points: &view.store().0, view }.search(&query.clone().into())
    }
}
