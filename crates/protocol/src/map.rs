//! The client's cache of the shard map. The map is immutable, and is only ever replaced by a newer one.
//!
//! Readers load the current map through an atomic pointer, so a reader never waits and never delays a writer. An update builds a
//! new map, which shares its unchanged parts with the old one, and swaps the pointer.
//!
//! Invariants:
//! - The cached pair (generation, revision) never decreases.
//! - Changes are applied to a clone of the map, so a map that a reader holds never changes.
//! - Routing a key takes no lock. Routing doesn't allocate either, except on the first call from each thread.
//!
//! Caveat: the map may be stale. That is harmless, since each request to a data node carries the shard's epoch, and a data node
//! rejects a request with a stale epoch.

mod collections;
mod compact;
mod freshness;
mod node_table;
#[cfg(test)]
mod partition_tests;
mod routed;
mod row;
mod splits;
mod table;
#[cfg(test)]
mod tests;
mod view;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::wire::{FullShardMap, MapChanges, ShardMap};

pub use collections::CollectionView;
pub use compact::{CompactMap, MapVersion};
use freshness::FreshnessState;
pub use freshness::{Freshness, Way};
pub use routed::{MapGuard, Routed};
pub use view::{NodeView, ShardView};

/// The cached shard map. Clones are cheap and share the cache.
#[derive(Clone, Debug)]
pub struct MapCache {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// [`CompactMap::empty`] until the first map is installed.
    cached: ArcSwap<CompactMap>,
    version: watch::Sender<Option<MapVersion>>,
    /// Serializes updates. Readers never take it.
    update_lock: Mutex<()>,
    freshness_state: Mutex<FreshnessState>,
}

impl Default for MapCache {
    fn default() -> Self {
        let inner = Inner {
            cached: ArcSwap::from_pointee(CompactMap::empty()),
            version: watch::channel(None).0,
            update_lock: Mutex::default(),
            freshness_state: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }
}

impl MapCache {
    /// Creates an empty cache.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the current map, if one has been loaded. The caller may hold on to it.
    pub fn get(&self) -> Option<Arc<CompactMap>> {
        let map = self.inner.cached.load_full();
        map.is_loaded().then_some(map)
    }

    /// Borrows the current map for a short lookup, if one has been loaded. Cheaper than [`MapCache::get`].
    #[inline]
    pub fn load(&self) -> Option<MapGuard> {
        let map = self.inner.cached.load();
        map.is_loaded().then_some(MapGuard(map))
    }

    /// Returns the version of the cached map.
    pub fn version(&self) -> Option<MapVersion> {
        self.load().map(|map| map.version())
    }

    /// Subscribes to version changes. [`MapCache::get`] returns a map that is at least as new as the received version.
    pub fn subscribe(&self) -> watch::Receiver<Option<MapVersion>> {
        self.inner.version.subscribe()
    }

    /// Installs the map if it is newer than the cached one. Returns whether it did. A map never replaces one of its generation
    /// that has more split-off shards.
    pub fn install_full(&self, full: FullShardMap) -> bool {
        let map = &full.map;
        let version = MapVersion { generation: map.generation, revision: map.revision };
        if self.version().is_some_and(|cached| cached >= version) {
            return false;
        }
        // The conversion is slow, so it runs before the lock is taken.
        let map = CompactMap::from_full(full);
        let _guard = self.update_lock();
        let is_newer =
            self.load().is_none_or(|cached| cached.version() < version && !map.lacks_cuts_of(&cached));
        if is_newer {
            self.publish(map);
        }
        is_newer
    }

    /// Like [`MapCache::install_full`], for a map with only the shards from bootstrap.
    pub fn install(&self, map: ShardMap) -> bool {
        self.install_full(map.into())
    }

    /// Applies `changes`, which must start at or before the cached revision. Readers see only the result. Returns false unless the
    /// cache has an older map of the same generation.
    pub fn apply(&self, changes: &MapChanges) -> bool {
        let _guard = self.update_lock();
        let Some(cached) = self.get() else { return false };
        let is_newer = cached.generation == changes.generation && cached.revision < changes.revision;
        if is_newer {
            self.publish(cached.with_changes(changes));
        }
        is_newer
    }

    /// Routes `key` by the cached map. Returns `None` until a map has been loaded.
    #[inline]
    pub fn route(&self, key: &str) -> Option<Routed> {
        Routed::new(self.load()?, key)
    }

    /// Returns how stale the map may be, and why.
    pub fn freshness(&self) -> Freshness {
        self.freshness_state().freshness(self.version())
    }

    /// Records that a control node has just confirmed that the cached map is current.
    pub(crate) fn note_current(&self, way: Way) {
        *self.freshness_state() =
            FreshnessState { current: Some((tokio::time::Instant::now(), way)), last_error: None };
    }

    /// Records why the map could not be confirmed.
    pub(crate) fn note_error(&self, error: String) {
        self.freshness_state().last_error = Some(error);
    }

    fn publish(&self, map: CompactMap) {
        let version = map.version();
        self.inner.cached.store(Arc::new(map));
        // Notify after storing the map, so that woken tasks see it.
        self.inner.version.send_replace(Some(version));
    }

    fn update_lock(&self) -> MutexGuard<'_, ()> {
        self.inner.update_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn freshness_state(&self) -> MutexGuard<'_, FreshnessState> {
        self.inner.freshness_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
