//! Defines the async storage traits for a data node's copies. The type `Copies`, which runs the copies, needs both traits:
//! `CopyStore` holds the data of one copy, and `NodeStore` lists and opens all copies of the node.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use async_trait::async_trait;
use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Incarnation, Position, ShardId};
use serde::{Deserialize, Serialize};

use super::failing::Failing;
use super::partitions::PartitionStore;
use crate::agent::HostError;
use crate::replica::Key;
use crate::replica::store::{StoreAction, StoreError, StoreResult, StoreState};
use crate::replica::wire::Write;

/// The size of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopySize {
    /// Keys that have a value.
    pub vectors: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// State that a node stores with its copies, so that a later process can detect a rollback of their disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskAge {
    /// The node's incarnation. If it is lower than the one that the cluster remembers, the disk was rolled back. It is not raised
    /// while any copy is rolled back, so that the up-to-date disk is still accepted if it returns.
    pub incarnation: Incarnation,
    /// While any copy is rolled back: the incarnation that the cluster remembers.
    pub set_back_from: Incarnation,
    /// While any copy is rolled back: the shards whose copies have recovered.
    pub recovered: BTreeSet<ShardId>,
}

impl DiskAge {
    /// Whether the copy of `shard` is rolled back, given that the cluster remembers the incarnation `remembered` for this disk.
    #[must_use]
    pub fn is_set_back(&self, shard: ShardId, remembered: Incarnation) -> bool {
        self.incarnation < remembered
            && !(self.set_back_from == remembered && self.recovered.contains(&shard))
    }
}

/// Whether a copy is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// All maintenance may be done.
    Yes,
    /// Only urgent maintenance.
    No,
}

/// The maintenance that a store still has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutOff {
    /// No maintenance is pending.
    Nothing,
    /// Some maintenance is deferred until the copy is idle.
    Some,
    /// Some maintenance failed, and is retried after a delay.
    Stuck,
}

/// The results of the executed actions, and the actions that remain.
#[derive(Debug)]
pub struct Carried {
    /// The results of the first actions, in order.
    pub results: Vec<StoreResult>,
    /// The other actions, in order. They had no effect.
    pub left: Vec<StoreAction>,
}

/// The maximum number of actions that share an fsync.
const MAX_GROUP: usize = 64;
/// The maximum bytes of keys and values that share an fsync, exceeded by at most one action.
const MAX_GROUP_BYTES: usize = 16 << 20;

/// Returns how many of the first `actions` a store may make durable with one fsync: at least one, unless there are none. Only the
/// kinds that clients wait for are grouped, since the others are rare.
#[must_use]
pub fn group_of(actions: &[StoreAction]) -> usize {
    let shares = |action: &&StoreAction| {
        matches!(action, StoreAction::Append(_) | StoreAction::Adopt(_) | StoreAction::FillRange { .. })
    };
    let mut bytes = 0;
    let fits = |action: &&StoreAction| {
        let fits = bytes < MAX_GROUP_BYTES;
        bytes += size_bytes(action);
        fits
    };
    let sharing = actions.iter().take(MAX_GROUP).take_while(shares).take_while(fits).count();
    sharing.max(actions.len().min(1))
}

/// Returns the bytes of the keys and values that `action` writes.
fn size_bytes(action: &StoreAction) -> usize {
    match action {
        StoreAction::Append(entries) => entries.iter().map(|entry| entry.write.size_bytes()).sum(),
        StoreAction::FillRange { chunk, .. } => chunk.writes.iter().map(Write::size_bytes).sum(),
        StoreAction::Align(alignment) => alignment.writes.iter().map(Write::size_bytes).sum(),
        StoreAction::Create
        | StoreAction::Adopt(_)
        | StoreAction::BeginFill { .. }
        | StoreAction::EndFill
        | StoreAction::ReadKeys(_)
        | StoreAction::ReadChunk { .. }
        | StoreAction::Delete => 0,
    }
}

/// The store of one copy, which need not exist.
///
/// To ensure correctness:
/// - The shell submits actions one call at a time. Each is durable before its result is returned, and atomic except for
///   `FillRange`.
/// - After a failed action, later ones are still executed or fail too. A create resets the store to a working state.
/// - An action that hits a full disk does not fail. It is returned in `left`, and the shell retries it. The same applies to any
///   other temporary fault that the store reports ([`failing`](CopyStore::failing)). The shell may drop remaining actions that
///   precede a delete.
/// - Reads may run concurrently with actions. They see each action completely or not at all, and only once it is durable.
///
/// [`ReplicaStore`](crate::replica::store::ReplicaStore) defines each action. [`Blocking`](super::Blocking) adapts a store with
/// blocking calls to `CopyStore`.
#[async_trait]
pub trait CopyStore: Send + Sync + 'static {
    /// Returns the state of the copy when the store was opened, or `None` if there is no copy.
    ///
    /// # Errors
    /// If a copy exists but can't be read. It then counts as lost, unless [`failing`](CopyStore::failing) reports a temporary
    /// fault, in which case the shell retries.
    async fn found(&self) -> Result<Option<StoreState>, StoreError>;

    /// Executes some or all of `actions`, in order. They may share an fsync. An empty result means that the first action hit a
    /// full disk or another temporary fault. The shell then waits and retries.
    async fn carry_out(&self, actions: Vec<StoreAction>) -> Carried;

    /// Returns the stamp of each key, with `None` for an absent key. Returns `None` if the copy can't be read. Runs concurrently
    /// with actions, and must see every action that has completed. Needed only for conditional writes, which [`Copies::write`](super::Copies::write) never issues.
    async fn read_stamps(&self, _keys: Vec<Key>) -> Option<Vec<Option<Position>>> {
        None
    }

    /// Runs maintenance, and returns what remains to be done. Called periodically, one call at a time, but concurrently with
    /// actions.
    async fn tend(&self, _idle: Idle) -> PutOff {
        PutOff::Nothing
    }

    /// Returns the size of the copy, or `None` if there is no readable copy. Must be fast, since each heartbeat calls it.
    fn size(&self) -> Option<CopySize>;

    /// Returns the free disk space that a compaction needs, if one is due. Meanwhile, the shell keeps calling
    /// [`tend`](CopyStore::tend), and reports it if the space is lacking. Must be fast.
    fn compaction_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the temporary fault that keeps the store from being written or read, or `None` once it works again. The shell
    /// reports a failing store and retries it later, and other copies take over. If a store never reports a fault, the shell
    /// detects only a full disk, from the actions that [`carry_out`](CopyStore::carry_out) leaves. Must be fast.
    fn failing(&self) -> Option<Failing> {
        None
    }

    /// Returns the rows that the copy's index lacks, if searches wait for it or are slow without it. A move doesn't report the end of
    /// its copying while this is positive. Must be fast.
    fn search_backlog(&self) -> Option<u64> {
        None
    }

    /// Closes the store on a graceful shutdown. Later calls may fail. Correctness must not depend on this call, since nodes can
    /// also be killed.
    async fn close(&self) {}

    /// Returns the cuts that the copy has made. Must be fast. Needed only if the node [can split](NodeStore::can_split).
    fn cuts(&self) -> Cuts {
        Cuts::default()
    }

    /// Sets the cuts that later creates must persist with the new copy. Needed only if the node can split.
    fn set_cuts_of_new_copy(&self, _cuts: Cuts) {}
}

/// The two halves of a copy, which a store builds while the copy serves. They need not survive a restart.
#[async_trait]
pub trait Halves: Send {
    /// Does a short step of the work, and returns an estimate of the rows that remain. 0 means that a cut would be quick. With
    /// [`Idle::No`], requests wait for the cut, so work that can follow it, such as indexing, does not count.
    ///
    /// # Errors
    /// If the halves are unusable, for example because the copy was replaced.
    async fn advance(&mut self, idle: Idle) -> Result<u64, StoreError>;

    /// Makes the cut, while no action runs on the copy. Both halves get the copy's state, and its cuts followed by `cut`.
    ///
    /// To ensure correctness:
    /// - The split-off copy is durable before the remaining half replaces the copy. Each of the two steps is atomic.
    /// - If the split-off shard has a copy already, that copy stays.
    ///
    /// # Errors
    /// If the cut is incomplete. The shell starts again with new halves.
    async fn cut(&mut self, cut: Cut) -> Result<(), StoreError>;

    /// Frees the halves, or the undivided data if the cut was made.
    async fn release(self: Box<Self>);
}

/// The store of a node: all its copies, and the node's own state.
#[async_trait]
pub trait NodeStore: Send + Sync + 'static {
    /// The store of a copy.
    type Copy: CopyStore;

    /// Returns the shards that have data on disk, in ascending order.
    ///
    /// # Errors
    /// If they can't be listed. The node must not start as if it held nothing.
    async fn shards(&self) -> Result<Vec<ShardId>, HostError>;

    /// Opens the store of a shard's copy, whether there is a copy or not. Called once for each shard, or again after a
    /// failed split has left the shard without a copy.
    ///
    /// # Errors
    /// If it is unknown whether there is a copy. For a copy that can't be read, [`CopyStore::found`] returns the error instead.
    async fn open(&self, shard: ShardId) -> Result<Self::Copy, HostError>;

    /// Returns the highest persisted cluster generation, or 0 if there is none.
    fn generation(&self) -> u64;

    /// Persists a generation that is higher than the stored one.
    ///
    /// # Errors
    /// If the generation can't be made durable.
    async fn save_generation(&self, generation: u64) -> Result<(), HostError>;

    /// Returns the persisted id of the copies' cluster. Returns `None` if there are no copies: the node may then join any
    /// cluster. If a store never returns an id, a restarted node may join another cluster, which would order its copies deleted.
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

    /// Returns the last persisted age, or the default before the first save. Returns `None` if the store doesn't persist an age.
    /// A disk rollback is then detected only from the positions of the copies.
    fn age(&self) -> Option<DiskAge> {
        None
    }

    /// Persists the age on the disk that holds the copies.
    ///
    /// # Errors
    /// If the age can't be made durable.
    async fn save_age(&self, _age: DiskAge) -> Result<(), HostError> {
        Ok(())
    }

    /// Returns the free bytes on the disk that holds the copies, if known.
    fn free_bytes(&self) -> Option<u64>;

    /// Returns how many copies the node opens at a time when it starts, and closes at a time when it stops.
    fn concurrent_opens(&self) -> NonZeroUsize {
        NonZeroUsize::MIN
    }

    /// Whether the store implements [`divide`](NodeStore::divide) and persists cuts. The node must then also check each read and
    /// search against [`CopyStore::cuts`] ([`has_key`](crate::replica::cutting::has_key)).
    fn can_split(&self) -> bool {
        false
    }

    /// Returns the support for partitioned collections. Only this project's stores have it.
    #[doc(hidden)]
    fn partition_store(&self) -> Option<&dyn PartitionStore<Self::Copy>> {
        None
    }

    /// Durably locks out builds that don't know cuts. Called before any copy gets a cut, and often afterwards.
    ///
    /// # Errors
    /// If that can't be made durable.
    async fn allow_cuts(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Starts to build the halves of `copy`. `into` is the store of the split-off shard.
    ///
    /// # Errors
    /// If the halves can't be created.
    async fn divide(
        &self,
        _copy: Arc<Self::Copy>,
        _into: Arc<Self::Copy>,
    ) -> Result<Box<dyn Halves>, StoreError> {
        Err(StoreError::Unreachable("this store can't split a copy".into()))
    }
}
