//! Defines [`ShardHost`], through which the agent delivers assignments to a node's copies, and collects their state.

use ruvector_cluster_protocol::wire::{CollectionDisk, FullClass, SearchTime, ServingReport};

use super::*;

/// Holds the node's copies, and is driven by the agent.
///
/// To ensure correctness:
/// - After [`begin`](ShardHost::begin), the host serves nothing under an earlier incarnation.
/// - [`install`](ShardHost::install) returns once the assignments are in effect. From then on the host serves nothing under older
///   ones, and nothing under a new epoch until that epoch is durable.
/// - A primary serves only while [`LeaseWatch::runs`] returns true, or [`LeaseWatch::may_serve`] if the host is
///   [fenced by copies](ShardHost::is_fenced_by_copies).
#[async_trait]
pub trait ShardHost: Send + Sync + 'static {
    /// Returns the highest persisted cluster generation, or 0 if there is none.
    fn generation(&self) -> u64;

    /// Persists a generation that is higher than the stored one.
    ///
    /// # Errors
    /// If the generation can't be made durable.
    async fn save_generation(&self, generation: u64) -> Result<(), HostError>;

    /// Returns the persisted id of the copies' cluster. Returns `None` if there are no copies: the node may then join any
    /// cluster.
    fn cluster_id(&self) -> Option<String> {
        None
    }

    /// Persists the id of the cluster that all future copies belong to.
    ///
    /// # Errors
    /// If the id can't be made durable.
    async fn save_cluster_id(&self, _cluster_id: &str) -> Result<(), HostError> {
        Ok(())
    }

    /// Called when the node is about to stop, while its lease is still valid. Holds new requests, and returns once those in
    /// flight have completed, within a bounded time. `is_followed` is true if another node can take over, or waits for a copy on
    /// this node.
    async fn finish(&self, _is_followed: bool) {}

    /// Called before the node registers or exits. Once this returns, the host serves nothing under any incarnation. An exiting
    /// node may still receive assignments afterwards, which name the new primaries.
    async fn pause(&self);

    /// Called after registration, before the session starts. A copy that is older than `checkpoints` was rolled back: it must not
    /// lead, and must be reported as lost.
    async fn check_copies(&self, _checkpoints: &Checkpoints) {}

    /// Persists the session's incarnation with the copies, so that a later process can detect a rollback of their disk. Returns
    /// whether it is durable. The agent repeats the call until it is.
    ///
    /// # Errors
    /// If writing failed.
    async fn store_incarnation(&self, _incarnation: Incarnation) -> Result<bool, HostError> {
        Ok(false)
    }

    /// Starts a session under `incarnation`.
    async fn begin(&self, incarnation: Incarnation);

    /// Puts assignments into effect.
    ///
    /// # Errors
    /// If they are not in effect. The agent retries.
    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError>;

    /// Replaces [`install`](ShardHost::install) for a host that can split its copies. `splits` covers all assignments. The
    /// assignment of a shard whose copy lacks a cut takes effect later.
    ///
    /// # Errors
    /// As for `install`.
    async fn install_with_splits(
        &self,
        update: &AssignmentUpdate,
        _splits: &SplitsByShard,
    ) -> Result<(), HostError> {
        self.install(update).await
    }

    /// Returns the cuts of the copies and the progress of a split, or `None` if the host can't split its copies.
    fn split_report(&self) -> Option<SplitReport> {
        None
    }

    /// Returns all copies, assigned or not, ordered by shard.
    fn held(&self) -> Vec<HeldShard>;

    /// Returns the free bytes on the disk that holds the copies.
    fn disk_free_bytes(&self) -> Option<u64>;

    /// Returns that disk's total size in bytes. If it is known, the policy's `disk_watermark` applies to the disk.
    fn disk_total_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns how much disk space the copies of each collection take. `held` is the result of [`held`](ShardHost::held).
    fn disk_ratios(&self, _held: &[HeldShard]) -> Vec<CollectionDisk> {
        Vec::new()
    }

    /// If the host times its searches, returns those of each copy since the previous call. Copies without any are left out.
    fn search_times(&self) -> Option<Vec<SearchTime>> {
        None
    }

    /// Returns the node's memory. If it is known, the setting `memory_watermark` applies to the node. `held` is the result of
    /// [`held`](ShardHost::held).
    fn memory(&self, _held: &[HeldShard]) -> Option<MemoryReport> {
        None
    }

    /// If searches use an index, returns the full copies whose index is not ready. Planned promotions of those copies wait.
    fn index_backlogs(&self) -> Option<Vec<IndexBacklog>> {
        None
    }

    /// Returns the bytes of each index that is transferred with its copy, sorted by shard id.
    fn index_sizes(&self) -> Vec<(ShardId, u64)> {
        Vec::new()
    }

    /// Returns the version of the code that builds the node's indexes, if nodes should agree on it.
    fn index_version(&self) -> Option<String> {
        None
    }

    /// Whether the host's primaries obey [`LeaseWatch::min_in_sync`]. Health names the nodes that don't.
    fn enforces_min_in_sync(&self) -> bool {
        false
    }

    /// Whether the host's primaries obey `min_in_sync` and `complete` in each assignment (PROTOCOL.md, "Below the minimum").
    /// Otherwise the setting `auto` means 1 for their shards.
    fn obeys_shard_minimums(&self) -> bool {
        false
    }

    /// Returns the current problems for heartbeats: failing copies and unreachable nodes.
    fn trouble(&self) -> Trouble {
        Trouble::default()
    }

    /// Returns the assigned copies that don't serve yet, if the host may need time after [`install`](ShardHost::install).
    fn serving(&self) -> Option<ServingReport> {
        None
    }

    /// Returns the classes of work that have used up their share of the node's HTTP server.
    fn full_classes(&self) -> Vec<FullClass> {
        Vec::new()
    }

    /// Whether the host's primaries follow the [fencing rules](crate::replica::fencing), as those of
    /// [`Copies`](crate::copies::Copies) do. The leader then replaces them without waiting for the lease, so a wrong `true` allows
    /// stale reads.
    fn is_fenced_by_copies(&self) -> bool {
        false
    }

    /// Returns the damage that the host has found, if it verifies its copies. Must be fast.
    fn integrity_report(&self) -> Option<IntegrityReport> {
        None
    }

    /// Receives all unfinished requests to verify copies, with each response to a heartbeat.
    fn on_verify(&self, _requests: &[VerifyRequest]) {}

    /// Receives the data nodes that the leader suspects of having failed.
    fn on_suspected(&self, _nodes: &[NodeAddr]) {}

    /// Receives the result of a report of this session, with the report's tag. A report whose session has ended gets no result.
    /// With the code `outcome_unknown`, the report may have taken effect.
    async fn reported(&self, tag: u64, report: &Report, result: &ReportResult);
}
