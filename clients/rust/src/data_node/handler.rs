//! Assignments as method calls, for a data node with a replication of its own, or one that only follows its assignments.
//!
//! A [`ShardHandler`] has one method for each part of the protocol that this node may play (docs/api.md, "What data nodes send").
//! [`HandlerHost`] is the [`ShardHost`](crate::agent::ShardHost) around one: it turns assignments into calls, cancels those that
//! newer assignments have made pointless, and reports the results of the others. Every method has a default that acknowledges at
//! once. For a ready-made replication see [`copies`](crate::copies).
//!
//! Rules for every call:
//! 1. It may be repeated with the same arguments after a failure, after a restart of the process and after a new registration. Two
//!    calls must have the same effect as one, so a handler first looks at what it has already.
//! 2. What a method's contract calls durable is on disk before it returns `Ok`, since the coordinator is notified at once.
//! 3. Of one shard at most one of the *duties* (the methods that take a [`Duty`]) runs at a time, also where one that was
//!    cancelled takes long to end. [`assigned`](ShardHandler::assigned) and [`unassigned`](ShardHandler::unassigned) don't wait
//!    for it: they come in beside it.
//! 4. When a duty's [`cancel`](Duty::cancel) fires, its result is no longer needed. It should end soon, and may leave its files to
//!    the next duty. Its future is never dropped half way: the driver waits for its end.
//! 5. Of all shards at most [`HandlerOptions::max_duties`] run at once, of those that move or delete data at most
//!    [`HandlerOptions::max_long_duties`]; others wait in the order of their coming.
//!
//! **Fencing is the handler's.** A primary answers only while [`LeaseWatch::runs`], asked after the answer was worked out and
//! right before it is sent, and only under the epoch of the assignment in force ([`assigned`](ShardHandler::assigned)). The
//! driver can't check that: it never sees a request. Between [`session_ended`](ShardHandler::session_ended) and the next
//! `assigned` of a shard the lease does not run.
//!
//! Caveat: duties are carried out where assignments say so, hence after the lease ran out too. None of them answers clients.

mod driver;
mod host;
mod reports;
mod shard;
#[cfg(test)]
mod tests;
mod work;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use tokio_util::sync::CancellationToken;

use crate::agent::{HostError, LeaseWatch};
use crate::ids::{Epoch, Incarnation, NodeId, ShardId};
use crate::wire::{AssignedMigration, Assignment, CopyInfo, FailingCopy, HeldShard, NodeAddr};
pub use driver::{HandlerHost, HandlerOptions};

/// Why a duty was not carried out.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum DutyError {
    /// Writes that were forwarded to the migration's target did not reach it in sequence: it begins again with `preparing`.
    #[error("gap")]
    Gap,
    /// The migration's target did not answer for 1 s: it begins again with `preparing`.
    #[error("no_answer")]
    NoAnswer,
    /// It can't be done. A migration is aborted with this reason. Other duties are tried again.
    #[error("{0}")]
    Failed(String),
    /// Not now. The same call is repeated, at growing intervals. The coordinator is not notified.
    #[error("not now: {0}")]
    Later(String),
}

/// A task for a shard, with its context.
#[derive(Clone)]
pub struct Duty {
    /// The assignment by which it is due. A newer one that leaves the duty as it is doesn't begin it anew.
    pub assignment: Arc<Assignment>,
    /// The session's run of this node.
    pub incarnation: Incarnation,
    /// The node's lease.
    pub lease: LeaseWatch,
    /// Cancelled when the result is no longer needed.
    pub cancel: CancellationToken,
}

impl Duty {
    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.assignment.shard
    }

    /// Its epoch.
    pub fn epoch(&self) -> Epoch {
        self.assignment.epoch
    }

    /// The migration of which this is a part.
    pub fn migration(&self) -> Option<&AssignedMigration> {
        self.assignment.migration.as_ref()
    }

    /// The node to copy from.
    pub fn source(&self) -> Option<&NodeAddr> {
        self.migration()?.source.as_ref()
    }

    /// The node that takes the copy or the primaryship.
    pub fn target(&self) -> Option<&NodeAddr> {
        self.migration()?.target.as_ref()
    }

    /// The shard's copies on other nodes than `node`.
    pub fn others<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = &'a CopyInfo> {
        self.assignment.copies.iter().filter(move |copy| copy.node != *node)
    }
}

/// Progress of a copying. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    held: Arc<(AtomicU64, AtomicU64)>,
}

impl Progress {
    /// Sets how many bytes of the total are copied. The coordinator gets it in reports now and then.
    pub fn set(&self, bytes_done: u64, bytes_total: u64) {
        self.held.0.store(bytes_done, Ordering::Relaxed);
        self.held.1.store(bytes_total, Ordering::Relaxed);
    }

    /// The last values: bytes copied, and the total. Both are 0 at first.
    pub fn get(&self) -> (u64, u64) {
        (self.held.0.load(Ordering::Relaxed), self.held.1.load(Ordering::Relaxed))
    }
}

/// State of a shard that the handler reports by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The copy is missing or unreadable. Reported while this node is primary or replica, or in sync.
    pub lost: bool,
    /// An obstacle to the current migration, of which this node is the target or the primary. For instance the forwarding that
    /// [`forward`](ShardHandler::forward) started has broken off. Reported while the migration is copying or admitting.
    pub broken: Option<DutyError>,
    /// The in-sync set that this primary wants, itself included; `None`: as it stands. It is proposed where it is another.
    ///
    /// To ensure correctness, a primary takes a member out of its quorum, or a new one into it, by this rule: from the
    /// moment at which it first asks here for another set, a write needs every copy of both sets, until an assignment with a higher
    /// `in_sync_version` says which of them stands. A proposal's outcome may be unknown for long. A primary that no longer
    /// wants its last proposal asks for the standing set. That is then proposed, which makes older proposals out of date.
    pub in_sync: Option<Vec<NodeId>>,
}

/// A data node's part in the protocol, called as assignments need it. The [module](self) has the rules for every call, above all
/// for repeats and cancellation.
#[async_trait]
pub trait ShardHandler: Send + Sync + 'static {
    /// Called once, before anything else: the lease that a primary checks when it answers. Once for each start, where a handler is
    /// started again: the new lease counts from then on.
    fn attach(&self, _lease: LeaseWatch) {}

    /// Puts an assignment in force: role, epoch, in-sync set, addresses. Quick: the lease waits for it, and so do all other shards.
    ///
    /// From its return nothing is answered under an older assignment of the shard, and nothing is accepted from nodes
    /// under a lower epoch. Where this node holds a copy, the epoch is durable before it returns. Also called where only the
    /// migration's phase changed; in `handing_over` an old primary's lease for the shard is that which it has now, and no longer.
    ///
    /// # Errors
    /// When it is not in force. Until then nothing is answered for the shard, and the call is repeated. If the error is about a
    /// full disk or the like, the intervals grow, and no other shard waits for it.
    async fn assigned(&self, _assignment: &Assignment) -> Result<(), HostError> {
        Ok(())
    }

    /// The shard is no longer assigned here. From its return nothing is answered for it. The copy, if there is one, is kept
    /// and listed: only [`delete`](ShardHandler::delete) deletes. Quick; nothing need be durable.
    ///
    /// # Errors
    /// When that is not in force; it is called again.
    async fn unassigned(&self, _shard: ShardId) -> Result<(), HostError> {
        Ok(())
    }

    /// The session is over, or its node is about to register again: from its return nothing is answered under any
    /// assignment, until the shard is assigned anew. Quick.
    async fn session_ended(&self) {}

    /// Makes an empty copy at this epoch, or leaves the one that is there: a replica of a founding shard, and a migration's
    /// target in `preparing`. It takes forwarded writes from its return.
    ///
    /// Durable before it returns: the copy, empty or as it was, and its epoch. A target's copy that was in the middle of being
    /// filled is kept, so that copying resumes.
    ///
    /// # Errors
    /// As [`DutyError`] says.
    async fn create(&self, _duty: &Duty) -> Result<(), DutyError> {
        Ok(())
    }

    /// The primary of a founding shard makes its own empty copy and looks which others are there: those are returned, this
    /// node among them. They are proposed as the first in-sync set; before that is accepted the shard answers nothing. It
    /// should wait for all of [`Duty::assignment`]'s copies that are not down.
    ///
    /// Durable before it returns: this node's copy, and that each of the others has one at this epoch. The default takes all that
    /// are not down at their word.
    ///
    /// # Errors
    /// As [`DutyError`] says; it is called again.
    async fn found(&self, duty: &Duty) -> Result<Vec<NodeId>, DutyError> {
        Ok(duty.assignment.copies.iter().filter(|copy| !copy.down).map(|copy| copy.node.clone()).collect())
    }

    /// The primary in `preparing`: from its return each write is forwarded to the target too, gapless from a position that the target
    /// knows. Writes don't wait for it yet. Where forwarding is under way already, with a target of the same incarnation, it goes on.
    ///
    /// Nothing need be durable: a restart of either begins this again.
    ///
    /// # Errors
    /// As [`DutyError`] says.
    async fn forward(&self, _duty: &Duty) -> Result<(), DutyError> {
        Ok(())
    }

    /// The target in `copying`: becomes equal to the source, except for what was forwarded in this epoch, which is newer. May
    /// take long, and says meanwhile how far it is. Called again it goes on where it was: another source is as good.
    ///
    /// Durable before it returns: all that was copied, and every write forwarded until then.
    ///
    /// # Errors
    /// As [`DutyError`] says: [`DutyError::Gap`] where forwards are missing.
    async fn copy(&self, _duty: &Duty, _progress: &Progress) -> Result<(), DutyError> {
        Ok(())
    }

    /// The primary in `admitting`: from its return every write waits for the target, and all older ones are on it, on disk.
    /// The driver then proposes the in-sync set with it. The rule of [`Standing::in_sync`] holds from then on.
    ///
    /// # Errors
    /// As [`DutyError`] says.
    async fn admit(&self, _duty: &Duty) -> Result<(), DutyError> {
        Ok(())
    }

    /// The primary in `handing_over`: holds new requests, or sends them to the target once that leads, answers older ones
    /// while the lease that it had lasts, and returns once none is left. From its return it answers nothing under this epoch.
    ///
    /// Nothing need be durable; after a restart the epoch is another.
    ///
    /// # Errors
    /// An error takes the primaryship back: this node goes on, at a higher epoch.
    async fn hand_over(&self, _duty: &Duty) -> Result<(), DutyError> {
        Ok(())
    }

    /// Deletes a retiring copy, unless it has a higher epoch than the assignment: that one is kept.
    ///
    /// Durable before it returns: that it is gone.
    ///
    /// # Errors
    /// As [`DutyError`] says; it is called again.
    async fn delete(&self, _duty: &Duty) -> Result<(), DutyError> {
        Ok(())
    }

    /// The state of an assigned shard. Must be quick: it is called several times a second for each shard.
    fn standing(&self, _assignment: &Assignment) -> Standing {
        Standing::default()
    }

    /// All copies held, ascending by shard, assigned or not. Quick: asked for each heartbeat.
    ///
    /// Of a handler that lists none, as the default does, those count as held that are committed as in sync and whose assignment
    /// [`assigned`](ShardHandler::assigned) has put in force, unless [`standing`](ShardHandler::standing) says that they are lost.
    fn held(&self) -> Vec<HeldShard> {
        Vec::new()
    }

    /// Copies that can't be written or read for now, and why: another node takes their primaryship over, and health names them. An
    /// assignment that [`assigned`](ShardHandler::assigned) can't put in force for want of room is reported without this. Quick.
    fn failing(&self) -> Vec<FailingCopy> {
        Vec::new()
    }

    /// Free bytes where the copies are.
    fn disk_free_bytes(&self) -> Option<u64> {
        None
    }

    /// The highest generation that [`save_generation`](ShardHandler::save_generation) kept; 0 for none.
    fn generation(&self) -> u64 {
        0
    }

    /// Keeps a generation that is higher than the one kept. Durable before it returns. The default keeps it for as long as
    /// the process lives, which is enough for a node without data.
    ///
    /// # Errors
    /// When it is not durable.
    async fn save_generation(&self, _generation: u64) -> Result<(), HostError> {
        Ok(())
    }

    /// The id that [`save_cluster_id`](ShardHandler::save_cluster_id) kept. The node then refuses the control nodes of any other
    /// cluster, which would have its copies deleted. `None` if there is no copy to lose.
    fn cluster_id(&self) -> Option<String> {
        None
    }

    /// Keeps the id of the cluster on the disk of the copies. Durable before it returns. Called after each registration, before any
    /// assignment. The default keeps nothing, which is enough for a node without data.
    ///
    /// # Errors
    /// When it is not durable; it is called again.
    async fn save_cluster_id(&self, _cluster_id: &str) -> Result<(), HostError> {
        Ok(())
    }
}
