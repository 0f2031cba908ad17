//! Stores the rows of one copy for the data node library, and runs queries and scrolls on them. A value is JSON text.

use std::path::Path;
use std::sync::Arc;

use ruvector_cluster_data_node::node::{
    Damage, IndexStatus, Row, ShardIndex, ShardStore, Space, Stamp, StoreFault, View,
};
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::wire::CollectionConfig;
use ruvector_cluster_row_file::RowFile;
use ruvector_cluster_server::http::raw::{KeyStates, states_in};
use ruvector_cluster_server::http::{Page, Share, Window};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::index::{Collection, Index, Indexes, Reply};

/// Keeps `--layout` from matching the layout of another kind of data node. Health recognizes sidecars by it.
pub(crate) const LAYOUT_PREFIX: &str = "the sidecar layout ";
/// The number of keys in a full response to [`Query::Keys`]. A shard deletes this many in one write.
pub(crate) const KEYS_PER_SHARD: usize = 256;

/// The options of one collection's copies.
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) layout: Arc<str>,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) collection: Arc<Collection>,
}

impl Options {
    pub(crate) fn new(layout: String, indexes: Arc<Indexes>) -> Self {
        Self { layout: layout.into(), indexes, collection: Collection::new(RawValue::NULL.to_owned()) }
    }
}

/// A request to a shard. It travels between nodes as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Query {
    /// The JSON text of a query for the program.
    Program(String),
    Scroll(Window),
    /// Nodes of 0.1.12 reject it.
    States(Vec<Key>),
    /// Lists the next keys of a partition, including those of lost rows.
    Keys {
        after: Option<Key>,
    },
}

/// A shard's response. The program's errors are responses, so that the library neither retries nor blames the copy.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Found {
    /// The JSON text of the program's result.
    Result(String),
    /// The program's `error`.
    Refused(String),
    /// The program failed during the query, or took too long.
    Failed(String),
    /// The query has a partition, but the program doesn't filter.
    Undeclared,
    Page(Page),
    Keys(Vec<Key>),
    States(KeyStates),
}

pub(crate) struct Rows(Arc<Index>);

impl ShardStore for Rows {
    type Options = Options;
    type Query = Query;
    type Found = Found;

    // Each write costs two syncs, so large ones cost less per row.
    const ROWS_PER_WRITE: usize = 4_096;
    const REMOVALS_PER_WRITE: usize = 4_096;
    const MIN_DIRECT_BYTES: u64 = 256 << 10;
    const VERIFIES_ROWS: bool = true;
    const COLLECTIONS: bool = true;
    // The program may start late, or change at any restart. So each write and query checks what it has declared.
    const PARTITIONS: bool = true;
    // The program does the work.
    const SEARCHES_ON_CALLING_THREAD: bool = false;

    fn options_for(node: &Options, config: &CollectionConfig) -> Result<Options, StoreFault> {
        Ok(Options { collection: Collection::new(to_raw_value(config)?), ..node.clone() })
    }

    fn set_partitioned(options: &mut Options) {
        options.collection.set_partitioned();
    }

    fn set_dropped(options: &Options, is_dropped: bool) {
        options.collection.set_dropped(is_dropped);
    }

    fn index_version(options: &Options) -> Option<String> {
        Some(options.indexes.program.link().ok()?.declared.index_version.clone())
    }

    fn node_kind(options: &Options) -> Option<String> {
        Some(options.layout.to_string())
    }

    fn layout(options: &Options) -> String {
        options.layout.to_string()
    }

    fn open(path: &Path, options: &Options) -> Result<Self, StoreFault> {
        Ok(Self(Index::start(path, options.collection.clone(), options.indexes.clone())?))
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        Ok(self.0.rows.stamps())
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        self.0.rows.get(key)
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        self.0.rows.write(put, remove)?;
        // In the other order, the background thread could read the old rows. Until this returns, queries find the new ones in
        // their views.
        self.0.mark(put, remove);
        Ok(())
    }

    fn search(view: &View<'_, Self>, query: &Query) -> Result<Found, StoreFault> {
        let query = match query {
            Query::Scroll(window) => return page(view, window).map(Found::Page),
            Query::States(keys) => return states_in(view, keys).map(Found::States),
            Query::Keys { after } => {
                return Ok(Found::Keys(keys_after(view, after.as_ref()).take(KEYS_PER_SHARD).collect()));
            }
            Query::Program(text) => match serde_json::from_str(text) {
                Ok(query) => query,
                Err(error) => return Ok(Found::Refused(error.to_string())),
            },
        };
        Ok(match view.store().0.query(view, query)? {
            Reply::Result(result) => Found::Result(result.into()),
            Reply::Refused(why) => Found::Refused(why),
            Reply::Failed(why) => Found::Failed(why),
            Reply::Undeclared => Found::Undeclared,
        })
    }

    /// A query of states reports damaged rows instead of failing, and a list of keys reads no row.
    fn keys_of(query: &Query) -> Option<Vec<Key>> {
        matches!(query, Query::States(_) | Query::Keys { .. }).then(Vec::new)
    }

    fn index(&self) -> Option<&dyn ShardIndex> {
        Some(self)
    }

    fn throttles_writes(&self) -> bool {
        self.0.throttles()
    }

    fn damage_at_open(&self) -> Option<Damage> {
        self.0.rows.damage()
    }

    fn scan_damaged(
        path: &Path,
        _: &Options,
        visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        RowFile::scan_damaged(path, visit)
    }

    fn verify(&self, cursor: u64) -> Result<Option<u64>, StoreFault> {
        self.0.rows.verify(cursor)
    }

    fn space(&self) -> Option<Space> {
        Some(self.0.rows.space())
    }

    fn reclaim(&self) -> Result<bool, StoreFault> {
        self.0.rows.reclaim()
    }

    fn cancel_reclaim(&self) {
        self.0.rows.cancel_reclaim();
    }
}

impl ShardIndex for Rows {
    fn status(&self) -> IndexStatus {
        let mut status = IndexStatus::required(self.0.keys_until_ready());
        status.fault = self.0.fault().or_else(|| self.0.partition_fault());
        status
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Reads this shard's part of a scroll. A lost row is listed without a value.
fn page(view: &View<'_, Rows>, Window { after, upto, limit, share }: &Window) -> Result<Page, StoreFault> {
    let (mut page, mut bytes, Share { max_bytes, defers }) = (Page::default(), 0, *share);
    for key in keys_after(view, after.as_ref()).take_while(|key| upto.as_ref().is_none_or(|upto| key <= upto))
    {
        let fresh = view.fresh().binary_search_by(|row| row.key.cmp(&key)).ok().map(|at| &view.fresh()[at]);
        let is_lost = view.lost_keys().binary_search(&key).is_ok();
        let listed = page.rows.len() + page.deferred.len();
        if listed > 0 && (bytes >= max_bytes || listed >= *limit) {
            page.is_full = true;
            break;
        }
        let size = view.size_bytes(&key) as usize;
        if defers && (bytes + size >= max_bytes || !page.deferred.is_empty()) {
            page.deferred.push((key, size));
            continue;
        }
        let row = if is_lost || fresh.is_some() { fresh.cloned() } else { view.store().0.rows.row(&key)? };
        if row.is_some() || is_lost {
            let position = row.as_ref().map(|row| row.position).unwrap_or_default();
            let write = Write { position, key, value: row.map(|row| row.value) };
            bytes += write.size_bytes();
            page.rows.push(write);
        }
    }
    Ok(page)
}

/// Iterates in order over the keys above `after`, within the view's partition if it has one. Lost rows are included.
fn keys_after(view: &View<'_, Rows>, after: Option<&Key>) -> impl Iterator<Item = Key> {
    let prefix = view.partition().map(|partition| Key::from(partition.prefix()));
    let first = match prefix.filter(|prefix| after < Some(prefix)) {
        // The prefix is itself a valid key.
        Some(prefix) if !view.is_current(&prefix) || view.store().0.rows.position(&prefix).is_some() => {
            Some(prefix)
        }
        Some(prefix) => key_after(view, Some(&prefix)),
        None => key_after(view, after),
    };
    let exists = move |key: &Key| {
        view.is_current(key)
            || view.fresh().binary_search_by(|row| row.key.cmp(key)).is_ok()
            || view.lost_keys().binary_search(key).is_ok()
    };
    std::iter::successors(first, move |key| key_after(view, Some(key)))
        .take_while(move |key| view.partition().is_none_or(|own| own.contains(key)) && view.keep_searching())
        .filter(exists)
}

/// Returns the lowest key above `after` that may have a row.
fn key_after(view: &View<'_, Rows>, after: Option<&Key>) -> Option<Key> {
    let (fresh, lost) = (view.fresh(), view.lost_keys());
    let fresh = fresh.get(fresh.partition_point(|row| Some(&row.key) <= after)).map(|row| &row.key);
    let lost = lost.get(lost.partition_point(|key| Some(key) <= after));
    fresh.into_iter().chain(lost).cloned().chain(view.store().0.rows.key_after(after)).min()
}
