//! Implements the client library's storage traits on the simulated disk, for one process.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use ruvector_cluster_data_node::agent::HostError;
use ruvector_cluster_data_node::copies::{
    Carried, CopySize, CopyStore, DiskAge, Halves, NodeStore, group_of,
};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::cutting::has_key;
use ruvector_cluster_data_node::replica::memory::MemoryStore;
use ruvector_cluster_data_node::replica::store::{StoreAction, StoreError, StoreResult, StoreState};
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_data_node::unstable::{CutRule, PartitionStore, Partitioning};
use ruvector_cluster_protocol::hashing::{Cuts, PartitionHash, Separator};
use ruvector_cluster_protocol::ids::{Position, ShardId};
use ruvector_cluster_protocol::wire::DominantPartition;

use super::halves::Division;
use super::{DataDisk, Life};

/// The free space that a simulated disk reports.
const FREE_BYTES: u64 = 1 << 40;

/// A disk, opened by a process.
pub(crate) struct OpenDisk {
    disk: DataDisk,
    life: Life,
}

/// One copy on the disk.
pub(crate) struct DiskCopy {
    disk: DataDisk,
    life: Life,
    shard: ShardId,
    cuts_of_new_copy: Mutex<Cuts>,
    is_discarded: AtomicBool,
}

impl OpenDisk {
    /// Opens the disk for a new process.
    pub(crate) fn new(disk: DataDisk) -> Self {
        let life = disk.open();
        Self { disk, life }
    }
}

#[async_trait]
impl NodeStore for OpenDisk {
    type Copy = DiskCopy;

    async fn shards(&self) -> Result<Vec<ShardId>, HostError> {
        Ok(self.disk.shards())
    }

    async fn open(&self, shard: ShardId) -> Result<DiskCopy, HostError> {
        Ok(DiskCopy {
            disk: self.disk.clone(),
            life: self.life,
            shard,
            cuts_of_new_copy: Mutex::default(),
            is_discarded: AtomicBool::new(false),
        })
    }

    fn generation(&self) -> u64 {
        self.disk.generation()
    }

    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        self.disk.save_generation(self.life, generation).await;
        Ok(())
    }

    fn cluster_id(&self) -> Option<String> {
        self.disk.cluster_id()
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        self.disk.save_cluster_id(self.life, cluster_id).await;
        Ok(())
    }

    fn age(&self) -> Option<DiskAge> {
        Some(self.disk.age())
    }

    async fn save_age(&self, age: DiskAge) -> Result<(), HostError> {
        let is_saved = self.disk.save_age(self.life, age).await;
        is_saved.then_some(()).ok_or_else(|| HostError("the disk is full".to_owned()))
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(FREE_BYTES)
    }

    fn can_split(&self) -> bool {
        true
    }

    async fn divide(&self, copy: Arc<DiskCopy>, into: Arc<DiskCopy>) -> Result<Box<dyn Halves>, StoreError> {
        self.divide_by(copy, into, CutRule::default()).await
    }

    fn partition_store(&self) -> Option<&dyn PartitionStore<DiskCopy>> {
        Some(self)
    }
}

#[async_trait]
impl PartitionStore<DiskCopy> for OpenDisk {
    fn partitioning(&self, shard: ShardId) -> Option<Partitioning> {
        let state = self.disk.state();
        Partitioning::of(&state.collections.values().find(|stored| stored.shards.contains(&shard))?.record)
    }

    /// Simulated shards are tiny, so any majority of the keys dominates.
    fn measure(&self, shard: ShardId, copy: &DiskCopy, separator: Separator) -> Option<DominantPartition> {
        let content = self.disk.readable(shard, MemoryStore::copy).filter(|content| content.state.full)?;
        let mut counts = BTreeMap::<PartitionHash, usize>::new();
        for name in content.writes.keys().filter_map(|key| separator.partition_of(key).ok()) {
            *counts.entry(PartitionHash::of(name)).or_default() += 1;
        }
        let majority = counts.into_iter().find(|(_, count)| *count > content.writes.len() / 2);
        Some(DominantPartition::new(shard, copy.cuts().len() as u32, majority.map(|(hash, _)| hash)))
    }

    async fn divide_by(
        &self,
        copy: Arc<DiskCopy>,
        _into: Arc<DiskCopy>,
        rule: CutRule,
    ) -> Result<Box<dyn Halves>, StoreError> {
        Ok(Box::new(Division::start(&self.disk, self.life, copy.shard, rule)?))
    }
}

impl DiskCopy {
    /// Fails the actions in flight and all later ones, so that none brings back a copy of a deleted collection.
    pub(crate) fn discard(&self) {
        self.is_discarded.store(true, Ordering::Relaxed);
    }

    fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::Relaxed)
    }

    /// Returns the last write of `key`, or `None` if there is no readable copy, or a cut has given the key to another shard.
    pub(crate) async fn read(&self, key: &Key) -> Option<Write> {
        // Split the read's latency between before and after the moment of the read.
        tokio::time::sleep(self.disk.sync_time() / 4).await;
        let write = self
            .disk
            .read(self.shard, key)
            .filter(|_| has_key(self.shard, &self.disk.last_cuts(self.shard), key))?;
        tokio::time::sleep(self.disk.sync_time() / 4).await;
        Some(write)
    }
}

#[async_trait]
impl CopyStore for DiskCopy {
    async fn found(&self) -> Result<Option<StoreState>, StoreError> {
        Ok(self.disk.found(self.shard))
    }

    /// Executes as many actions as share one sync.
    async fn carry_out(&self, mut actions: Vec<StoreAction>) -> Carried {
        let left = actions.split_off(group_of(&actions));
        if !self.is_discarded() && !self.disk.begin(self.life, self.shard, &actions) {
            actions.extend(left);
            return Carried { results: Vec::new(), left: actions };
        }
        if let Some(slot) = self.disk.state().copies.get_mut(&self.shard).filter(|_| !self.is_discarded()) {
            slot.cuts_of_new_copy =
                self.cuts_of_new_copy.lock().unwrap_or_else(PoisonError::into_inner).clone();
        }
        tokio::time::sleep(self.disk.sync_time()).await;
        if self.is_discarded() {
            return Carried { results: vec![StoreResult::Failed; actions.len()], left };
        }
        match self.disk.finish(self.life, self.shard) {
            Some(results) => Carried { results, left },
            // The process has ended, so the call never returns.
            None => std::future::pending().await,
        }
    }

    async fn read_stamps(&self, keys: Vec<Key>) -> Option<Vec<Option<Position>>> {
        tokio::time::sleep(self.disk.sync_time() / 4).await;
        let stamp = |key| self.disk.read(self.shard, key).map(|write| write.value.map(|_| write.position));
        let stamps = keys.iter().map(stamp).collect();
        tokio::time::sleep(self.disk.sync_time() / 4).await;
        stamps
    }

    fn size(&self) -> Option<CopySize> {
        self.disk.size(self.shard)
    }

    fn cuts(&self) -> Cuts {
        let cuts = self.disk.last_cuts(self.shard);
        if cuts.is_empty() || self.disk.found(self.shard).is_some() { cuts } else { Cuts::default() }
    }

    fn set_cuts_of_new_copy(&self, cuts: Cuts) {
        *self.cuts_of_new_copy.lock().unwrap_or_else(PoisonError::into_inner) = cuts;
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_witness::SharedRng;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn purge_fails_the_actions_in_flight_and_later_ones() {
        let disk = DataDisk::new(SharedRng::new(1));
        let copy = OpenDisk::new(disk.clone()).open(ShardId(3)).await.unwrap();
        let purge = async {
            copy.discard();
            disk.state().copies.clear();
        };
        let (in_flight, ()) = tokio::join!(biased; copy.carry_out(vec![StoreAction::Create]), purge);
        assert_eq!(in_flight.results, [StoreResult::Failed]);
        assert_eq!(copy.carry_out(vec![StoreAction::Create]).await.results, [StoreResult::Failed]);
        assert_eq!(disk.shards(), []);
    }
}
