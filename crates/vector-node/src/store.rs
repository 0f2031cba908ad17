//! Stores and searches the points of one shard's copy. A *point* is a vector with its id and its metadata.
//!
//! Each point is stored as one row of an append-only file (crate `row-file`). When the copy is opened, its rows are loaded
//! into a table in memory (`table`). The table has the vectors, an inverted index of the metadata (`postings`), and optionally an
//! HNSW index (`graph`). Its vectors may be quantized; a search then reads its best candidates from the file. A write changes the file first, and then the table.
//!
//! The crate `ruvector-cluster-data-node` journals each write, and flushes it to this store later. So a query also reads the rows
//! that are not flushed yet (`content`).
//!
//! The HNSW index is built in the background (`indexer`), and saved next to the rows. It is only a cache, so it may differ between
//! the copies of a shard. A new copy or a half starts from an existing index (`memory::adoption`).

mod config;
mod content;
mod conversion;
mod footprint;
mod graph;
mod index_counts;
mod indexer;
mod loading;
mod memory;
mod partition_slots;
mod postings;
mod precision_check;
mod quantization;
mod slab;
mod table;
#[cfg(test)]
mod tests;
mod top;
mod vector;

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use ruvector_cluster_data_node::copies::CopySize;
use ruvector_cluster_data_node::node::{
    Damage, IndexStatus, NAMED_ONLY_LAYOUT, Row, ShardIndex, ShardStore, Space, Stamp, StoreFault, View,
};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_matrix::Precision;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::CollectionConfig;
use ruvector_cluster_row_file::RowFile;

use crate::index::Index;
pub use crate::metric::Metric;
use crate::query::Request;
pub(crate) use crate::query::{Found, Query, Response};
use crate::value;
use config::Config;
use content::Content;
use footprint::{Share, Totals};
pub(crate) use indexer::Indexer;
use memory::{Indexing, Memory};
use postings::PointTerms;
use precision_check::PrecisionCheck;
pub use quantization::Quantization;
use vector::Encoded;

/// The maximum number of components of a vector.
pub(crate) const MAX_DIMENSIONS: u32 = 65_536;
/// Scanning vectors with this many components in total takes about as long as searching a graph.
const SCANNED_COMPONENTS: usize = 1_000_000;
/// The fixed cost of scanning a vector, in components.
const SCAN_OVERHEAD: usize = 32;

/// Returns how many vectors a scan covers in the time of one search of a graph.
fn quickly_scanned(dimensions: usize) -> usize {
    SCANNED_COMPONENTS / (dimensions + SCAN_OVERHEAD)
}

/// The number of a point within its shard's table.
type Slot = u32;

/// The options of the shards of one collection. A node is opened with those of `default`.
#[derive(Clone)]
pub struct StoreOptions {
    /// 0 if the node holds only named collections.
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    pub(crate) quantization: Quantization,
    /// The options come from a collection's config, and not from flags.
    pub(crate) is_named: bool,
    /// The node's indexer, and the number of vectors at which a shard gets an index.
    index: Option<(Arc<Indexer>, usize)>,
    /// The indexer that all collections of the node share, once one of them needs it.
    shared: Arc<Mutex<Option<Arc<Indexer>>>>,
    totals: Arc<Totals>,
}

impl StoreOptions {
    /// Creates options for shards that are searched exactly, by scanning. With 0 `dimensions`, the node holds only named
    /// collections.
    #[must_use]
    pub fn new(dimensions: usize, metric: Metric) -> Self {
        let (quantization, shared, totals) = Default::default();
        Self { dimensions, metric, quantization, is_named: false, index: None, shared, totals }
    }

    /// Sets how precisely the shards hold their vectors in memory.
    #[must_use]
    pub fn with_quantization(self, quantization: Quantization) -> Self {
        Self { quantization, ..self }
    }

    /// Gives an HNSW index to each shard that has at least `threshold` vectors, and starts the threads that build them. By
    /// default, the threshold is the size at which an index is faster than a scan.
    ///
    /// # Errors
    /// If the threads can't be started.
    pub fn with_hnsw(self, threshold: Option<usize>) -> std::io::Result<Self> {
        let threshold = threshold.unwrap_or(quickly_scanned(self.dimensions));
        let indexer = match &mut *self.shared.lock() {
            Some(indexer) => indexer.clone(),
            unstarted => unstarted.insert(Indexer::start()?).clone(),
        };
        Ok(Self { index: Some((indexer, threshold)), ..self })
    }

    /// Returns the options that a data directory with this layout was created for.
    pub(crate) fn of_layout(layout: &str) -> Option<Self> {
        let dimensions = layout.split(' ').find_map(|word| word.parse().ok())?;
        let candidates = <Metric as clap::ValueEnum>::value_variants().iter();
        candidates
            .map(|metric| Self::new(dimensions, *metric))
            .find(|options| Points::layout(options) == layout)
    }

    pub(crate) fn is_named_only(&self) -> bool {
        self.dimensions == 0
    }

    /// Returns how many of the node's vectors are in an index, and how many wait for one, in all collections.
    pub(crate) fn index_counts(&self) -> (u64, u64) {
        self.shared.lock().as_ref().map_or((0, 0), |indexer| (indexer.indexed(), indexer.backlog()))
    }

    pub(crate) fn indexer(&self) -> Option<&Indexer> {
        self.index.as_ref().map(|(indexer, _)| &**indexer)
    }
}

/// The points of one shard's copy.
pub struct Points {
    dimensions: usize,
    metric: Metric,
    precision: Precision,
    rows: RowFile,
    memory: Arc<Memory>,
    /// `None` without quantization.
    precision_check: Option<PrecisionCheck>,
    /// Rate-limits the log messages about rows that queries skip.
    unreadable: Recurring,
}

/// A database that was created for another number of dimensions.
#[derive(Debug, thiserror::Error)]
#[error("the database has {has} dimensions, but the node is configured for {wants}")]
struct OtherDimensions {
    has: usize,
    wants: usize,
}

/// A row that can't be decoded, in a database that works.
#[derive(Debug, thiserror::Error)]
#[error("the stored vector {id:?} can't be read ({cause}): write it again, or delete it")]
pub(crate) struct DamagedRow {
    pub(crate) id: String,
    pub(crate) cause: String,
}

impl Points {
    /// Returns the terms of a row's metadata, or `None` if there is no such row, or it is unreadable.
    fn stored_terms(&self, id: &str) -> Option<PointTerms> {
        let value = self.rows.get(id).ok()??;
        Some(PointTerms::of(value::parts(&value).ok()?.1))
    }

    /// Returns the bytes of the components and of the metadata of a value.
    fn parts<'v>(&self, id: &str, value: &'v [u8]) -> Result<(&'v [u8], &'v [u8]), DamagedRow> {
        let damaged = |cause| DamagedRow { id: id.to_owned(), cause };
        let (components, metadata) = value::parts(value).map_err(|error| damaged(error.to_string()))?;
        if components.len() != self.dimensions * 4 {
            return Err(damaged(format!(
                "it has {} dimensions instead of {}",
                components.len() / 4,
                self.dimensions
            )));
        }
        Ok((components, metadata))
    }
}

impl ShardStore for Points {
    type Options = StoreOptions;
    type Query = Query;
    type Found = Response;

    // Each write costs two syncs, so large ones cost less per row.
    const ROWS_PER_WRITE: usize = 4_096;
    const REMOVALS_PER_WRITE: usize = 4_096;
    // Below this size, a write's fixed cost exceeds that of a journal record.
    const MIN_DIRECT_BYTES: u64 = 256 << 10;
    const VERIFIES_ROWS: bool = true;
    const COLLECTIONS: bool = true;
    const PARTITIONS: bool = true;

    fn options_for(node: &StoreOptions, config: &CollectionConfig) -> Result<StoreOptions, StoreFault> {
        let Config { dimensions, metric, quantization, index, index_threshold } = Config::parse(config)?;
        let options = StoreOptions {
            dimensions,
            metric,
            quantization,
            is_named: true,
            index: None,
            shared: node.shared.clone(),
            totals: Arc::default(),
        };
        Ok(match index {
            Index::Flat => options,
            Index::Hnsw => options.with_hnsw(index_threshold)?,
        })
    }

    fn node_kind(_: &StoreOptions) -> Option<String> {
        Some("vector-node".to_owned())
    }

    /// Names the metric only if it is not Euclidean, since the directories of older versions name none.
    fn layout(StoreOptions { dimensions, metric, .. }: &StoreOptions) -> String {
        match metric {
            _ if *dimensions == 0 => NAMED_ONLY_LAYOUT.to_owned(),
            Metric::Euclidean => format!("vectors of {dimensions} dimensions"),
            Metric::Cosine | Metric::Dot => {
                format!("vectors of {dimensions} dimensions with --metric {metric}")
            }
        }
    }

    fn open(path: &Path, options: &StoreOptions) -> Result<Self, StoreFault> {
        let StoreOptions { dimensions, metric, ref index, .. } = *options;
        let (file, precision) =
            (path.with_added_extension("hnsw"), options.quantization.precision(dimensions));
        let (rows, table) = loading::load(path, &file, options)?;
        let indexing = index
            .as_ref()
            .map(|(indexer, threshold)| Indexing::new(file, *threshold, indexer.counts.clone()));
        let memory = Arc::new(Memory::new(table, indexing, Share::of(options.totals.clone())));
        options.indexer().into_iter().for_each(|indexer| indexer.register(&memory));
        let precision_check = PrecisionCheck::start(path, options, &memory);
        Ok(Self {
            dimensions,
            metric,
            precision,
            rows,
            memory,
            precision_check,
            unreadable: Recurring::default(),
        })
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        Ok(self.rows.stamps())
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        self.rows.get(key)
    }

    fn config_notice(&self) -> Option<String> {
        self.precision_check.as_ref()?.notice()
    }

    fn damage_at_open(&self) -> Option<Damage> {
        self.rows.damage()
    }

    fn scan_damaged(
        path: &Path,
        _: &StoreOptions,
        visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        conversion::scan_damaged(path, visit)
    }

    fn verify(&self, cursor: u64) -> Result<Option<u64>, StoreFault> {
        self.rows.verify(cursor)
    }

    fn space(&self) -> Option<Space> {
        Some(self.rows.space())
    }

    fn reclaim(&self) -> Result<bool, StoreFault> {
        self.rows.reclaim()
    }

    fn cancel_reclaim(&self) {
        self.rows.cancel_reclaim();
    }

    fn keys_of(Query(request): &Query) -> Option<Vec<Key>> {
        match request {
            Request::Get { ids, .. } => Some(ids.iter().cloned().collect()),
            // It reports damaged rows instead of failing.
            Request::States(_) => Some(Vec::new()),
            Request::Search(_) | Request::Count(_) | Request::Scroll { .. } => None,
        }
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        let parts: Vec<_> =
            put.iter().map(|row| self.parts(&row.key, &row.value)).collect::<Result<_, _>>()?;
        let changed = put.iter().map(|row| &row.key).chain(remove);
        let mut old_terms: Vec<_> = changed.map(|id| self.stored_terms(id)).collect();
        self.rows.write(put, remove)?;
        // Searches wait while the table changes, so everything else is computed first.
        let removed = remove.iter().zip(old_terms.split_off(put.len()));
        let prepare = |(components, metadata)| {
            let vector = self.metric.prepare(value::floats(components));
            (Encoded::of(&vector, self.metric, self.precision), PointTerms::of(metadata))
        };
        let prepared: Vec<_> = parts.into_iter().map(prepare).collect();
        self.memory.change(|table| {
            for ((row, (vector, terms)), old_terms) in put.iter().zip(prepared).zip(old_terms) {
                table.put(&row.key, &vector, terms, old_terms);
            }
            removed.for_each(|(id, terms)| table.remove(id, terms));
        });
        if let Some(check) = &self.precision_check {
            check.observe_changes((put.len() + remove.len()) as u64, &self.memory);
        }
        Ok(())
    }

    fn search(view: &View<'_, Self>, Query(request): &Query) -> Result<Response, StoreFault> {
        Content { points: view.store(), view }.answer(request).map(Response)
    }

    fn admit_forwarded(options: &StoreOptions, count: usize) -> bool {
        options.indexer().is_none_or(|indexer| indexer.admit_forwarded(count as u64))
    }

    fn disk_bytes(&self) -> Option<u64> {
        let Space { live_bytes, garbage_bytes, .. } = self.rows.space();
        // More garbage than rows is reclaimed at once, and would only make the estimate jump.
        Some(live_bytes + garbage_bytes.min(live_bytes) + self.memory.expected_index_bytes(self.dimensions))
    }

    fn memory_bytes(options: &StoreOptions, size: CopySize) -> u64 {
        let StoreOptions { dimensions, quantization, index, totals, .. } = options;
        size.vectors.saturating_mul(totals.point_bytes(
            *dimensions,
            quantization.precision(*dimensions),
            index.is_some(),
        ))
    }

    fn index(&self) -> Option<&dyn ShardIndex> {
        if self.memory.has_index() { Some(self) } else { None }
    }

    fn set_half(&self, is_half: bool) {
        self.memory.is_half.store(is_half, std::sync::atomic::Ordering::Relaxed);
    }

    fn before_cut(options: &StoreOptions) {
        if let Some(indexer) = options.indexer() {
            indexer.counts.pause();
        }
    }

    fn before_shutdown(&self) {
        self.memory.save();
    }
}

impl ShardIndex for Points {
    fn status(&self) -> IndexStatus {
        let cold_rows = self.memory.cold_rows(quickly_scanned(self.dimensions));
        let mut status = IndexStatus::optional(cold_rows.unwrap_or(0));
        status.backlog = self.memory.backlog();
        status
    }

    fn file_bytes(&self) -> u64 {
        self.memory.index_bytes()
    }

    fn defer(&self, is_deferred: bool) {
        self.memory.defer_index(is_deferred);
    }

    fn export(&self) -> Option<PathBuf> {
        self.memory.export_index()
    }

    fn import(&self, path: &Path) -> Result<(), StoreFault> {
        self.memory.import_index(path)
    }

    fn inherit(&self, parent: &dyn Any) {
        if let Some(parent) = parent.downcast_ref::<Self>() {
            self.memory.inherit_index(&parent.memory);
        }
    }
}

impl Drop for Points {
    fn drop(&mut self) {
        self.memory.close();
    }
}

/// Returns the `k` nearest results.
#[must_use]
pub fn nearest_of(mut found: Vec<Found>, k: usize) -> Vec<Found> {
    found.sort_by(|a, b| a.score.total_cmp(&b.score).then_with(|| a.id.cmp(&b.id)));
    found.truncate(k);
    found
}
