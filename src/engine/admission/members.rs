//! Admits changes to the membership of the control cluster. Raft makes the changes and checks the quorum. This module checks the
//! request against the node that it names, and lists the changes for the event log.

use ruvector_cluster_protocol::hashing;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{AddMemberRequest, Member, MemberRole};

use super::Refusal;
use crate::engine::metadata::RequestKey;
use crate::engine::metadata::members::MemberChange;

/// Refuses a request that asks for two roles.
pub(crate) fn check_role(request: &AddMemberRequest) -> Result<(), Refusal> {
    if request.replaces.is_some() && request.learner_only {
        return Err(Refusal::invalid(
            "`replaces` and `learner_only` cannot be combined: a learner cannot replace a voter",
        ));
    }
    Ok(())
}

/// The control node at a request's `client_url`, as it identifies itself.
pub(crate) struct Newcomer<'a> {
    pub(crate) name: &'a str,
    pub(crate) raft_id: u64,
    /// The cluster that its data directory belongs to, if any.
    pub(crate) cluster_id: Option<&'a str>,
}

impl Newcomer<'_> {
    /// Refuses a node that is not the requested one, or can't join the cluster `own`. `replaced` is the Raft id of the member
    /// in `replaces`.
    pub(crate) fn check(
        &self,
        request: &AddMemberRequest,
        replaced: Option<u64>,
        own: Option<&str>,
    ) -> Result<(), Refusal> {
        let AddMemberRequest { id, client_url, .. } = request;
        if self.name != id.as_str() {
            let detail = format!("`id` is {id}, but the control node at {client_url} is named {}", self.name);
            return Err(Refusal::Invalid(detail));
        }
        if replaced == Some(self.raft_id) {
            return Err(Refusal::invalid(format!(
                "{id} cannot replace itself: set `replaces` to the control node that it should replace, or omit the field"
            )));
        }
        if self.cluster_id.is_some() && self.cluster_id != own {
            return Err(Refusal::invalid(format!(
                "the control node {id} belongs to another cluster: it needs an empty data directory"
            )));
        }
        Ok(())
    }

    /// Returns whether the request must wait until the node has discovered this cluster.
    pub(crate) fn must_discover(&self, request: &AddMemberRequest, members: &[Member]) -> bool {
        // A node with a member's name or URL can't join automatically, and Raft reports why when it is added.
        let is_taken = members.iter().any(|member| {
            member.id == request.id
                || member.client_url == request.client_url
                || member.peer_url == request.peer_url
        });
        self.cluster_id.is_none() && request.replaces.is_none() && !is_taken
    }

    /// Returns the membership changes that the request would make.
    pub(crate) fn changes(&self, request: &AddMemberRequest, members: &[Member]) -> Vec<MemberChange> {
        let role = members.iter().find(|member| member.raft_id == self.raft_id).map(|member| member.role);
        let vote = match (role == Some(MemberRole::Voter), request.learner_only) {
            (false, false) => Some(MemberChange::Promote(request.id.clone())),
            (true, true) => Some(MemberChange::Demote(request.id.clone())),
            (false, true) | (true, false) => None,
        };
        let added = role.is_none().then(|| MemberChange::Add(request.id.clone()));
        added.into_iter().chain(vote).chain(request.replaces.clone().map(MemberChange::Remove)).collect()
    }
}

/// Returns the Raft id of the requested node if it has completed the replacement: it is a voter that replaced a former member, and
/// no other member has the name in `replaces`. Each member comes with the Raft id that it was added to replace.
pub(crate) fn completed_replacement(
    request: &AddMemberRequest,
    members: &[(Member, Option<u64>)],
) -> Option<u64> {
    let old = request.replaces.as_ref().filter(|_| !request.learner_only)?;
    let has_replaced = |(new, replaces): &&(Member, Option<u64>)| {
        let is_old = |(other, _): &(Member, _)| {
            Some(other.raft_id) == *replaces || (other.id == *old && other.raft_id != new.raft_id)
        };
        (new.id == request.id && new.client_url == request.client_url)
            && (new.role == MemberRole::Voter && replaces.is_some())
            && !members.iter().any(is_old)
    };
    members.iter().find(has_replaced).map(|(new, _)| new.raft_id)
}

/// Returns the membership changes that the removal of `name` would make.
pub(crate) fn changes_by_removal(name: &NodeId, members: &[Member], leader: &str) -> Vec<MemberChange> {
    let removal = members.iter().any(|member| member.id == *name).then(|| MemberChange::Remove(name.clone()));
    // A leader transfers leadership before it is removed.
    let election = (name.as_str() == leader).then_some(MemberChange::Election);
    removal.into_iter().chain(election).collect()
}

/// Returns the idempotency key that records which member the request with `key` removes. A retry that finds another Raft id under
/// the same name has another fingerprint, so the state machine rejects its marker.
pub(crate) fn removal_marker(key: &RequestKey, raft_id: u64) -> RequestKey {
    let request = hashing::hash_of_key(&format!("{}\n{}", key.fingerprint, key.key));
    // The key is not ASCII, so it can't collide with a client's.
    RequestKey { key: format!("\u{2192}removal {request:016x}"), fingerprint: raft_id.to_string() }
}
