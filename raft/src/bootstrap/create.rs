//! Bootstraps a new cluster from control nodes that don't belong to a cluster yet. The node with the lowest Raft id proposes the
//! initial membership. The cluster starts once every proposed member has durably promised to join that cluster and no other (see
//! [`super::promise`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::messages::{Proposal, ReleaseRequest, ReleaseResponse};
use super::phase::{BootstrapError, wait};
use super::seeds::{REQUEST_TIMEOUT, Seeds};
use crate::codec;
use crate::node::core::Core;
use crate::transport::{Envelope, RpcKind};
use crate::types::Peer;

/// Initializes Raft on a proposer that crashed between binding its data directory and initializing Raft.
pub(super) async fn resume(core: &Core) -> Result<(), BootstrapError> {
    let Some(promised) = core.bootstrap.promised().await else { return Ok(()) };
    let cluster_id = core.bootstrap.cluster_id();
    if promised.proposer == core.raft_id && cluster_id.as_deref() == Some(&promised.cluster_id) {
        return core.initialize(promised.members).await.map_err(BootstrapError::Fatal);
    }
    Ok(())
}

/// Asks the proposer to release this node from its promise. `joining` means that this node found a running cluster.
pub(super) async fn request_release(core: &Core, seeds: &Seeds, joining: bool) {
    let Some((promise, request)) = core.bootstrap.release_request(joining).await else { return };
    let proposer = promise.proposer;
    let released = if proposer == core.raft_id {
        core.bootstrap.withdraw(&request).await
    } else {
        // The proposer's address may have changed.
        let seen = seeds.found.get(&proposer).map(|hello| &hello.member.peer_url);
        let promised = promise.members.get(&proposer).map(|peer| &peer.peer_url);
        let Some(peer_url) = seen.or(promised) else { return };
        match send_request(core, proposer, peer_url, &request).await {
            Ok(response) => response.released,
            Err(error) => {
                tracing::debug!(peer_url, error, "cannot reach the proposer; keeping the bootstrap promise");
                false
            }
        }
    };
    if released {
        tracing::info!(
            node = core.config.name,
            proposer,
            "the proposer released this node from its bootstrap promise"
        );
        core.bootstrap.release(&request).await;
    }
}

async fn send_request(
    core: &Core,
    raft_id: u64,
    peer_url: &str,
    request: &ReleaseRequest,
) -> Result<ReleaseResponse, String> {
    let body = codec::encode("release", request).map_err(|error| error.to_string())?;
    let envelope = Envelope { from: core.raft_id, to: Some(raft_id), cluster_id: None };
    let response =
        core.links.transport().rpc(peer_url, RpcKind::Release, envelope, body, REQUEST_TIMEOUT).await;
    codec::decode("release", &response.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}

/// Bootstraps a cluster with the discovered fresh nodes, if this node has the lowest id and all of them agree.
pub(super) async fn create_cluster(core: &Arc<Core>, seeds: Seeds) -> Result<(), BootstrapError> {
    core.announcements.check_no_cluster(&core.config.seeds)?;
    let initial_members = initial_members(core, &seeds)?;
    let Some((&lowest, _)) = initial_members.first_key_value() else {
        return wait("no initial members were found");
    };
    if lowest != core.raft_id {
        return wait(format!("waiting for {} to bootstrap the cluster", initial_members[&lowest].name));
    }
    if let Some(promised) = core.bootstrap.promised().await
        && promised.proposer != core.raft_id
    {
        return wait(promised.why_waiting());
    }
    let Some(proposal) = core.bootstrap.draft(initial_members).await else {
        return wait("backing off so that another control node can bootstrap the cluster");
    };
    collect_promises(core, &proposal).await?;
    core.promise(proposal.clone()).await?;
    if core.adopt(&proposal.cluster_id).await? {
        core.initialize(proposal.members).await.map_err(BootstrapError::Fatal)?;
    }
    wait("bootstrapping the cluster")
}

fn initial_members(core: &Core, seeds: &Seeds) -> Result<BTreeMap<u64, Peer>, BootstrapError> {
    let mut disagreements = BTreeSet::new();
    for hello in seeds.found.values() {
        let mut differences = core.bootstrap.differences(&hello.settings.0);
        if let (Some(mine), Some(theirs)) = (core.config.bootstrap_expect, hello.bootstrap_expect)
            && mine != theirs
        {
            differences.push(format!("bootstrap-expect is {mine} here, {theirs} there"));
        }
        if !differences.is_empty() {
            disagreements.insert(format!(
                "flags disagree with {}: {}",
                hello.member.name,
                differences.join(", ")
            ));
        }
        if hello.member.name == core.config.name {
            disagreements.insert(format!(
                "the name {} is used twice: here and at {}; give each control node its own --node-id",
                core.config.name, hello.member.client_url
            ));
        }
    }
    if !disagreements.is_empty() {
        return wait(disagreements.into_iter().collect::<Vec<_>>().join("; "));
    }
    let mut initial_members: BTreeMap<u64, Peer> =
        seeds.found.values().map(|hello| (hello.member.raft_id, Peer::new(hello.member.clone()))).collect();
    initial_members.insert(core.raft_id, Peer::new(core.info()));
    let unresponsive = seeds.unresponsive.join(", ");
    match core.config.bootstrap_expect {
        None if !seeds.unresponsive.is_empty() => {
            wait(format!("waiting for the seeds {unresponsive} to respond"))
        }
        Some(expected) if initial_members.len() < expected => wait(format!(
            "{} of {expected} control nodes found; no response from {unresponsive}",
            initial_members.len()
        )),
        // Any further nodes join the cluster later.
        Some(expected) => {
            Ok(initial_members.into_iter().take(expected.min(core.config.max_voters)).collect())
        }
        None => Ok(initial_members.into_iter().take(core.config.max_voters).collect()),
    }
}

/// Requests a promise from every other proposed member. Fails unless all of them promise.
async fn collect_promises(core: &Core, proposal: &Proposal) -> Result<(), BootstrapError> {
    let body =
        codec::encode("promise", proposal).map_err(|error| BootstrapError::Waiting(error.to_string()))?;
    let others = proposal.members.iter().filter(|(raft_id, _)| **raft_id != core.raft_id);
    let mut requests: FuturesUnordered<_> = others
        .map(|(raft_id, peer)| {
            let envelope = Envelope { from: core.raft_id, to: Some(*raft_id), cluster_id: None };
            let request = core.links.transport().rpc(
                &peer.peer_url,
                RpcKind::Promise,
                envelope,
                body.clone(),
                REQUEST_TIMEOUT,
            );
            async move { (&peer.name, request.await) }
        })
        .collect();
    let mut refusals = BTreeSet::new();
    while let Some((name, response)) = requests.next().await {
        if let Err(error) = response {
            refusals.insert(format!("{name} did not accept the bootstrap proposal: {error}"));
        }
    }
    if refusals.is_empty() { Ok(()) } else { wait(refusals.into_iter().collect::<Vec<_>>().join("; ")) }
}
