//! Lists and opens the copies in a data node's data directory, by implementing the trait `NodeStore`.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ruvector_cluster_protocol::control::Backoff;
use ruvector_cluster_protocol::hashing::Separator;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::DominantPartition;
use tokio::task::spawn_blocking;

use crate::agent::HostError;
use crate::copies::Halves;
use crate::copies::partitions::PartitionStore;
use crate::copies::{Blocking, Copies, DiskAge, NodeStore};
use crate::replica::partitioning::{CutRule, Partitioning};
use crate::replica::store::StoreError;
use crate::storage::collections::Collections;
use crate::storage::dir::DataDir;
use crate::storage::journaled::{Kept, SharedRepairs};
use crate::store::ShardStore;

/// The initial and maximum backoff for retrying a failed write to the directory, in milliseconds.
const FIRST_WAIT_MS: u64 = 100;
const MAX_WAIT_MS: u64 = 5_000;

/// More copies than this would open no faster, since they share one disk. Each needs temporary memory for its keys.
const MAX_CONCURRENT_OPENS: NonZeroUsize = NonZeroUsize::new(16).unwrap();

/// All copies of the node.
pub(crate) type NodeCopies<S> = Copies<Directory<S>>;

/// The data directory, and the collections in it.
pub(crate) struct Directory<S: ShardStore> {
    pub(crate) dir: Arc<DataDir>,
    pub(crate) collections: Arc<Collections<S>>,
    pub(crate) repairs: Arc<SharedRepairs>,
}

impl<S: ShardStore> Directory<S> {
    /// Reads the collections in `dir`. `options` are those of `default`.
    pub(crate) async fn load(dir: Arc<DataDir>, options: S::Options) -> Result<Self, HostError> {
        let shared = dir.clone();
        let opened = spawn_blocking(move || Collections::open(shared, options)).await.map_err(failed)?;
        let unread = |error| HostError(format!("cannot read the collections in the data directory: {error}"));
        Ok(Self { dir, collections: Arc::new(opened.map_err(unread)?), repairs: Arc::default() })
    }
}

#[async_trait]
impl<S: ShardStore> NodeStore for Directory<S> {
    type Copy = Blocking<Kept<S>>;

    async fn shards(&self) -> Result<Vec<ShardId>, HostError> {
        let dir = self.dir.clone();
        let found = spawn_blocking(move || dir.shards()).await.map_err(failed)?;
        let unread = |error| HostError(format!("cannot list the shards in the data directory: {error}"));
        let mut shards = self.collections.usable_shards();
        shards.extend(found.map_err(unread)?.into_iter().map(ShardId));
        shards.sort_unstable();
        Ok(shards)
    }

    async fn open(&self, shard: ShardId) -> Result<Self::Copy, HostError> {
        let located = self.collections.locate(shard);
        let (path, options) =
            located.map_err(|why| HostError(format!("cannot open shard {shard}: {why}")))?;
        // `CopyStore::found` opens it. The caller does not wait for that if the disk has stalled.
        let kept = Kept::unopened(path, options).partitioned(self.collections.partitioning(shard));
        Ok(Blocking::new(kept.sharing(self.repairs.clone())))
    }

    fn generation(&self) -> u64 {
        self.dir.identity().generation
    }

    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        keep_generation(&self.dir, generation).await
    }

    fn cluster_id(&self) -> Option<String> {
        self.dir.saved_cluster_id()
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        keep_cluster_id(&self.dir, cluster_id).await
    }

    fn age(&self) -> Option<DiskAge> {
        Some(self.dir.age())
    }

    async fn save_age(&self, age: DiskAge) -> Result<(), HostError> {
        let dir = self.dir.clone();
        let saved = spawn_blocking(move || dir.save_age(age)).await.map_err(failed)?;
        saved.map_err(|error| HostError(format!("cannot persist the node's incarnation: {error}")))
    }

    /// Two for each core, since an open also waits for reads and fsyncs.
    fn concurrent_opens(&self) -> NonZeroUsize {
        let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        cores.saturating_add(cores.get()).min(MAX_CONCURRENT_OPENS)
    }

    fn can_split(&self) -> bool {
        true
    }

    async fn divide(
        &self,
        copy: Arc<Self::Copy>,
        into: Arc<Self::Copy>,
    ) -> Result<Box<dyn Halves>, StoreError> {
        self.divide_by(copy, into, CutRule::default()).await
    }

    fn partition_store(&self) -> Option<&dyn PartitionStore<Self::Copy>> {
        Some(self)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.dir.known_space()?.free_bytes)
    }
}

#[async_trait]
impl<S: ShardStore> PartitionStore<Blocking<Kept<S>>> for Directory<S> {
    fn partitioning(&self, shard: ShardId) -> Option<Partitioning> {
        self.collections.partitioning(shard)
    }

    fn measure(
        &self,
        shard: ShardId,
        copy: &Blocking<Kept<S>>,
        separator: Separator,
    ) -> Option<DominantPartition> {
        copy.inner().inspect(|content| {
            DominantPartition::new(shard, content.cuts.len() as u32, content.dominant_partition(separator))
        })
    }

    async fn divide_by(
        &self,
        copy: Arc<Blocking<Kept<S>>>,
        into: Arc<Blocking<Kept<S>>>,
        rule: CutRule,
    ) -> Result<Box<dyn Halves>, StoreError> {
        copy.inner().divide(into.inner(), rule).await
    }
}

/// Persists the cluster's generation, retrying until it succeeds. The node must not act under the generation until then, and
/// exiting would not help.
///
/// # Errors
/// If the runtime shuts down.
pub(crate) async fn keep_generation(dir: &Arc<DataDir>, generation: u64) -> Result<(), HostError> {
    let mut waits = Backoff::new(FIRST_WAIT_MS, MAX_WAIT_MS);
    let mut is_logged = false;
    loop {
        let cloned = dir.clone();
        let saved = spawn_blocking(move || cloned.save_generation(generation)).await.map_err(failed)?;
        let Err(error) = saved else { return Ok(()) };
        if !std::mem::replace(&mut is_logged, true) {
            let beside = dir.shard(0);
            tracing::error!(beside = %beside.display(), %error, "cannot persist the cluster's generation, retrying; the node serves nothing in the new generation until that generation is persisted: check the disk");
        }
        tokio::time::sleep(Duration::from_millis(waits.next_ms())).await;
    }
}

/// Persists the cluster's id.
///
/// # Errors
/// If the id can't be made durable.
pub(crate) async fn keep_cluster_id(dir: &Arc<DataDir>, cluster_id: &str) -> Result<(), HostError> {
    let (dir, id) = (dir.clone(), cluster_id.to_owned());
    let saved = spawn_blocking(move || dir.save_cluster_id(&id)).await.map_err(failed)?;
    saved.map_err(|error| HostError(format!("cannot persist the cluster id: {error}")))
}

fn failed(error: impl std::fmt::Display) -> HostError {
    HostError(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ruvector_cluster_protocol::ids::NodeId;

    #[tokio::test]
    async fn failed_generation_write_is_retried() {
        let place = tempfile::tempdir().unwrap();
        let dir = Arc::new(DataDir::open(place.path(), &NodeId::new("d1").unwrap(), "").unwrap());
        let in_the_way = place.path().join("identity.new");
        std::fs::create_dir(&in_the_way).unwrap();
        let keeping = keep_generation(&dir, 3);
        tokio::pin!(keeping);
        let early = tokio::time::timeout(Duration::from_millis(200), &mut keeping).await;
        assert!(early.is_err() && dir.identity().generation == 0, "{early:?}");
        std::fs::remove_dir(&in_the_way).unwrap();
        keeping.await.unwrap();
        assert_eq!(dir.identity().generation, 3);
    }
}
