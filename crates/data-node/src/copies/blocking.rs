//! Adapts a blocking storage backend to the async trait `CopyStore`. The backend's calls run on tokio's blocking threads.
//!
//! Caveats:
//! - A panic in the backend is caught only in builds that unwind. With this workspace's release profile, a panic aborts the
//!   process.
//! - A call runs to completion even if its caller stops waiting for the result. The caller in this crate, `Copies`, always waits.

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::Position;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::task::JoinError;

use super::failing::Failing;
use super::store::{Carried, CopySize, CopyStore, Idle, PutOff};
use crate::replica::Key;
use crate::replica::store::{ReplicaStore, StoreAction, StoreError, StoreResult, StoreState};

/// A [`ReplicaStore`] for the shell. All calls but [`size`](BlockingStore::size) may block.
pub trait BlockingStore: ReplicaStore + 'static {
    /// See [`CopyStore::size`].
    fn size(&self) -> Option<CopySize>;

    /// See [`CopyStore::read_stamps`].
    fn read_stamps(&self, _keys: &[Key]) -> Option<Vec<Option<Position>>> {
        None
    }

    /// See [`CopyStore::cuts`].
    fn cuts(&self) -> Cuts {
        Cuts::default()
    }

    /// See [`CopyStore::set_cuts_of_new_copy`].
    fn set_cuts_of_new_copy(&self, _cuts: Cuts) {}

    /// See [`CopyStore::compaction_bytes`].
    fn compaction_bytes(&self) -> Option<u64> {
        None
    }

    /// See [`CopyStore::search_backlog`].
    fn search_backlog(&self) -> Option<u64> {
        None
    }

    /// See [`CopyStore::failing`].
    fn failing(&self) -> Option<Failing> {
        None
    }

    /// Executes `actions` in order, and returns their results. Fewer results than actions mean that the next action hit a full
    /// disk, or the fault that [`failing`](BlockingStore::failing) returns. Override this if appends can share an fsync.
    fn carry_out_all(&self, actions: &[StoreAction]) -> Vec<StoreResult> {
        let mut results = Vec::new();
        for action in actions {
            match self.carry_out(action) {
                Ok(result) => results.push(result),
                Err(StoreError::Full) => break,
                Err(error) => {
                    tracing::error!(%error, "cannot read or write the shard copy, so it will be reported as lost");
                    results.push(StoreResult::Failed);
                }
            }
        }
        results
    }

    /// See [`CopyStore::tend`].
    ///
    /// # Errors
    /// If the maintenance failed. The results of later actions show the consequences.
    fn tend(&self, _idle: Idle) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// See [`CopyStore::close`].
    ///
    /// # Errors
    /// If closing failed.
    fn close(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Adapts a [`BlockingStore`] to [`CopyStore`].
#[derive(Debug)]
pub struct Blocking<S>(Arc<S>);

impl<S: BlockingStore> Blocking<S> {
    /// Wraps the store of one copy.
    pub fn new(store: S) -> Self {
        Self(Arc::new(store))
    }

    pub(crate) fn inner(&self) -> Arc<S> {
        self.0.clone()
    }

    /// Runs `call` on a blocking thread. Returns `None` if it panicked, or the process is exiting.
    pub async fn run<T, F>(&self, call: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(&S) -> T + Send + 'static,
    {
        let done = self.on_thread(call).await;
        if let Err(error) = &done
            && error.is_panic()
        {
            tracing::error!(%error, "a call to the copy's storage panicked");
        }
        done.ok()
    }

    async fn on_thread<T, F>(&self, call: F) -> Result<T, JoinError>
    where
        T: Send + 'static,
        F: FnOnce(&S) -> T + Send + 'static,
    {
        let store = self.0.clone();
        tokio::task::spawn_blocking(move || call(&store)).await
    }
}

#[async_trait]
impl<S: BlockingStore> CopyStore for Blocking<S> {
    async fn found(&self) -> Result<Option<StoreState>, StoreError> {
        let found = self.on_thread(ReplicaStore::state).await;
        found.map_err(|error| StoreError::Unreachable(Box::new(error)))?
    }

    async fn carry_out(&self, mut actions: Vec<StoreAction>) -> Carried {
        let count = actions.len();
        let carried = self.run(move |store| {
            let results = store.carry_out_all(&actions);
            let left = actions.split_off(results.len());
            Carried { results, left }
        });
        // The state that a panic left behind can't be trusted.
        let failed = || Carried { results: vec![StoreResult::Failed; count], left: Vec::new() };
        carried.await.unwrap_or_else(failed)
    }

    async fn read_stamps(&self, keys: Vec<Key>) -> Option<Vec<Option<Position>>> {
        self.run(move |store| store.read_stamps(&keys)).await.flatten()
    }

    async fn tend(&self, idle: Idle) -> PutOff {
        match self.run(move |store| store.tend(idle)).await {
            Some(Ok(true)) => PutOff::Some,
            Some(Ok(false)) | None => PutOff::Nothing,
            Some(Err(error)) => {
                tracing::debug!(%error, "maintenance of the copy failed");
                PutOff::Stuck
            }
        }
    }

    fn size(&self) -> Option<CopySize> {
        self.0.size()
    }

    fn compaction_bytes(&self) -> Option<u64> {
        self.0.compaction_bytes()
    }

    fn search_backlog(&self) -> Option<u64> {
        self.0.search_backlog()
    }

    fn failing(&self) -> Option<Failing> {
        self.0.failing()
    }

    fn cuts(&self) -> Cuts {
        self.0.cuts()
    }

    fn set_cuts_of_new_copy(&self, cuts: Cuts) {
        self.0.set_cuts_of_new_copy(cuts);
    }

    async fn close(&self) {
        if let Some(Err(error)) = self.run(BlockingStore::close).await {
            tracing::warn!(%error, "cannot close the copy cleanly; the node's next start will take longer");
        }
    }
}
