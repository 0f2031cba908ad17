//! Adapts Raft's timeouts to the network and the disks.
//!
//! The rest of the node reports latencies and role changes here. [`policy`] derives the election timeout from them, and
//! this module applies it by slowing openraft's clock (see [`crate::runtime::clock`]). Each node decides alone, so
//! nodes that don't adapt can be members of the same cluster, on a network that is fast enough for them.
//!
//! Timeouts affect only availability. No choice made here can cause two leaders in a term, or a stale read.

mod policy;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Timing;
use crate::runtime::Scope;
use policy::Policy;
pub(crate) use policy::{Observation, Role};

/// One node's round trips to the other members, and the timeouts that follow from them.
pub(crate) struct Timeouts {
    policy: Mutex<Policy>,
    scope: Arc<Scope>,
}

/// See [`Timeouts::disk_wait`].
pub(crate) struct DiskWait<'a>(&'a Timeouts);

impl Drop for DiskWait<'_> {
    fn drop(&mut self) {
        self.0.observe(Observation::DiskWaitEnded);
    }
}

impl Timeouts {
    pub(crate) fn new(timing: &Timing, scope: Arc<Scope>) -> Self {
        Self { policy: Mutex::new(Policy::new(timing)), scope }
    }

    fn policy(&self) -> MutexGuard<'_, Policy> {
        self.policy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an observation, and applies the election timeout that follows from it.
    pub(crate) fn observe(&self, observation: Observation) {
        let mut policy = self.policy();
        if let Some(timeout) = policy.observe(observation, Instant::now()) {
            self.scope.clock.stretch(policy.configured(), timeout);
        }
    }

    /// Holds openraft's timers until the returned guard is dropped. It handles no message while it waits for the disk,
    /// so that time says nothing about the other nodes.
    pub(crate) fn disk_wait(&self) -> DiskWait<'_> {
        self.observe(Observation::DiskWaitBegan);
        DiskWait(self)
    }

    /// Returns when openraft last waited for the disk. During an election, that is to save a vote.
    pub(crate) fn last_disk_wait(&self) -> Option<Range<Instant>> {
        self.policy().last_disk_wait()
    }

    /// Returns how much longer a response may take if the member has to sync first.
    pub(crate) fn disk_allowance(&self) -> Duration {
        self.policy().disk_allowance()
    }

    /// Returns how long a leader's message keeps a follower from voting.
    pub(crate) fn lease(&self) -> Duration {
        self.policy().lease()
    }

    /// Returns the least silence of a leader after which a follower campaigns.
    pub(crate) fn silence_before_election(&self) -> Duration {
        self.policy().silence_before_election()
    }

    /// Returns how long a campaign needs to reach the other voters, so that the next voter's doesn't split the vote.
    pub(crate) fn election_turn(&self) -> Duration {
        self.policy().election_turn()
    }

    /// Returns how long to wait for a member's response to a request that needs no sync, such as a heartbeat.
    pub(crate) fn request(&self, peer: u64) -> Duration {
        self.policy().request_timeout(peer)
    }

    /// Returns how long a follower waits for the leader's read index.
    pub(crate) fn read_index(&self, leader: u64) -> Duration {
        self.policy().read_index_timeout(leader)
    }

    /// Returns when a member last responded to a Raft request.
    pub(crate) fn last_response(&self, peer: u64) -> Option<Instant> {
        self.policy().last_response(peer)
    }

    /// Returns the sustained round trip to each member that responds to probes.
    pub(crate) fn round_trips(&self) -> BTreeMap<u64, Option<Duration>> {
        self.policy().round_trips(Instant::now())
    }
}
