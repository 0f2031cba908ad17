//! Tracks the collections that a data node holds: their records, their databases' options, and which shards belong to them.
//!
//! Records come from the assignments, which always replace the stored ones. After a restore, that may be an older revision.
//!
//! Invariants:
//! - A collection's record is durable before its first copy is created, since a copy can't be opened without the config.
//! - Builds that don't know partitions are locked out of the directory while it has a partitioned collection.
//! - A record fences names as soon as it arrives, even if it can't be persisted.
//! - Copies are deleted with their collection only if a control node has said that it was purged. Absence deletes no copy.

pub(crate) mod files;
mod host;
mod memory;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::{CollectionRecord, CollectionState, StoredCollection};

use crate::replica::partitioning::Partitioning;
use crate::storage::dir::{DataDir, PARTITIONED_FORMAT};
use crate::store::{NAMED_ONLY_LAYOUT, ShardStore};
use files::{CollectionFiles, Found};

/// The collections of a node. It has `default` only if that has a record.
pub(crate) struct Collections<S: ShardStore> {
    dir: Arc<DataDir>,
    files: CollectionFiles,
    /// The options of `default`.
    options: S::Options,
    is_named_only: bool,
    /// The result of [`ShardStore::node_kind`].
    pub(crate) kind: Option<String>,
    /// Never locked during I/O.
    state: RwLock<State<S>>,
    /// Locked to write a record or the format version. The write of a session that has ended may still be in flight.
    writing: Mutex<()>,
}

struct State<S: ShardStore> {
    by_id: BTreeMap<CollectionId, Entry<S>>,
    /// The shards of named collections.
    by_shard: BTreeMap<ShardId, CollectionId>,
    /// The errors of the assigned collections.
    errors: BTreeMap<CollectionId, String>,
}

struct Entry<S: ShardStore> {
    /// `None` if the file is damaged, and no control node has sent the record yet.
    record: Option<Arc<CollectionRecord>>,
    /// Why its copies can't be opened, if it has no options.
    options: Result<S::Options, String>,
    /// The record on disk.
    saved: Option<Arc<CollectionRecord>>,
    /// Its directory is durable.
    has_dir: bool,
    /// Its files are being deleted.
    is_leaving: bool,
    final_record: FinalRecord,
}

/// Receives the record with which a collection leaves the node, for the calls that outlast it.
pub(crate) type FinalRecord = Arc<OnceLock<Arc<CollectionRecord>>>;

impl<S: ShardStore> Entry<S> {
    fn report_dropped(&self) {
        if let (Some(record), Ok(options)) = (&self.record, &self.options) {
            S::set_dropped(options, record.state == CollectionState::Dropped);
        }
    }
}

impl<S: ShardStore> Collections<S> {
    /// Reads the collections in `dir`. Blocks.
    pub(crate) fn open(dir: Arc<DataDir>, options: S::Options) -> io::Result<Self> {
        let files = CollectionFiles::new(dir.path());
        let mut state = State { by_id: BTreeMap::new(), by_shard: BTreeMap::new(), errors: BTreeMap::new() };
        for Found { id, record, shards } in files.load()? {
            // An operator may have restored an older identity file.
            let is_partitioned = record.as_ref().is_some_and(|record| record.partition_separator.is_some());
            if is_partitioned && dir.identity().format < PARTITIONED_FORMAT {
                dir.require_partitions()?;
            }
            let record = record.map(Arc::new);
            let options = match &record {
                Some(record) => options_of::<S>(&options, record),
                None => Err("its record is damaged".to_owned()),
            };
            state.by_shard.extend(shards.into_iter().map(|shard| (shard, id)));
            let entry = Entry {
                saved: record.clone(),
                record,
                options,
                has_dir: true,
                is_leaving: false,
                final_record: FinalRecord::default(),
            };
            entry.report_dropped();
            state.by_id.insert(id, entry);
        }
        let is_named_only = S::layout(&options) == NAMED_ONLY_LAYOUT;
        let kind = S::node_kind(&options);
        let (state, writing) = (RwLock::new(state), Mutex::default());
        let collections = Self { dir, files, options, is_named_only, kind, state, writing };
        collections.lower_format();
        Ok(collections)
    }

    /// Lowers the directory's format version if no partitioned collection is left. After a failure, the next start does. Blocks.
    fn lower_format(&self) {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        // A damaged record may be that of a partitioned collection.
        let is_plain = |entry: &Entry<S>| {
            entry.record.as_ref().is_some_and(|record| record.partition_separator.is_none())
        };
        let are_all_plain = self.read().by_id.values().all(is_plain);
        if are_all_plain && let Err(error) = self.dir.release_partitions() {
            tracing::warn!(%error, "cannot lower the data directory's format version, so older builds still refuse it");
        }
    }

    /// Returns the known shards of the named collections that can be opened.
    pub(crate) fn usable_shards(&self) -> Vec<ShardId> {
        let state = self.read();
        let is_usable = |id| state.by_id.get(id).is_some_and(|entry| entry.has_dir && entry.options.is_ok());
        state.by_shard.iter().filter(|(_, id)| is_usable(id)).map(|(shard, _)| *shard).collect()
    }

    /// Returns the named collections that the node has files of.
    pub(crate) fn stored(&self) -> Vec<StoredCollection> {
        let state = self.read();
        let named = state.by_id.iter().filter(|(id, _)| !id.is_default());
        named
            .map(|(id, entry)| StoredCollection::new(*id, entry.record.as_ref().map(|record| record.created)))
            .collect()
    }

    /// Deletes purged collections before any copy is open. After a failure, the copies stay closed and the agent retries. Blocks.
    pub(crate) fn delete_unopened(&self, purged: &[CollectionId]) {
        for collection in purged.iter().filter(|id| !id.is_default()) {
            match self.delete(*collection) {
                Ok(()) => tracing::info!(%collection, "deleted this node's files of a collection"),
                Err(error) => tracing::error!(%collection, %error, "cannot delete the files of a collection"),
            }
        }
    }

    /// Returns the directory and the options of a shard's copy. An unknown shard belongs to `default`.
    pub(crate) fn locate(&self, shard: ShardId) -> Result<(PathBuf, S::Options), String> {
        let state = self.read();
        let id = state.by_shard.get(&shard).copied().unwrap_or(CollectionId::DEFAULT);
        let options = match state.by_id.get(&id) {
            _ if id.is_default() && self.is_named_only => {
                Err("this node holds only named collections".to_owned())
            }
            _ if id.is_default() => Ok(self.options.clone()),
            Some(entry) if entry.has_dir && !entry.is_leaving => entry.options.clone(),
            Some(_) | None => Err(format!("collection {id} has no directory")),
        };
        Ok((self.files.copy_dir(id, shard), options?))
    }

    /// Runs `call` with the options of a shard's collection, unless that has none.
    pub(crate) fn with_options<T>(&self, shard: ShardId, call: impl FnOnce(&S::Options) -> T) -> Option<T> {
        let state = self.read();
        match state.by_shard.get(&shard) {
            Some(id) => state.by_id.get(id)?.options.as_ref().ok().map(call),
            None => Some(call(&self.options)),
        }
    }

    pub(crate) fn index_version(&self) -> Option<String> {
        S::index_version(&self.options)
    }

    /// Whether a shard belongs to a named collection.
    pub(crate) fn is_named(&self, shard: ShardId) -> bool {
        self.read().by_shard.contains_key(&shard)
    }

    /// Returns how the collection of a shard is partitioned.
    pub(crate) fn partitioning(&self, shard: ShardId) -> Option<Partitioning> {
        let state = self.read();
        Partitioning::of(state.by_id.get(state.by_shard.get(&shard)?)?.record.as_ref()?)
    }

    /// Returns the record that fences the names of a collection.
    pub(crate) fn record(&self, id: CollectionId) -> Option<Arc<CollectionRecord>> {
        self.read().by_id.get(&id)?.record.clone()
    }

    /// Returns `None` unless the node has the collection.
    pub(crate) fn final_record(&self, id: CollectionId) -> Option<FinalRecord> {
        Some(self.read().by_id.get(&id)?.final_record.clone())
    }

    /// Puts an assigned record into effect, and adds `shards` to its collection. Returns why it is refused, if it is.
    fn accept(&self, record: &Arc<CollectionRecord>, shards: &BTreeSet<ShardId>) -> Result<(), String> {
        let (mut state, id) = (self.write(), record.id);
        let State { by_id, by_shard, .. } = &mut *state;
        let owner = shards.iter().filter_map(|shard| by_shard.get(shard)).find(|owner| **owner != id);
        let is_other = |known: &Arc<CollectionRecord>| {
            known.created != record.created || known.partition_separator != record.partition_separator
        };
        let namesake = by_id.get(&id).and_then(|entry| entry.record.as_ref()).is_some_and(is_other);
        if let Some(other) = owner.copied().or(namesake.then_some(id)) {
            return Err(format!(
                "{} belongs to another collection with the same ids: stop the node, and move that directory away",
                self.files.dir(other).display()
            ));
        }
        let entry = by_id.entry(id).or_insert_with(|| Entry {
            record: None,
            options: Err(String::new()),
            saved: None,
            has_dir: false,
            is_leaving: false,
            final_record: FinalRecord::default(),
        });
        if entry.is_leaving {
            return Err("the node is still deleting its earlier files of the collection".to_owned());
        }
        entry.record = Some(record.clone());
        if entry.options.is_err() {
            entry.options = options_of::<S>(&self.options, record);
        }
        entry.report_dropped();
        by_shard.extend(shards.iter().filter(|_| !id.is_default()).map(|shard| (*shard, id)));
        entry.options.as_ref().map(drop).map_err(String::clone)
    }

    /// Returns the collection's record, if it differs from the one on disk.
    fn unsaved(&self, id: CollectionId) -> Option<Arc<CollectionRecord>> {
        let state = self.read();
        let entry = state.by_id.get(&id).filter(|entry| !entry.is_leaving && entry.saved != entry.record)?;
        entry.record.clone()
    }

    /// Persists the collection's record. Blocks.
    fn save(&self, id: CollectionId) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(record) = self.unsaved(id) else { return Ok(()) };
        let has_dir = self.read().by_id.get(&id).is_some_and(|entry| entry.has_dir);
        if record.partition_separator.is_some() && !has_dir {
            self.dir.require_partitions()?;
        }
        self.files.write(&record)?;
        if let Some(entry) = self.write().by_id.get_mut(&id) {
            (entry.saved, entry.has_dir) = (Some(record), true);
        }
        Ok(())
    }

    fn shards_of(&self, id: CollectionId) -> BTreeSet<ShardId> {
        self.read().by_shard.iter().filter(|(_, owner)| **owner == id).map(|(shard, _)| *shard).collect()
    }

    /// Deletes the files of a collection that is leaving, and forgets it. Its copies must be discarded. Blocks.
    fn delete(&self, id: CollectionId) -> io::Result<()> {
        // A write that began before the collection was leaving would create its directory again.
        drop(self.writing.lock());
        let deleted = self.files.delete(id);
        let mut state = self.write();
        if deleted.is_ok() {
            if let Some(Entry { record: Some(record), final_record, .. }) = state.by_id.remove(&id) {
                final_record.get_or_init(|| record);
            }
            state.by_shard.retain(|_, owner| *owner != id);
        } else if let Some(entry) = state.by_id.get_mut(&id) {
            // The directory may be renamed already, so a new assignment must create it again.
            (entry.saved, entry.has_dir, entry.is_leaving) = (None, false, false);
        }
        drop(state);
        deleted.map(|()| self.lower_format())
    }

    fn read(&self) -> RwLockReadGuard<'_, State<S>> {
        // Every change leaves the state valid, so a panic elsewhere does no harm here.
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State<S>> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the options of a collection's databases, given those of `default`.
pub(crate) fn options_of<S: ShardStore>(
    options: &S::Options,
    record: &CollectionRecord,
) -> Result<S::Options, String> {
    if record.id.is_default() {
        return Ok(options.clone());
    }
    if record.partition_separator.is_some() && !S::PARTITIONS {
        return Err("this data node does not support partitioned collections".to_owned());
    }
    let mut options = S::options_for(options, &record.config).map_err(|error| with_causes(&*error))?;
    if record.partition_separator.is_some() {
        S::set_partitioned(&mut options);
    }
    Ok(options)
}
