//! Gives a `ShardHandler` the identity of a data directory, so that the handler itself has to persist only its copies.

use std::sync::Arc;

use async_trait::async_trait;
use ruvector_cluster_protocol::ids::Incarnation;
use ruvector_cluster_protocol::wire::{HeldShard, Report, ReportResult, ServingReport, Trouble};

use super::DataDir;
use crate::agent::{AssignmentUpdate, HostError, ShardHost};
use crate::handler::HandlerHost;
use crate::storage::node_store::{keep_cluster_id, keep_generation};

/// Wraps a handler's host to persist the cluster id and generation. Reports the directory's free space if the handler reports
/// none.
pub struct PersistingHost {
    handled: Arc<HandlerHost>,
    dir: Arc<DataDir>,
    /// Whether the copies may be assumed to be on the directory's disk.
    shares_disk: bool,
}

impl PersistingHost {
    /// Creates a host whose copies are on the disk of `dir`, unless the handler reports a disk of its own.
    pub fn new(handled: Arc<HandlerHost>, dir: Arc<DataDir>) -> Self {
        Self { handled, dir, shares_disk: true }
    }

    /// Never reports the directory's disk, since the copies are elsewhere.
    pub(super) fn without_disk(self) -> Self {
        Self { shares_disk: false, ..self }
    }

    fn disk_of_copies(&self) -> Option<&Arc<DataDir>> {
        self.shares_disk.then_some(&self.dir)
    }
}

#[async_trait]
impl ShardHost for PersistingHost {
    fn generation(&self) -> u64 {
        self.handled.generation().max(self.dir.identity().generation)
    }

    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        keep_generation(&self.dir, generation).await?;
        self.handled.save_generation(generation).await
    }

    fn cluster_id(&self) -> Option<String> {
        self.handled.cluster_id().or_else(|| self.dir.saved_cluster_id())
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        keep_cluster_id(&self.dir, cluster_id).await?;
        self.handled.save_cluster_id(cluster_id).await
    }

    async fn pause(&self) {
        self.handled.pause().await;
    }

    async fn begin(&self, incarnation: Incarnation) {
        self.handled.begin(incarnation).await;
    }

    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError> {
        self.handled.install(update).await
    }

    fn held(&self) -> Vec<HeldShard> {
        self.handled.held()
    }

    fn disk_free_bytes(&self) -> Option<u64> {
        self.handled.disk_free_bytes().or_else(|| self.disk_of_copies()?.free_bytes())
    }

    /// A handler that knows its free bytes keeps the copies on a disk of its own, whose size is unknown here.
    fn disk_total_bytes(&self) -> Option<u64> {
        let dir = self.disk_of_copies().filter(|_| self.handled.disk_free_bytes().is_none())?;
        Some(dir.space()?.total_bytes)
    }

    fn trouble(&self) -> Trouble {
        self.handled.trouble()
    }

    fn serving(&self) -> Option<ServingReport> {
        self.handled.serving()
    }

    async fn reported(&self, tag: u64, report: &Report, result: &ReportResult) {
        self.handled.reported(tag, report, result).await;
    }
}
