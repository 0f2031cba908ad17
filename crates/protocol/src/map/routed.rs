//! The result of routing a key with one version of the map.

use std::ops::Deref;
use std::sync::Arc;

use super::compact::CompactMap;
use super::view::{NodeView, ShardView};
use crate::ids::{Epoch, Revision, ShardId};
use crate::wire::Route;

/// A borrowed map, which does not change while the guard is held. Drop it soon, and before any wait. To hold a map for longer,
/// use [`MapCache::get`](super::MapCache::get).
#[derive(Debug)]
pub struct MapGuard(pub(super) arc_swap::Guard<Arc<CompactMap>>);

impl Deref for MapGuard {
    type Target = CompactMap;
    #[inline]
    fn deref(&self) -> &CompactMap {
        &self.0
    }
}

/// The route of a key, according to one version of the map.
#[derive(Debug)]
pub struct Routed {
    map: MapGuard,
    shard: ShardId,
    epoch: Epoch,
}

impl Routed {
    #[inline]
    pub(super) fn new(map: MapGuard, key: &str) -> Option<Self> {
        let shard = map.shard_of_key(key);
        let epoch = map.shard(shard)?.epoch;
        Some(Self { map, shard, epoch })
    }

    /// Returns the key's shard.
    #[inline]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the shard's epoch, which must be sent with each request.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the shard with its copies.
    #[inline]
    pub fn view(&self) -> Option<ShardView<'_>> {
        self.map.shard(self.shard)
    }

    /// Returns the shard's primary, if it has one with a known address.
    #[inline]
    pub fn primary(&self) -> Option<NodeView<'_>> {
        self.view()?.primary().filter(|node| node.addr().is_some())
    }

    /// Iterates in order over the replicas that have a known address.
    pub fn replicas(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.view().into_iter().flat_map(|shard| shard.replicas()).filter(|node| node.addr().is_some())
    }

    /// Iterates over the in-sync set, starting with the primary.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.view().into_iter().flat_map(|shard| shard.in_sync())
    }

    /// Returns the map's generation.
    pub fn generation(&self) -> u64 {
        self.map.generation
    }

    /// Returns the map's revision.
    pub fn revision(&self) -> Revision {
        self.map.revision
    }

    /// Returns an owned route in the format of `GET /v1/route`.
    pub fn to_wire(&self, key: &str) -> Route {
        Route {
            key: key.to_owned(),
            shard: self.shard,
            epoch: self.epoch,
            primary: self.primary().and_then(|node| node.to_wire()),
            replicas: self.replicas().filter_map(|node| node.to_wire()).collect(),
            generation: self.generation(),
            revision: self.revision(),
        }
    }
}
