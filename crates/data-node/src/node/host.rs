//! Connects a `DataNode` to its `Agent`, the component that talks to the control nodes. Through the trait [`ShardHost`], the
//! agent delivers assignments to the node's copies, and reads the state of those copies. The agent also learns which other data
//! nodes this node can't reach.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::{Incarnation, ShardId};
use ruvector_cluster_protocol::wire::{Checkpoints, HeldShard, NodeAddr, Report, ReportResult, Trouble};
use ruvector_cluster_protocol::wire::{
    CollectionDisk, FullClass, IndexBacklog, IntegrityReport, MemoryReport, SearchTime, SplitReport,
    VerifyRequest,
};
use ruvector_cluster_security::ClassUsage;

use super::partition_names::{conceal_in_damage, conceal_in_error};
use super::shutdown;
use crate::agent::SplitsByShard;
use crate::agent::{AssignmentUpdate, HostError, ShardHost};
use crate::copies::CopyStore as _;
use crate::gateway::server_state::ServerState;
use crate::index_transfer::IndexTransfers;
use crate::integrity::Integrity;
use crate::peers::Peers;
use crate::peers::reachability::Reachability;
use crate::storage::dir::DataDir;
use crate::storage::node_store::NodeCopies;
use crate::storage::search_fault;
use crate::store::ShardStore;

/// The agent's view of the node.
pub(crate) struct NodeHost<S: ShardStore> {
    pub(super) copies: Arc<NodeCopies<S>>,
    pub(super) dir: Arc<DataDir>,
    pub(crate) integrity: Integrity<S>,
    pub(super) indexes: IndexTransfers<S>,
    pub(super) peers: Peers,
    pub(super) reachability: Reachability,
    pub(super) server_state: ServerState,
    /// Set if the node's HTTP server reports its classes of work.
    pub(crate) class_usage: OnceLock<UsageSource>,
}

type UsageSource = Box<dyn Fn() -> Vec<ClassUsage> + Send + Sync>;

#[async_trait]
impl<S: ShardStore> ShardHost for NodeHost<S> {
    fn generation(&self) -> u64 {
        self.copies.generation()
    }

    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        self.copies.save_generation(generation).await
    }

    fn cluster_id(&self) -> Option<String> {
        // A copy may have been created since the directory was last listed.
        let has_open_copy = || self.copies.stores().iter().any(|(_, store)| store.size().is_some());
        self.copies.cluster_id().filter(|_| self.dir.had_copies() || has_open_copy())
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        self.copies.save_cluster_id(cluster_id).await?;
        self.peers.set_cluster(cluster_id);
        Ok(())
    }

    /// If no other node can take over, this node serves requests for as long as its server runs.
    async fn finish(&self, is_followed: bool) {
        if is_followed {
            shutdown::finish(self.copies.finish(is_followed)).await;
        } else {
            self.server_state.close().await;
        }
    }

    async fn pause(&self) {
        self.copies.pause().await;
    }

    async fn check_copies(&self, checkpoints: &Checkpoints) {
        self.copies.check_copies(checkpoints).await;
    }

    async fn store_incarnation(&self, incarnation: Incarnation) -> Result<bool, HostError> {
        self.copies.store_incarnation(incarnation).await
    }

    async fn begin(&self, incarnation: Incarnation) {
        self.copies.begin(incarnation).await;
    }

    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError> {
        self.copies.install(update).await
    }

    async fn install_with_splits(
        &self,
        update: &AssignmentUpdate,
        splits: &SplitsByShard,
    ) -> Result<(), HostError> {
        self.copies.install_with_splits(update, splits).await
    }

    fn split_report(&self) -> Option<SplitReport> {
        let mut report = self.copies.split_report()?;
        if let Some(halves) = &mut report.halves
            && self.copies.partitioning(halves.into).is_some()
        {
            halves.error.iter_mut().for_each(conceal_in_error);
        }
        Some(report)
    }

    fn integrity_report(&self) -> Option<IntegrityReport> {
        let mut report = self.integrity.report();
        for copy in &mut report.copies {
            if let Some(partitioning) = self.copies.partitioning(copy.shard) {
                conceal_in_damage(copy, partitioning.separator);
            }
        }
        Some(report)
    }

    fn on_verify(&self, requests: &[VerifyRequest]) {
        self.integrity.set_requests(requests);
    }

    fn held(&self) -> Vec<HeldShard> {
        self.copies.held()
    }

    fn disk_free_bytes(&self) -> Option<u64> {
        self.copies.disk_free_bytes()
    }

    fn disk_total_bytes(&self) -> Option<u64> {
        Some(self.dir.known_space()?.total_bytes)
    }

    fn disk_ratios(&self, held: &[HeldShard]) -> Vec<CollectionDisk> {
        let disk_bytes = |shard| self.copies.store(shard)?.inner().disk_bytes();
        self.copies.node_store().collections.disk_ratios(held, disk_bytes)
    }

    fn search_times(&self) -> Option<Vec<SearchTime>> {
        let (stores, now_ms) = (self.copies.stores(), SystemClock.boot_ms());
        Some(stores.iter().filter_map(|(shard, store)| store.inner().searches.take(*shard, now_ms)).collect())
    }

    fn memory(&self, held: &[HeldShard]) -> Option<MemoryReport> {
        let mut memory = crate::system_memory::measure()?;
        self.copies.node_store().collections.report_memory(held, &mut memory);
        Some(memory)
    }

    fn index_backlogs(&self) -> Option<Vec<IndexBacklog>> {
        self.indexes.backlogs()
    }

    fn index_sizes(&self) -> Vec<(ShardId, u64)> {
        self.indexes.sizes()
    }

    fn index_version(&self) -> Option<String> {
        self.copies.node_store().collections.index_version()
    }

    fn enforces_min_in_sync(&self) -> bool {
        self.copies.enforces_min_in_sync()
    }

    fn obeys_shard_minimums(&self) -> bool {
        self.copies.obeys_shard_minimums()
    }

    fn trouble(&self) -> Trouble {
        let mut trouble = self.copies.trouble();
        search_fault::add_failing(&self.copies, &mut trouble);
        for copy in trouble.failing.iter_mut().filter(|copy| self.copies.partitioning(copy.shard).is_some()) {
            conceal_in_error(&mut copy.detail);
        }
        trouble.unreachable = self.reachability.unreachable();
        trouble
    }

    fn full_classes(&self) -> Vec<FullClass> {
        let usage = self.class_usage.get().map(|usage| usage()).unwrap_or_default();
        usage.into_iter().filter_map(|one| one.full).collect()
    }

    fn is_fenced_by_copies(&self) -> bool {
        self.copies.is_fenced_by_copies()
    }

    fn on_suspected(&self, nodes: &[NodeAddr]) {
        self.copies.on_suspected(nodes);
    }

    async fn reported(&self, tag: u64, report: &Report, result: &ReportResult) {
        self.copies.reported(tag, report, result).await;
    }
}
