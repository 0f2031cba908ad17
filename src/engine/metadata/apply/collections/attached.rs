//! What the commands for collections do for attached ones (`metadata/attached.rs`).
//!
//! Their files are the user's. So no step in a collection's life retires a copy, which would make its server delete it.

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::{AttachedStorage, MinInSync, Phase};

use crate::engine::metadata::apply::tx::{About, Tx};
use crate::engine::metadata::collections::{CollectionRow, CollectionSettings, NewCollection};
use crate::engine::metadata::messages::{CollectionMessage, PoolReason, Reason, Unsupported};
use crate::engine::metadata::{Pool, Rejection, ShardRow};

/// Returns the settings that an attached collection starts from. The cluster's are meant for other nodes.
pub(super) fn initial_settings(cluster: CollectionSettings) -> CollectionSettings {
    CollectionSettings {
        replication_factor: 1,
        min_in_sync: 1,
        is_fixed_at_one: true,
        split_bytes: None,
        split_auto: false,
        split_hot: false,
        split_interval_ms: cluster.split_interval_ms,
    }
}

/// Checks the parts of a request that don't end up in the collection's row.
pub(super) fn check_request(new: &NewCollection) -> Result<(), Rejection> {
    if new.restore.is_some() {
        return Err(PoolReason::NoBackups.into());
    }
    if new.num_shards.is_none() {
        return Err(PoolReason::NeedsShards.into());
    }
    Ok(())
}

/// Refuses what the servers of a named collection can't do.
pub(super) fn check_supported(row: &CollectionRow, storage: AttachedStorage) -> Result<(), Rejection> {
    let settings = row.settings;
    if storage == AttachedStorage::Local && settings.replication_factor > 1 {
        return Err(PoolReason::LocalCopies.into());
    }
    if matches!(settings.min_in_sync_setting(), MinInSync::Fixed(2..)) {
        return Err(Reason::NotForAttached(Unsupported::MinInSync).into());
    }
    if settings.split_policy().is_automatic() {
        return Err(Reason::NotForAttached(Unsupported::Splits).into());
    }
    if row.is_partitioned() {
        return Err(PoolReason::NoPartitions.into());
    }
    if row.config != "{}" {
        return Err(PoolReason::NoConfig.into());
    }
    Ok(())
}

impl Tx<'_> {
    /// Ends the grants of a dropped collection within one lease, even on a server that never installs the drop.
    pub(super) fn revoke_grants(&mut self, id: CollectionId) {
        for node in self.servers_of(id) {
            if self.state.copies_of(&node) > 0 {
                self.revoke_primary_role(&node);
            }
        }
    }

    /// Gives an undropped collection tokens above all others, since another collection may have used its storage meanwhile.
    pub(super) fn renew_tokens(&mut self, id: CollectionId) {
        const WHY: &str = "the collection was undropped";
        let assigned = self.state.shards_in(id).filter(|row| row.primary.is_some());
        for mut shard in assigned.cloned().collect::<Vec<ShardRow>>() {
            shard.epoch = shard.epoch.max(self.token_floor(shard.id));
            // The primary opens the shard again, so no other server may take it over without waiting for its lease.
            shard.lost = false;
            match self.migration_of(&shard) {
                Some(migration) if migration.phase == Phase::HandingOver => {
                    self.raise_epoch_in_hand_over(&mut shard, migration, WHY);
                }
                Some(migration) => {
                    shard.raise_epoch();
                    self.restart_migration(&mut shard, migration, WHY);
                }
                None => shard.raise_epoch(),
            }
            self.put_shard(shard);
        }
    }

    /// Records the highest token of a collection whose shards are about to be removed.
    pub(super) fn remember_tokens(&mut self, id: CollectionId) {
        let epochs = self.state.shards_in(id).map(|row| row.epoch);
        if let Some(highest) = epochs.chain(self.state.tables.purged_epoch.row().copied()).max() {
            let row = self.state.tables.purged_epoch.put((), highest);
            self.changed(row);
        }
    }

    /// Removes the servers of a collection that is gone. They can serve no other, and have no roles left.
    pub(super) fn remove_servers(&mut self, id: CollectionId) {
        for node in self.servers_of(id) {
            self.remove_server(&node, id);
        }
    }

    /// Removes the servers that a suspended cluster has admitted, but whose collection it has not recovered.
    pub(in crate::engine::metadata::apply) fn remove_stray_servers(&mut self) {
        let state = &*self.state;
        let served = state.node_index.served.iter().filter(|(_, id)| !id.is_default());
        let strays = served.filter(|(node, id)| state.storage_of(**id) != state.storage_of_node(node));
        for (node, id) in strays.map(|(node, id)| (node.clone(), *id)).collect::<Vec<_>>() {
            self.remove_server(&node, id);
        }
    }

    fn remove_server(&mut self, node: &NodeId, id: CollectionId) {
        let Some(incarnation) = self.state.node(node).map(|row| row.incarnation) else { return };
        // A node that registers under this name later continues above this incarnation.
        let floor = &mut self.state.head.incarnation_floor;
        *floor = (*floor).max(incarnation);
        self.forget_store(node);
        self.remove_node(node);
        let about = About { node: Some(node), ..About::default() };
        self.emit(about, CollectionMessage::ServerRemoved { node: node.clone(), id });
        self.clear_key(node);
    }

    fn servers_of(&self, id: CollectionId) -> Vec<NodeId> {
        self.state.nodes_in(Pool::Attached(id)).map(|row| row.id.clone()).collect()
    }

    /// Reports a change of `default` if it has a record, and its storage has changed with its nodes.
    pub(in crate::engine::metadata::apply) fn note_default_storage(&mut self) {
        let state = &*self.state;
        let id = CollectionId::DEFAULT;
        if state.storage_of(id) != self.default_storage
            && state.has_pools()
            && state.tables.collections.contains(&id)
        {
            self.collections.insert(id);
        }
    }
}
