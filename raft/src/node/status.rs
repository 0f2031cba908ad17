//! A node's Raft status, for operators and monitoring.

use std::sync::PoisonError;

use openraft::async_runtime::WatchReceiver;
use ruvector_cluster_storage::{Space, Written};

use super::Node;
use crate::member::MemberInfo;

/// The state of Raft on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// `leader`, `follower`, `candidate`, `learner` or `shutdown`.
    pub state: &'static str,
    /// The highest term seen.
    pub term: u64,
    /// The candidate that this node voted for in that term. `None` once it follows that term's leader.
    pub voted_for: Option<u64>,
    /// The index of the last log entry.
    pub last_log: Option<u64>,
    /// The log is durable on this node up to this index.
    pub durable: Option<u64>,
    /// The last entry that this node knows to be committed.
    pub committed: Option<u64>,
    /// The last index published to readers.
    pub applied: u64,
    /// The index of the latest snapshot.
    pub snapshot: Option<u64>,
    /// The last entry that was purged from the log.
    pub purged: Option<u64>,
    /// The leader.
    pub leader: Option<MemberInfo>,
    /// Whether the log's disk is full.
    pub disk_full: bool,
    /// This process's log write counters.
    pub written: Written,
}

impl Node {
    /// Returns the persisted term and vote, the latter as in [`Status::voted_for`]. [`Node::status`] is ahead of them while a
    /// vote is being written.
    #[must_use]
    pub fn saved_vote(&self) -> (u64, Option<u64>) {
        let vote = *self.core.saved_vote.lock().unwrap_or_else(PoisonError::into_inner);
        vote.map_or((0, None), |vote| {
            let id = vote.leader_id();
            (id.term, (!vote.is_committed()).then_some(id.voted_for))
        })
    }

    /// Returns the highest commit index that the storage has seen. It gets each index before the state machine does.
    fn stored_committed(&self) -> Option<u64> {
        self.core.saved_committed.get().max(self.core.snapshots.latest().map(|snapshot| snapshot.index))
    }

    /// Returns this node's Raft status.
    #[must_use]
    pub fn status(&self) -> Status {
        let metrics = self.core.raft.metrics().borrow_watched().clone();
        let index = |log_id: Option<crate::types::LogId>| log_id.map(|log_id| log_id.index());
        let is_deposed = metrics.current_term < *self.core.oldest_live_term.borrow();
        let state = match metrics.state {
            openraft::ServerState::Leader if is_deposed => "follower",
            openraft::ServerState::Leader => "leader",
            openraft::ServerState::Follower => "follower",
            openraft::ServerState::Candidate => "candidate",
            openraft::ServerState::Learner => "learner",
            openraft::ServerState::Shutdown => "shutdown",
        };
        // openraft publishes no metrics while it waits for the disk, but the state machine goes on. So the storage is asked too,
        // after the applied index was read.
        let applied = *self.core.applied.borrow();
        let committed = index(metrics.local_committed).max(self.stored_committed());
        Status {
            state,
            term: metrics.current_term,
            voted_for: (metrics.vote.leader_id().term == metrics.current_term
                && !metrics.vote.is_committed())
            .then_some(metrics.vote.leader_id().voted_for),
            durable: self.core.wal.durable_index(),
            last_log: metrics.last_log_index,
            committed,
            applied,
            snapshot: index(metrics.snapshot),
            purged: index(metrics.purged),
            leader: self.core.leader(),
            disk_full: *self.core.space.borrow() == Space::Full,
            written: self.core.wal.written(),
        }
    }
}
