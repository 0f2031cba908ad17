//! Connects a node's collections to its `Agent`. This module decides which assignments the copies may get, and when the files
//! of a collection are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::{CollectionError, CollectionRecord, CollectionsReport, ConfigNotice};
use tokio::task::spawn_blocking;

use super::Collections;
use crate::agent::{CollectionHost, CollectionShards, LeaseWatch};
use crate::storage::node_store::NodeCopies;
use crate::store::ShardStore;

/// The agent's view of a node's collections.
pub(super) struct Host<S: ShardStore> {
    collections: Arc<Collections<S>>,
    copies: Arc<NodeCopies<S>>,
    lease: LeaseWatch,
    failed_deletions: Arc<Recurring>,
}

impl<S: ShardStore> Collections<S> {
    /// Returns the agent's view of the collections of `copies`, if the store supports named ones.
    pub(crate) fn host(copies: &Arc<NodeCopies<S>>, lease: &LeaseWatch) -> Option<Arc<dyn CollectionHost>> {
        S::COLLECTIONS.then(|| {
            let (collections, copies) = (copies.node_store().collections.clone(), copies.clone());
            Arc::new(Host { collections, copies, lease: lease.clone(), failed_deletions: Arc::default() })
                as _
        })
    }
}

impl<S: ShardStore> Host<S> {
    /// Ends the tasks of the shards that were opened before their collection was known, and so in the directory of `default`.
    /// The checkpoints of a registration may name such shards.
    async fn close_misplaced(&self, id: CollectionId, shards: &BTreeSet<ShardId>) -> Result<(), String> {
        let mut misplaced = shards.clone();
        misplaced.retain(|shard| !id.is_default() && !self.collections.read().by_shard.contains_key(shard));
        misplaced.retain(|shard| self.copies.store(*shard).is_some());
        let Some(first) = misplaced.first() else { return Ok(()) };
        let are_empty = misplaced.iter().all(|shard| self.copies.size(*shard).is_none());
        if are_empty && self.copies.remove(&misplaced).await.is_some() {
            return Ok(());
        }
        Err(format!("this node has a shard with the id {first} in the collection `default`"))
    }

    async fn save(&self, id: CollectionId) -> Result<(), String> {
        if self.collections.unsaved(id).is_none() {
            return Ok(());
        }
        let (collections, disk) = (self.collections.clone(), self.lease.disk());
        // The assignments that wait for this call may take the node's roles away. The agent retries, and each attempt on a hung disk
        // would block another thread.
        let is_blocked = disk.stall().is_some() && collections.writing.try_lock().is_err();
        let saved = if is_blocked {
            None
        } else {
            disk.unless_stalled(spawn_blocking(move || collections.save(id))).await
        };
        let saved = saved.map_or_else(
            || Err(io::Error::other("the disk has stalled")),
            |saved| saved.map_err(io::Error::other).flatten(),
        );
        saved
            .map_err(|error| format!("cannot write to {}: {error}", self.collections.files.dir(id).display()))
    }

    /// Logs new errors, and has them reported at once.
    fn set_errors(&self, errors: BTreeMap<CollectionId, String>) {
        let before = std::mem::replace(&mut self.collections.write().errors, errors.clone());
        for (collection, error) in errors.iter().filter(|(id, error)| before.get(id) != Some(error)) {
            tracing::error!(%collection, error, "cannot install a collection; other collections are not affected");
        }
        if before != errors {
            self.lease.renew_soon();
        }
    }

    /// Returns one notice for each collection with a copy that has any.
    fn notices(&self) -> Vec<ConfigNotice> {
        let mut by_id = BTreeMap::new();
        for (shard, store) in self.copies.stores() {
            let Some(detail) = store.inner().with_database(S::config_notice).flatten() else { continue };
            let id = self.collections.read().by_shard.get(&shard).copied().unwrap_or(CollectionId::DEFAULT);
            by_id.entry(id).or_insert(detail);
        }
        by_id.into_iter().map(|(id, detail)| ConfigNotice::new(id, detail)).collect()
    }

    async fn is_unused(&self, id: CollectionId) -> bool {
        let files = self.collections.files.clone();
        let disk = self.lease.disk();
        disk.stall().is_none()
            && matches!(
                disk.unless_stalled(spawn_blocking(move || files.is_unused(id))).await,
                Some(Ok(Ok(true)))
            )
    }

    /// Ends the tasks of a collection's shards, and deletes its files in the background. Does nothing while one is being split.
    async fn start_deletion(&self, id: CollectionId) {
        let Some(stores) = self.copies.remove(&self.collections.shards_of(id)).await else { return };
        self.collections.write().by_id.entry(id).and_modify(|entry| entry.is_leaving = true);
        let (collections, lease, failures) =
            (self.collections.clone(), self.lease.clone(), self.failed_deletions.clone());
        spawn_blocking(move || {
            stores.into_iter().for_each(|store| store.inner().discard());
            match collections.delete(id) {
                Ok(()) => {
                    tracing::info!(collection = %id, "deleted this node's files of a collection");
                    lease.renew_soon();
                }
                Err(error) => {
                    if let Some(times) = failures.came(SystemClock.boot_ms()) {
                        tracing::error!(collection = %id, %error, times, "cannot delete the files of a collection, retrying");
                    }
                }
            }
        });
    }
}

#[async_trait]
impl<S: ShardStore> CollectionHost for Host<S> {
    fn is_named_only(&self) -> bool {
        self.collections.is_named_only
    }

    fn kind(&self) -> Option<String> {
        self.collections.kind.clone()
    }

    fn supports_partitions(&self) -> bool {
        S::PARTITIONS
    }

    async fn admit(&self, assigned: Vec<CollectionShards>) -> BTreeSet<CollectionId> {
        let (mut refused, mut errors) = (BTreeSet::new(), BTreeMap::new());
        for CollectionShards { record, shards } in assigned {
            let id = record.id;
            let closed = self.close_misplaced(id, &shards).await;
            if let Err(error) = closed.and_then(|()| self.collections.accept(&record, &shards)) {
                refused.extend((!is_on(Mutant::BadConfigInstalled)).then_some(id));
                errors.insert(id, error);
            } else if let Err(error) = self.save(id).await {
                // Existing copies must get their assignments even on a full disk, since those may move them away.
                let has_dir = self.collections.read().by_id.get(&id).is_some_and(|entry| entry.has_dir);
                refused.extend((!id.is_default() && !has_dir).then_some(id));
                errors.insert(id, error);
            }
        }
        self.set_errors(errors);
        refused
    }

    async fn release(&self, assigned: &BTreeSet<CollectionId>, purged: &[CollectionId]) {
        let unassigned: Vec<_> = {
            let state = self.collections.read();
            let staying = state.by_id.iter().filter(|(_, entry)| !entry.is_leaving);
            staying.map(|(id, _)| *id).filter(|id| !assigned.contains(id)).collect()
        };
        for id in unassigned {
            if purged.contains(&id) || is_on(Mutant::AbsenceDeletes) || self.is_unused(id).await {
                self.start_deletion(id).await;
            }
        }
    }

    fn report(&self) -> CollectionsReport {
        let mut report = CollectionsReport::default();
        report.stored = self.collections.stored();
        report.notices = self.notices();
        let state = self.collections.read();
        report.errors = state.errors.iter().map(|(id, why)| CollectionError::new(*id, why.clone())).collect();
        report
    }

    fn records(&self) -> Vec<CollectionRecord> {
        let state = self.collections.read();
        let staying = state.by_id.values().filter(|entry| !entry.is_leaving);
        staying.filter_map(|entry| entry.record.as_deref().cloned()).collect()
    }
}
