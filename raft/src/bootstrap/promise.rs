//! Ensures that a control node helps to bootstrap at most one cluster. That holds even if several nodes propose a cluster at the
//! same time.
//!
//! A *proposer* is a node that proposes a cluster id and the initial members. Each proposed member persists a *promise* to join
//! that cluster and no other. The proposer starts the cluster only after all members have promised.
//!
//! Invariants:
//! 1. A cluster id identifies one proposal, whose members never change.
//! 2. A node has at most one promise at a time. Only the proposer can *release* the node from that promise, by reporting that the
//!    proposal is withdrawn.
//! 3. A withdrawn proposal never starts a cluster. That holds because the proposer's own promise comes last, and the proposer
//!    doesn't make that promise after withdrawing.
//! 4. A node that is joining a running cluster has no outstanding promise, and makes no new promise. The same holds for a node
//!    that belongs to a cluster.
//!
//! So among proposals that share a member, at most one collects promises from all its members, and no node can bootstrap two
//! clusters.
//!
//! Two proposers would deadlock if each had collected a promise that the other needs. So a node that has made a promise keeps
//! asking the proposer of that cluster to release it. On such a request, the proposer withdraws its proposal in any of these
//! cases:
//! - The proposer can no longer start the proposed cluster, because the proposer has itself promised to join another cluster, or
//!   already belongs to one.
//! - A rival proposer has a lower Raft id than this proposer, and the asking node had to refuse that rival because of the
//!   promise.
//! - The asking node has found a running cluster to join.
//!
//! Among deadlocked proposers, the one with the lowest Raft id never withdraws. The others withdraw, and back off exponentially
//! before they propose again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ruvector_cluster_storage::{IdentityFile, Slots};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::messages::{Opaque, Proposal, ReleaseRequest};
use crate::codec;
use crate::config::SettingsDiff;
use crate::types::Peer;

/// Why a node refused to promise.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PromiseError {
    #[error("the node already belongs to cluster {0}")]
    Member(String),
    #[error("the node already accepted the bootstrap proposal of the control node with raft id {0}")]
    Promised(u64),
    #[error("the node withdrew this bootstrap proposal in favor of another")]
    Withdrawn,
    #[error("the node is joining a running cluster")]
    Joining,
    #[error("the node is still checking whether a running cluster has a member at the node's address")]
    Listening,
    #[error(
        "cluster {0} is running, and still has a member at this node's address. That member used a different data directory. \
         Remove that member (DELETE /v1/members/NAME). If this node still does not join, add one of the cluster's control \
         nodes to --seeds"
    )]
    AddressOfMember(String),
    #[error("the node is not among the proposed members of the new cluster")]
    NotProposed,
    #[error("the flags disagree: {}", .0.join(", "))]
    Settings(Vec<String>),
    #[error("cannot write to the data directory: {0}")]
    Storage(String),
}

/// The bootstrap state of a data directory: its promise and its cluster binding.
pub(crate) struct BootstrapState {
    raft_id: u64,
    settings: Bytes,
    settings_diff: SettingsDiff,
    identity: IdentityFile,
    state: Mutex<State>,
}

struct State {
    slots: Slots,
    promise: Option<Proposal>,
    /// The lowest id of the proposers that were refused because of the promise.
    rival: Option<u64>,
    /// Whether a request to join a running cluster is in flight.
    is_joining: bool,
    draft: Draft,
}

/// The proposal that this node would make.
struct Draft {
    /// Random for each run of the process, which implicitly withdraws the proposals of earlier runs.
    cluster_id: u128,
    /// The members that were asked for a promise.
    members: Option<BTreeMap<u64, Peer>>,
    /// The end of the backoff, during which other proposers go first.
    backoff_until: Option<Instant>,
    /// The length of the next backoff.
    next_backoff: Duration,
}

const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

impl Draft {
    fn new(cluster_id: u128) -> Self {
        Self { cluster_id, members: None, backoff_until: None, next_backoff: FIRST_BACKOFF }
    }

    fn cluster_id(&self) -> String {
        format!("{:032x}", self.cluster_id)
    }

    /// Switches to a new cluster id, because an id must never be proposed with different members.
    fn replace(&mut self) {
        self.cluster_id = self.cluster_id.wrapping_add(1);
        self.members = None;
    }

    fn withdraw(&mut self) {
        self.replace();
        self.backoff_until = Some(Instant::now() + self.next_backoff);
        self.next_backoff = (self.next_backoff * 2).min(MAX_BACKOFF);
    }

    fn is_backing_off(&self) -> bool {
        self.backoff_until.is_some_and(|until| Instant::now() < until)
    }
}

impl BootstrapState {
    pub(crate) async fn open(
        raft_id: u64,
        settings: Bytes,
        settings_diff: SettingsDiff,
        identity: IdentityFile,
        slots: Slots,
        draft: u128,
    ) -> Result<Self, codec::CodecError> {
        let promise = slots.load().await.map(|bytes| codec::decode("promise", &bytes)).transpose()?;
        let state = State { slots, promise, rival: None, is_joining: false, draft: Draft::new(draft) };
        let state = Mutex::new(state);
        Ok(Self { raft_id, settings, settings_diff, identity, state })
    }

    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.identity.get().cluster_id
    }

    /// Returns whether this data directory has ever belonged to a member.
    pub(crate) fn was_member(&self) -> bool {
        self.identity.get().was_member
    }

    /// Durably records that this node is a member.
    pub(crate) async fn remember_member(&self) -> Result<(), PromiseError> {
        self.identity.remember_member().await.map_err(|error| PromiseError::Storage(error.to_string()))
    }

    /// Returns the latest promise.
    pub(crate) async fn promised(&self) -> Option<Proposal> {
        self.state.lock().await.promise.clone()
    }

    /// Returns this node's proposal for these members, or `None` while it is backing off.
    pub(crate) async fn draft(&self, members: BTreeMap<u64, Peer>) -> Option<Proposal> {
        let mut state = self.state.lock().await;
        let draft = &mut state.draft;
        if draft.members.as_ref().is_some_and(|proposed| *proposed != members) {
            draft.replace();
        }
        draft.members = Some(members.clone());
        (!draft.is_backing_off()).then(|| Proposal {
            cluster_id: draft.cluster_id(),
            proposer: self.raft_id,
            members,
            settings: Opaque(self.settings.clone()),
        })
    }

    /// Returns the settings in which `theirs` differ from this node's.
    pub(crate) fn differences(&self, theirs: &[u8]) -> Vec<String> {
        (self.settings_diff)(&self.settings, theirs)
    }

    /// Promises this node to a proposal. The promise is durable on return.
    ///
    /// # Errors
    /// [`PromiseError`]. Any earlier promise remains valid.
    pub(crate) async fn promise(&self, proposal: Proposal) -> Result<(), PromiseError> {
        let mut state = self.state.lock().await;
        if let Some(cluster_id) = self.cluster_id() {
            return Err(PromiseError::Member(cluster_id));
        }
        if !proposal.members.contains_key(&self.raft_id) {
            return Err(PromiseError::NotProposed);
        }
        let differences = self.differences(&proposal.settings.0);
        if !differences.is_empty() {
            return Err(PromiseError::Settings(differences));
        }
        match state.promise.as_ref().map(|earlier| (earlier.proposer, *earlier == proposal)) {
            Some((_, true)) => return Ok(()),
            Some((proposer, false)) => {
                let refused = proposal.proposer;
                state.rival = Some(state.rival.map_or(refused, |rival| rival.min(refused)));
                return Err(PromiseError::Promised(proposer));
            }
            None if state.is_joining => return Err(PromiseError::Joining),
            None => {}
        }
        if proposal.proposer == self.raft_id && proposal.cluster_id != state.draft.cluster_id() {
            return Err(PromiseError::Withdrawn);
        }
        let bytes =
            codec::encode("promise", &proposal).map_err(|error| PromiseError::Storage(error.to_string()))?;
        state.slots.save(bytes).await.map_err(|error| PromiseError::Storage(error.to_string()))?;
        state.promise = Some(proposal);
        Ok(())
    }

    /// Returns this node's promise and the request to release it. `joining` means that this node found a running cluster.
    pub(crate) async fn release_request(&self, joining: bool) -> Option<(Proposal, ReleaseRequest)> {
        let state = self.state.lock().await;
        let promise = state.promise.clone().filter(|_| self.cluster_id().is_none())?;
        let request = ReleaseRequest { cluster_id: promise.cluster_id.clone(), rival: state.rival, joining };
        Some((promise, request))
    }

    /// Handles a release request on the proposer. Returns true if the proposal is withdrawn and will never start.
    pub(crate) async fn withdraw(&self, request: &ReleaseRequest) -> bool {
        let mut state = self.state.lock().await;
        if let Some(bound) = self.cluster_id() {
            return bound != request.cluster_id;
        }
        if request.cluster_id != state.draft.cluster_id() {
            return true;
        }
        let withdraws = match state.promise.as_ref().map(|promise| promise.proposer) {
            Some(proposer) => proposer != self.raft_id,
            None => request.joining || request.rival.is_some_and(|rival| rival < self.raft_id),
        };
        if withdraws {
            state.draft.withdraw();
        }
        withdraws
    }

    /// Forgets the promise to a withdrawn proposal, in memory only. After a crash the node reloads the promise and asks again.
    pub(crate) async fn release(&self, withdrawn: &ReleaseRequest) {
        let mut state = self.state.lock().await;
        if state.promise.take_if(|promise| promise.cluster_id == withdrawn.cluster_id).is_some() {
            state.rival = None;
        }
    }

    /// Binds the data directory to `cluster_id` if this node has promised to that cluster. Returns whether the directory is now
    /// bound to it.
    pub(crate) async fn adopt(&self, cluster_id: &str) -> Result<bool, PromiseError> {
        let state = self.state.lock().await;
        if let Some(bound) = self.cluster_id() {
            return Ok(bound == cluster_id);
        }
        if state.promise.as_ref().is_none_or(|promised| promised.cluster_id != cluster_id) {
            return Ok(false);
        }
        self.bind(cluster_id).await?;
        Ok(true)
    }

    /// Starts joining a running cluster, and refuses promises until [`BootstrapState::stop_joining`]. If an existing promise
    /// prevents joining, returns that proposal, which may still start.
    pub(crate) async fn begin_joining(&self) -> Option<Proposal> {
        let mut state = self.state.lock().await;
        let promise = state.promise.clone().filter(|_| self.cluster_id().is_none());
        state.is_joining = promise.is_none();
        promise
    }

    /// Ends the attempt to join.
    pub(crate) async fn stop_joining(&self) {
        self.state.lock().await.is_joining = false;
    }

    /// Binds the data directory to a cluster that accepted this node as a member.
    pub(crate) async fn join(&self, cluster_id: &str) -> Result<(), PromiseError> {
        let _state = self.state.lock().await;
        self.bind(cluster_id).await
    }

    async fn bind(&self, cluster_id: &str) -> Result<(), PromiseError> {
        self.identity.bind(cluster_id).await.map_err(|error| PromiseError::Storage(error.to_string()))
    }
}

#[cfg(test)]
mod tests;
