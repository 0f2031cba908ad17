//! Defines the trait for one shard's database. The author of a data node implements this trait.
//!
//! A database stores values by key, each with its stamp, and searches the values. The database needs no knowledge of epochs, logs
//! or other nodes, and no atomicity across keys. This crate puts a write-ahead journal ([`Kept`](crate::node::Kept)) in front of the
//! database. The journal persists every write before the write is acknowledged, and so can replay the writes that had not
//! reached the database at the time of a crash.

pub(crate) mod content;
pub(crate) mod damage;
pub(crate) mod index;
pub(crate) mod row;
pub(crate) mod row_state;
pub(crate) mod search_fault;
pub(crate) mod stamps;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_protocol::wire::CollectionConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::copies::CopySize;
use crate::replica::{Key, Value};
use content::{Content, Entry, Held};
use damage::{Damage, Guarded, is_no_evidence};
use index::ShardIndex;
use row::{Row, Space, Stamp, StoreFault};

/// The maximum number of lost keys that a search lists.
pub const MAX_LOST_KEYS: usize = 100;

/// The [layout](ShardStore::layout) of a node that holds no copies of the collection `default`. Such a node needs
/// [`ShardStore::COLLECTIONS`]. It works with nodes of any layout, and its directory can get another layout later.
pub const NAMED_ONLY_LAYOUT: &str = "named collections only";

/// The database of one shard's copy. Calls may block, since they run on threads for blocking calls.
///
/// To ensure correctness:
/// - The effect of [`write`](ShardStore::write) is durable when it returns, since the journal may be dropped then.
/// - After a crash, each row has its state from before or after a call, never a mixture. A call may be applied to only some of
///   its rows.
/// - A row stays until `write` removes it. A row that is missing or has changed counts as damaged.
/// - Only one call at a time changes the database, but any number of reads may run concurrently with it.
///
/// Five methods are required. The others have defaults, and serve these purposes:
///
/// | Purpose | Members |
/// |---|---|
/// | named collections | `COLLECTIONS`, `PARTITIONS`, `options_for`, `node_kind`, `layout`, `config_notice`, `set_dropped`, `set_partitioned` |
/// | faster writes and transfers | `ROWS_PER_WRITE`, `REMOVALS_PER_WRITE`, `MIN_DIRECT_BYTES`, `get_adjacent` |
/// | damage | `VERIFIES_ROWS`, `keys_of`, `damage_at_open`, `scan_damaged`, `verify` |
/// | disk space and memory | `space`, `reclaim`, `cancel_reclaim`, `disk_bytes`, `memory_bytes` |
/// | the cost of searches | `SEARCHES_ON_CALLING_THREAD` |
/// | an index that is built in the background | `index`, `index_version`, `admit_forwarded`, `throttles_writes` |
/// | splits and shutdown | `set_half`, `before_cut`, `before_shutdown` |
pub trait ShardStore: Sized + Send + Sync + 'static {
    /// The options of a collection's databases. The node is opened with those of `default`.
    type Options: Clone + Send + Sync + 'static;
    /// A search query.
    type Query: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The result of a search in one shard.
    type Found: Serialize + DeserializeOwned + Send + 'static;

    /// The maximum number of rows that one [`write`](ShardStore::write) stores. Transfers of the shard wait while it runs.
    const ROWS_PER_WRITE: usize = 512;
    /// The maximum number of keys that one [`write`](ShardStore::write) removes. The default suits a database in which each
    /// removal is a transaction of its own. Until a removal is written, every search has to skip that key.
    const REMOVALS_PER_WRITE: usize = 16;
    /// When a shard is copied to this node, batches of at least this many bytes bypass the journal, so that they are written only
    /// once. By default, none do. Replication waits meanwhile, so set this only if [`write`](ShardStore::write) takes far less than
    /// a second. [`open`](ShardStore::open) must then make the rows that it finds durable, since no journal may have them.
    const MIN_DIRECT_BYTES: u64 = u64::MAX;
    /// Whether the database has its own checksum over each row's key, stamp and value.
    /// [`open`](ShardStore::open) then verifies all rows and leaves out the damaged ones, and reads return
    /// either the written bytes or [`Damage`]. Otherwise the node reads each row back after writing it and
    /// after opening the database.
    const VERIFIES_ROWS: bool = false;
    /// Whether the node holds copies of named collections. If so, implement [`options_for`](ShardStore::options_for).
    const COLLECTIONS: bool = false;
    /// Whether the node holds and serves partitioned collections. It needs [`COLLECTIONS`](ShardStore::COLLECTIONS). If so,
    /// [`search`](ShardStore::search) must return only rows of [`View::partition`].
    const PARTITIONS: bool = false;
    /// Whether [`search`](ShardStore::search) does its work on the thread that calls it. If so, a search adds that thread's CPU time
    /// to the shard's load. Otherwise it adds its elapsed time, which a busy machine inflates.
    const SEARCHES_ON_CALLING_THREAD: bool = true;

    /// Returns the options for the databases of a named collection, given the node's `options` and the collection's immutable
    /// `config`. All nodes must interpret a config alike. This is called for each request, so it must be fast.
    ///
    /// # Errors
    /// If the config is invalid. The node then creates no copies of that collection, and reports the error to the operator.
    fn options_for(
        _options: &Self::Options,
        _config: &CollectionConfig,
    ) -> Result<Self::Options, StoreFault> {
        Err("this data node does not support named collections".into())
    }

    /// Marks the result of [`options_for`](ShardStore::options_for) as that of a partitioned collection, before any use.
    fn set_partitioned(_options: &mut Self::Options) {}

    /// Names the format of the values in named collections, in 1 to 256 bytes. A cluster refuses a new node whose kind differs
    /// from its other nodes', and those refuse its writes. So the name must never change. With `None`, nothing is checked.
    fn node_kind(_options: &Self::Options) -> Option<String> {
        None
    }

    /// Describes the options that must not change once data exists, such as "64 dimensions". The data directory is bound to this
    /// description, and other nodes must have the same one.
    fn layout(_options: &Self::Options) -> String {
        String::new()
    }

    /// Opens or creates the database at `path`, as a file or a directory. The path is never reused for another copy. Files whose
    /// paths start with `path` belong to the database, and are removed with it.
    ///
    /// # Errors
    /// If it can't be read or created.
    fn open(path: &Path, options: &Self::Options) -> Result<Self, StoreFault>;

    /// Returns the stamps of all rows, in any order. Called once, after opening.
    ///
    /// # Errors
    /// If they can't be read.
    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault>;

    /// Returns the value of a row, or `None` if there is no such row.
    ///
    /// # Errors
    /// If it can't be read.
    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault>;

    /// Returns the value of each key, as [`get`](ShardStore::get) does. The keys are ascending, and few other rows lie between
    /// them. A copy of the shard reads its rows this way, so override this method if a range is faster to read than each key.
    ///
    /// # Errors
    /// If any of them can't be read.
    fn get_adjacent(&self, keys: &[&str]) -> Result<Vec<Option<Value>>, StoreFault> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    /// Inserts or replaces the rows of `put`, and removes those of `remove`. No key is in both. A key to remove need not exist.
    ///
    /// # Errors
    /// If the changes can't be made durable.
    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault>;

    /// Searches the shard's content. `view` consists of the database and the rows that are not yet flushed to it.
    ///
    /// # Errors
    /// If it can't be searched. The shard then counts as unavailable for the search.
    fn search(view: &View<'_, Self>, query: &Self::Query) -> Result<Self::Found, StoreFault>;

    /// Returns the keys that `query` reads, if it reads no others. Such a query fails only if one of those
    /// rows is damaged or lost. Any other query fails while any row of the copy waits for its repair.
    fn keys_of(_query: &Self::Query) -> Option<Vec<Key>> {
        None
    }

    /// Returns the damage that [`open`](ShardStore::open) has skipped, if any. The node then replaces the
    /// database. It needs no keys, since it keeps its own list of the rows.
    fn damage_at_open(&self) -> Option<Damage> {
        None
    }

    /// Passes the readable rows of a damaged database that is no longer in use to `visit`, in any order. Outdated rows may be among
    /// them. The node looks there for the rows that it lacks, repeatedly if the disk has read errors.
    ///
    /// The default opens the database. Override it if that is expensive. A database that reports [`Damage::Unreadable`] must
    /// override it with a method that changes no file, since that is then called for the open database too.
    ///
    /// # Errors
    /// Those of `visit`. After the other rows were visited: [`Damage::Unreadable`] or an error of the system, if a later call may
    /// find more.
    fn scan_damaged(
        path: &Path,
        options: &Self::Options,
        visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        let (store, mut result) = (Self::open(path, options)?, Ok(()));
        for Stamp { key, position, .. } in store.stamps()? {
            match store.try_get(&key) {
                Ok(Some(value)) => visit(Row { key, position, value })?,
                Err(error) if is_no_evidence(&error) => result = Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        result
    }

    /// Verifies about 1 MiB of the database's files on disk, bypassing caches. `cursor` is 0, or the result
    /// of the previous call. Returns `None` at the end. Writes may run concurrently. A scrub calls this, and
    /// then reads every row.
    ///
    /// # Errors
    /// [`Damage`], or an error of the system.
    fn verify(&self, _cursor: u64) -> Result<Option<u64>, StoreFault> {
        Ok(None)
    }

    /// Whether this node, as a primary, accepts `count` values that another node forwards from its clients. That node retries
    /// rejected writes until its request's deadline. Use this to bound background work, such as indexing. Deletes and replication
    /// are never throttled. This method must not block.
    fn admit_forwarded(_options: &Self::Options, _count: usize) -> bool {
        true
    }

    /// Returns the use of disk space, if the database implements [`reclaim`](ShardStore::reclaim). Otherwise space
    /// is freed only once most rows are deleted, by replacing the database. This method must not block.
    fn space(&self) -> Option<Space> {
        None
    }

    /// Takes one short step in freeing the garbage, without changing any row. Returns whether more steps follow.
    /// Writes run between the steps.
    ///
    /// # Errors
    /// If the step failed. The database must then stay usable, and release the extra space.
    fn reclaim(&self) -> Result<bool, StoreFault> {
        Ok(false)
    }

    /// Abandons any unfinished [`reclaim`](ShardStore::reclaim) and releases its space, because the disk is too full.
    fn cancel_reclaim(&self) {}

    /// Returns why the collection's config doesn't suit this copy's rows, and what to change, in at most 256 bytes. Health shows
    /// that as a notice, which has no other effect. It needs [`COLLECTIONS`](ShardStore::COLLECTIONS), and must not block.
    fn config_notice(&self) -> Option<String> {
        None
    }

    /// Reports whether a named collection is dropped, before its databases are opened and after each change. `options` is the value
    /// whose clones they are opened with. A dropped collection keeps its rows until it is purged, but gets no searches, so it needs
    /// no index. Calls may be repeated. This method must not block.
    fn set_dropped(_options: &Self::Options, _is_dropped: bool) {}

    /// Returns the version of the code that builds this node's indexes, in at most 64 bytes. Health shows a notice while nodes
    /// differ in it. This method must not block.
    fn index_version(_options: &Self::Options) -> Option<String> {
        None
    }

    /// Returns the size of the database's files, including garbage and any index that is yet to be built or saved. A node receives a
    /// copy only if that much fits below its disk watermark. This method must not block, so it must not call the file system.
    fn disk_bytes(&self) -> Option<u64> {
        None
    }

    /// Estimates the memory of a copy with this size, including its indexes. A node receives or splits a copy only if that much
    /// fits below its memory watermark. The default, 0, is for a database that reads its rows from disk. Must not block.
    fn memory_bytes(_options: &Self::Options, _size: CopySize) -> u64 {
        0
    }

    /// Returns the database's search index, if it is built in the background. This method must not block.
    fn index(&self) -> Option<&dyn ShardIndex> {
        None
    }

    /// Whether clients' writes of values have to wait while this copy is the primary. Unlike
    /// [`admit_forwarded`](ShardStore::admit_forwarded), this applies to one copy, and to the node's own clients too. It must not block.
    fn throttles_writes(&self) -> bool {
        false
    }

    /// Called with true once this database is created as a half of a split, and with false at the cut. Meanwhile, it only repeats
    /// the writes of another database.
    fn set_half(&self, _is_half: bool) {}

    /// Called repeatedly for a few seconds while a cut is near, and at the cut. Requests wait for a cut, so the node's background work
    /// should pause for a moment.
    fn before_cut(_options: &Self::Options) {}

    /// Called when the node shuts down gracefully. A database may save what shortens its next [`open`](ShardStore::open), such as
    /// a search index. `open` must check that against the rows, since writes may follow this call, and a crash skips it.
    fn before_shutdown(&self) {}
}

/// The content of a shard during a search: the database, and the rows that were unflushed when the view was created. Writes
/// continue meanwhile. The search sees each key as it was at some time between the view's creation and the search's end.
///
/// This holds because an unflushed (`fresh`) key is read from the view, regardless of what the database has by now. Any other key
/// is read from the database, which has the value from the view's creation or one that was flushed since.
pub struct View<'a, S> {
    store: &'a S,
    content: &'a RwLock<Content>,
    partition: Option<&'a Partition>,
    fresh: Vec<Row>,
    outdated: BTreeSet<Key>,
    /// Ascending. These keys count as outdated.
    damaged: Vec<Key>,
    /// Some of the damaged keys are not lost.
    awaits_repair: bool,
}

impl<'a, S: ShardStore> View<'a, S> {
    pub(crate) fn new(store: &'a S, content: &'a RwLock<Content>, partition: Option<&'a Partition>) -> Self {
        let now = read(content);
        let (fresh, pending_deletes) = (now.fresh(usize::MAX), now.pending_deletes(usize::MAX));
        let damaged: Vec<Key> = now.damaged_after(None).map(|(key, _)| key.clone()).collect();
        let awaits_repair = now.awaited_rows() > 0;
        drop(now);
        let replaced = fresh.iter().map(|row| &row.key).chain(&damaged).cloned();
        let outdated = pending_deletes.into_iter().chain(replaced).collect();
        Self { store, content, partition, outdated, fresh, damaged, awaits_repair }
    }

    /// Whether one of `keys` is damaged. Without keys: whether any row waits for its repair.
    pub(crate) fn lacks(&self, keys: Option<&[Key]>) -> bool {
        keys.map_or(self.awaits_repair, |keys| keys.iter().any(|key| self.damaged.binary_search(key).is_ok()))
    }

    /// Returns the partition that the search is restricted to. [`rows`](View::rows) applies that restriction. The database and
    /// all other methods cover the whole shard, so the search must filter their keys.
    pub fn partition(&self) -> Option<&Partition> {
        self.partition
    }

    /// Returns the database. Some of its rows may be outdated ([`is_current`](View::is_current)).
    pub fn store(&self) -> &S {
        self.store
    }

    /// Whether the database's row of `key` is up to date.
    pub fn is_current(&self, key: &str) -> bool {
        !self.outdated.contains(key)
    }

    /// Returns how many of the database's rows may be outdated. A top-n search must request this many extra rows.
    pub fn outdated(&self) -> usize {
        self.outdated.len()
    }

    /// Returns the stamp of the value that this view has for `key`, or of an older one, provided that the value is read afterwards.
    /// Returns `None` if there is none, or if a newer value has replaced it.
    pub fn stamp(&self, key: &str) -> Option<Position> {
        match self.fresh.binary_search_by(|row| (*row.key).cmp(key)) {
            Ok(at) => Some(self.fresh[at].position),
            Err(_) => read(self.content)
                .entry(key)
                .filter(|(_, entry)| entry.held == Held::InDatabase)
                .map(|(_, entry)| entry.position),
        }
    }

    /// Returns the current size of `key` and its value in bytes, without reading the value. Returns 0 if there is no such key.
    pub fn size_bytes(&self, key: &str) -> u64 {
        read(self.content).entry(key).map_or(0, |(_, entry)| entry.bytes())
    }

    /// Iterates over the keys whose row in the database may be outdated, in ascending order.
    pub fn outdated_keys(&self) -> impl Iterator<Item = &Key> {
        self.outdated.iter()
    }

    /// Returns the keys whose rows are lost, in ascending order. They count as outdated, and have no value.
    pub fn lost_keys(&self) -> &[Key] {
        // A search that could need any other damaged row doesn't start.
        &self.damaged
    }

    /// Returns the first [`MAX_LOST_KEYS`] lost keys within the search's partition.
    pub(crate) fn first_lost_keys(&self) -> Vec<Key> {
        let is_covered = |key: &&Key| self.partition.is_none_or(|partition| partition.contains(key));
        self.damaged.iter().filter(is_covered).take(MAX_LOST_KEYS).cloned().collect()
    }

    /// Iterates over all current rows in key order, for databases without an index. Rows are read lazily. A search with a
    /// [`partition`](View::partition) gets only the rows of that.
    ///
    /// # Errors
    /// If a row can't be read.
    pub fn rows(&self) -> impl Iterator<Item = Result<Row, StoreFault>> {
        let keys = read(self.content).keys(self.partition.map_or("", Partition::prefix));
        keys.into_iter().filter_map(move |key| read_row(self.content, self.store, &key)?.1.transpose())
    }

    /// Returns the rows that are not yet flushed to the database, in key order.
    pub fn fresh(&self) -> &[Row] {
        &self.fresh
    }
}

/// Reads and verifies the row of `key`, if that has an entry. The content is not locked while the database is read, since a read
/// that hangs would then block the node's heartbeats.
pub(crate) fn read_row<S: ShardStore>(
    content: &RwLock<Content>,
    store: &S,
    key: &Key,
) -> Option<(Entry, Result<Option<Row>, StoreFault>)> {
    loop {
        let (entry, fresh) = {
            let content = read(content);
            (content.entry(key)?.1.clone(), content.fresh_value(key))
        };
        let row = entry.row(key, fresh, |key| store.try_get(key));
        // The entry changes before a flush can change the database's row.
        let is_same = |(_, now): (&Key, &Entry)| (now.position, now.held) == (entry.position, entry.held);
        if entry.held != Held::InDatabase || read(content).entry(key).is_some_and(is_same) {
            return Some((entry, row));
        }
    }
}

fn read(content: &RwLock<Content>) -> RwLockReadGuard<'_, Content> {
    // No change leaves the content half done, so a panic elsewhere does no harm here.
    content.read().unwrap_or_else(PoisonError::into_inner)
}
