//! Turns a data node's assignments into method calls. Use this module if your data node does its own replication, or only needs
//! to follow its assignments.
//!
//! You implement [`ShardHandler`] (the *handler*), which has one method for each step that an assignment may require of the node
//! (docs/reference/data-node-contract.md). [`HandlerHost`] (the *driver*) wraps the handler as a
//! [`ShardHost`](crate::agent::ShardHost), the trait through which assignments arrive from the control nodes. The driver calls
//! the handler's methods, and reports their results to the coordinator. If a newer assignment makes a call obsolete, the driver
//! cancels the call and doesn't report its result. For ready-made replication, see [`copies`](crate::copies).
//!
//! Every method has a default, which suits a handler without data. A handler *stores data* if it implements
//! [`create`](ShardHandler::create) or [`delete`](ShardHandler::delete), or lists copies in [`held`](ShardHandler::held). It must
//! then also implement [`forward`](ShardHandler::forward), [`copy`](ShardHandler::copy), [`admit`](ShardHandler::admit) and
//! [`hand_over`](ShardHandler::hand_over). Their defaults fail for such a handler, which aborts the migration and keeps the data.
//! A handler must create its copies in `create`, and delete them only in `delete`. One that does so in
//! [`assigned`](ShardHandler::assigned) looks like a handler without data, so its shards move without their data.
//!
//! Some of the handler's methods take a [`Duty`], which holds the assignment and a cancellation token. A call of such a method is
//! a *task*. These rules apply:
//! 1. Calls must be idempotent, so a method should first check which part of its work is already done. A call may be repeated
//!    with the same arguments after a failure, a restart of the process or a new registration.
//! 2. If a method's documentation requires data to be durable, the data must be on disk before the method returns `Ok`. The
//!    driver reports the success to the coordinator immediately.
//! 3. At most one task runs per shard, even if a cancelled task is slow to exit. The methods [`assigned`](ShardHandler::assigned)
//!    and [`unassigned`](ShardHandler::unassigned) don't wait for the task, and may be called concurrently with it.
//! 4. When a task's [`cancel`](Duty::cancel) token fires, the task's result is no longer needed. The task should return soon, and
//!    may leave its files behind. The shard's next task must deal with any such files. The driver never drops the task's future,
//!    but waits for it to complete.
//! 5. Across all shards, at most [`HandlerOptions::max_duties`] tasks run concurrently. At most
//!    [`HandlerOptions::max_long_duties`] of those tasks move or delete data. A task that would exceed a limit waits. Tasks wait
//!    in FIFO order.
//!
//! **The handler is responsible for fencing.** A primary may respond only while the node holds a lease, that is, while
//! [`LeaseWatch::runs`] returns true. Check the lease after computing the response, right before sending it. In addition, the
//! primary may respond only under the epoch of the current assignment, the one that was last passed to
//! [`assigned`](ShardHandler::assigned). The driver can't check either rule, because it never sees a request. When the node's
//! registration ends, the driver calls [`session_ended`](ShardHandler::session_ended). After that call, the handler must not
//! serve a shard, even with a lease, until the driver calls `assigned` for that shard again.
//!
//! Caveat: tasks run whenever assignments require them, even after the lease has expired. That is safe, because no task serves
//! clients.

mod driver;
mod host;
mod omission;
mod reports;
mod shard;
#[cfg(test)]
mod tests;
mod work;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{
    AssignedMigration, Assignment, CopyInfo, FailingCopy, HeldShard, NodeAddr, ServingReport,
};
use tokio_util::sync::CancellationToken;

use crate::agent::{HostError, LeaseWatch};
pub use driver::{HandlerHost, HandlerOptions};

/// Why a task failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum DutyError {
    /// Forwarded writes did not reach the migration's target in sequence. The migration restarts at `preparing`.
    #[error("gap")]
    Gap,
    /// The migration's target did not respond for 1 s. The migration restarts at `preparing`.
    #[error("no_answer")]
    NoAnswer,
    /// The task can't be done. A migration is aborted with this reason. Other tasks are retried.
    #[error("{0}")]
    Failed(String),
    /// A temporary failure. The call is retried with backoff, and the coordinator is not notified.
    #[error("temporary failure: {0}")]
    Later(String),
}

/// A task for a shard, with its context.
#[derive(Clone)]
pub struct Duty {
    /// The assignment that requires the task. A newer assignment that requires the same task doesn't restart it.
    pub assignment: Arc<Assignment>,
    /// This node's incarnation in the current session.
    pub incarnation: Incarnation,
    /// The node's lease.
    pub lease: LeaseWatch,
    /// Cancelled when the result is no longer needed.
    pub cancel: CancellationToken,
}

impl Duty {
    /// Returns the shard.
    pub fn shard(&self) -> ShardId {
        self.assignment.shard
    }

    /// Returns the shard's epoch.
    pub fn epoch(&self) -> Epoch {
        self.assignment.epoch
    }

    /// Returns the migration that this task is part of.
    pub fn migration(&self) -> Option<&AssignedMigration> {
        self.assignment.migration.as_ref()
    }

    /// Returns the node to copy from.
    pub fn source(&self) -> Option<&NodeAddr> {
        self.migration()?.source.as_ref()
    }

    /// Returns the node that receives the copy or the primary role.
    pub fn target(&self) -> Option<&NodeAddr> {
        self.migration()?.target.as_ref()
    }

    /// Returns the shard's copies on nodes other than `node`.
    pub fn others<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = &'a CopyInfo> {
        self.assignment.copies.iter().filter(move |copy| copy.node != *node)
    }
}

/// The progress of a transfer. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    held: Arc<(AtomicU64, AtomicU64)>,
}

impl Progress {
    /// Sets how many bytes of the total are copied. The values are periodically reported to the coordinator.
    pub fn set(&self, bytes_done: u64, bytes_total: u64) {
        self.held.0.store(bytes_done, Ordering::Relaxed);
        self.held.1.store(bytes_total, Ordering::Relaxed);
    }

    /// Returns the last values: bytes copied, and the total. Both are initially 0.
    pub fn get(&self) -> (u64, u64) {
        (self.held.0.load(Ordering::Relaxed), self.held.1.load(Ordering::Relaxed))
    }
}

/// The state of a shard that the handler reports on its own initiative.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The copy is missing or unreadable. Reported while this node is primary or replica, or in sync.
    pub lost: bool,
    /// An error that blocks the current migration, in which this node is the target or the primary. For example, the forwarding
    /// that [`forward`](ShardHandler::forward) started has failed. Reported while the migration is copying or admitting.
    pub broken: Option<DutyError>,
    /// The in-sync set that this primary wants, including itself. `None` means no change. The driver proposes the set if it
    /// differs from the committed one.
    ///
    /// To ensure correctness, a primary must add or remove members as follows. From the moment it first requests a different set
    /// here, a write requires every copy of both sets. That lasts until an assignment with a higher `in_sync_version` shows which
    /// set was committed. A proposal's outcome may stay unknown for a long time. To withdraw its last proposal, a primary
    /// requests the committed set. The driver then proposes that set, which invalidates older proposals.
    pub in_sync: Option<Vec<NodeId>>,
}

/// A data node's part in the protocol, called as assignments require. The [module](self) documentation has the rules for every
/// call, especially for retries and cancellation.
#[async_trait]
pub trait ShardHandler: Send + Sync + 'static {
    /// Supplies the lease that a primary checks when it responds. Called once per start, before any other method. If the handler
    /// is started again, the new lease replaces the old one.
    fn attach(&self, _lease: LeaseWatch) {}

    /// Puts an assignment into effect: role, epoch, in-sync set and addresses. Must be fast, since the lease and all other shards
    /// wait for it.
    ///
    /// Once this returns, the handler must serve nothing under an older assignment of the shard, and accept nothing from other
    /// nodes under a lower epoch. If this node holds a copy, the epoch must be durable before this returns.
    ///
    /// Also called when only the migration's phase has changed. In `handing_over`, the old primary's lease for the shard is
    /// frozen at its current expiry.
    ///
    /// # Errors
    /// If the assignment is not in effect. The call is retried, and the shard must not be served until it succeeds. If the error
    /// indicates a full disk or a similar fault, the retries back off and other shards don't wait.
    async fn assigned(&self, _assignment: &Assignment) -> Result<(), HostError> {
        Ok(())
    }

    /// Called when the shard is no longer assigned to this node. Once this returns, the handler must not serve the shard. It must
    /// keep and list any copy: only [`delete`](ShardHandler::delete) deletes. Must be fast. Nothing has to be durable.
    ///
    /// # Errors
    /// If the change is not in effect. The call is retried.
    async fn unassigned(&self, _shard: ShardId) -> Result<(), HostError> {
        Ok(())
    }

    /// Called when the session has ended, or the node is about to register again. Once this returns, the handler must not serve a
    /// shard until it is assigned again. Must be fast.
    async fn session_ended(&self) {}

    omission::detectable_default! {
        /// Creates an empty copy at this epoch, or keeps the existing one. Called on a replica of a shard that is being initialized
        /// (`founding`), and on a migration's target in `preparing`. Once this returns, the copy must accept forwarded writes.
        ///
        /// The copy and its epoch must be durable before this returns. A target keeps a partly filled copy, so that the transfer
        /// resumes.
        ///
        /// # Errors
        /// See [`DutyError`].
        create
    }

    /// Initializes a shard on its primary. Creates the local empty copy, and returns the nodes that have a copy, including this
    /// one. They are proposed as the first in-sync set, and the shard serves nothing until that is accepted. The call should wait
    /// for all of [`Duty::assignment`]'s copies that are not down.
    ///
    /// Before this returns, this node's copy must be durable, and so must each other returned node's copy at this epoch. The
    /// default assumes that every node that is not down has a copy.
    ///
    /// # Errors
    /// See [`DutyError`]. The call is retried.
    async fn found(&self, duty: &Duty) -> Result<Vec<NodeId>, DutyError> {
        Ok(duty.assignment.copies.iter().filter(|copy| !copy.down).map(|copy| copy.node.clone()).collect())
    }

    /// Starts forwarding writes to the target. Called on the primary in `preparing`. Once this returns, every write must also go
    /// to the target, without gaps from a position that the target knows. Writes don't wait for the target yet. Existing
    /// forwarding to the same incarnation of the target continues.
    ///
    /// Nothing has to be durable: a restart of either node repeats this step.
    ///
    /// # Errors
    /// See [`DutyError`].
    async fn forward(&self, duty: &Duty) -> Result<(), DutyError> {
        omission::succeed_without_data(self, duty, "forward")
    }

    /// Makes the copy equal to the source, except for writes forwarded in this epoch, which are newer. Called on the target in
    /// `copying`. May take a long time, and reports its progress meanwhile. A repeated call resumes where the last one stopped,
    /// even with a different source.
    ///
    /// All copied data, and every write forwarded so far, must be durable before this returns.
    ///
    /// # Errors
    /// See [`DutyError`]. Return [`DutyError::Gap`] if forwarded writes are missing.
    async fn copy(&self, duty: &Duty, _progress: &Progress) -> Result<(), DutyError> {
        omission::succeed_without_data(self, duty, "copy")
    }

    /// Adds the target to the write quorum. Called on the primary in `admitting`. Once this returns, every write must wait for
    /// the target, and all earlier writes must be durable on it. The driver then proposes the in-sync set with the target, and
    /// the rule of [`Standing::in_sync`] applies.
    ///
    /// # Errors
    /// See [`DutyError`].
    async fn admit(&self, duty: &Duty) -> Result<(), DutyError> {
        omission::succeed_without_data(self, duty, "admit")
    }

    /// Gives up the primary role. Called on the primary in `handing_over`. Holds new requests, or sends them to the target once
    /// that leads. Completes earlier requests while its frozen lease lasts, and returns when none is left. Once this returns, the
    /// handler must serve nothing under this epoch.
    ///
    /// Nothing has to be durable, since a restart changes the epoch.
    ///
    /// # Errors
    /// An error cancels the hand-over: this node remains primary, at a higher epoch.
    async fn hand_over(&self, duty: &Duty) -> Result<(), DutyError> {
        omission::succeed_without_data(self, duty, "hand_over")
    }

    omission::detectable_default! {
        /// Deletes a retiring copy. A copy with a higher epoch than the assignment's must be kept.
        ///
        /// The deletion must be durable before this returns.
        ///
        /// # Errors
        /// See [`DutyError`]. The call is retried.
        delete
    }

    /// Returns the state of an assigned shard. Must be fast: it is called several times a second for each shard.
    fn standing(&self, _assignment: &Assignment) -> Standing {
        Standing::default()
    }

    /// Returns all copies, assigned or not, ordered by shard. Must be fast: it is called for each heartbeat.
    ///
    /// If a handler lists none, as the default does, the driver infers the list. A copy then counts as held if it is committed as
    /// in sync and [`assigned`](ShardHandler::assigned) has succeeded for it, unless [`standing`](ShardHandler::standing) reports
    /// it as lost.
    fn held(&self) -> Vec<HeldShard> {
        Vec::new()
    }

    /// Returns the copies that temporarily can't be written or read, with the reason. Another node takes over their primary role,
    /// and health lists them. The driver itself reports an assignment that [`assigned`](ShardHandler::assigned) can't install for
    /// lack of disk space. Must be fast.
    fn failing(&self) -> Vec<FailingCopy> {
        Vec::new()
    }

    /// Returns the assigned copies that don't serve yet, if the handler opens them after [`assigned`](ShardHandler::assigned) has
    /// returned. Health, maintenance and planned handovers then wait for them. With `None`, each assigned copy counts as serving.
    /// Must be fast.
    fn serving(&self) -> Option<ServingReport> {
        None
    }

    /// Returns the free bytes on the disk that holds the copies.
    fn disk_free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the highest generation that [`save_generation`](ShardHandler::save_generation) stored, or 0 if there is none.
    fn generation(&self) -> u64 {
        0
    }

    /// Persists a generation that is higher than the stored one. It must be durable before this returns. With the default, the
    /// generation lasts only as long as the process, which is enough for a node without data.
    ///
    /// # Errors
    /// If the generation can't be made durable.
    async fn save_generation(&self, _generation: u64) -> Result<(), HostError> {
        Ok(())
    }

    /// Returns the id that [`save_cluster_id`](ShardHandler::save_cluster_id) stored, or `None` if there is no copy to lose. With
    /// an id, the node rejects the control nodes of any other cluster, which would order its copies deleted.
    fn cluster_id(&self) -> Option<String> {
        None
    }

    /// Persists the cluster's id on the disk that holds the copies. It must be durable before this returns. Called after each
    /// registration, before any assignment. The default stores nothing, which is enough for a node without data.
    ///
    /// # Errors
    /// If the id can't be made durable. The call is retried.
    async fn save_cluster_id(&self, _cluster_id: &str) -> Result<(), HostError> {
        Ok(())
    }
}
