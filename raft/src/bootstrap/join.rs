//! Asks a running cluster to add this node. If the node is already a member, the same join request updates the node's addresses.

use std::sync::Arc;

use super::messages::{JoinRequest, JoinResponse};
use super::phase::{BootstrapError, wait};
use super::seeds::{REQUEST_TIMEOUT, Seeds};
use crate::codec;
use crate::error::FatalError;
use crate::member::MemberInfo;
use crate::node::core::Core;
use crate::transport::RpcKind;

/// Tries each seed in turn, because a seed may have been removed without knowing it.
pub(super) async fn join(core: &Arc<Core>, seeds: &Seeds, cluster_id: &str) -> Result<(), BootstrapError> {
    if let Some(bound) = core.bootstrap.cluster_id()
        && bound != *cluster_id
    {
        let why = format!(
            "this data directory belongs to cluster {bound}, but the seeds belong to cluster {cluster_id}; correct the \
             seeds, or start with an empty directory"
        );
        return Err(BootstrapError::Fatal(FatalError::Refused(why)));
    }
    if !core.adopt(cluster_id).await?
        && let Some(promised) = core.bootstrap.begin_joining().await
    {
        return wait(promised.why_waiting());
    }
    let mut last_reason = String::new();
    for seed in seeds.found.values().filter(|hello| hello.cluster_id.as_deref() == Some(cluster_id)) {
        match join_through(core, &seed.member).await? {
            None => return wait("waiting for the leader's first entries"),
            Some(why) => {
                last_reason = format!(
                    "cluster {cluster_id} exists at {}, but this control node is not in it: {why}",
                    seed.member.client_url
                )
            }
        }
    }
    if core.bootstrap.cluster_id().is_none() {
        return Err(BootstrapError::OutsideCluster(last_reason));
    }
    wait(last_reason)
}

/// Sends a join request to a member, following a redirect to the leader. Returns `None` on success, else the reason.
pub(super) async fn join_through(core: &Core, member: &MemberInfo) -> Result<Option<String>, BootstrapError> {
    let mut target = member.clone();
    // A follower redirects to the leader. If one redirect is not enough, the next attempt starts over.
    for _ in 0..2 {
        match send_request(core, &target.peer_url, target.raft_id).await {
            Ok(JoinResponse::Joined { cluster_id }) => {
                core.bootstrap.join(&cluster_id).await?;
                core.links.set_cluster_id(cluster_id);
                return Ok(None);
            }
            Ok(JoinResponse::Elsewhere { leader: Some(leader) }) => target = leader,
            Ok(JoinResponse::Elsewhere { leader: None }) => {
                return Ok(Some("the cluster has no leader".to_owned()));
            }
            Ok(JoinResponse::Refused { why }) => {
                return Err(BootstrapError::Fatal(FatalError::Refused(why)));
            }
            Ok(JoinResponse::Later { why }) => return Ok(Some(why)),
            Err(error) => return Ok(Some(format!("the join request failed: {error}"))),
        }
    }
    Ok(Some("the cluster is electing a leader".to_owned()))
}

pub(super) fn request(core: &Core) -> JoinRequest {
    JoinRequest {
        member: core.info(),
        is_member: core.is_member(),
        command_version: core.config.command_version,
        learner_only: core.config.is_learner_only,
    }
}

async fn send_request(core: &Core, peer_url: &str, raft_id: u64) -> Result<JoinResponse, String> {
    let body = codec::encode("join", &request(core)).map_err(|error| error.to_string())?;
    let envelope = core.links.envelope(Some(raft_id));
    let response =
        core.links.transport().rpc(peer_url, RpcKind::Join, envelope, body, REQUEST_TIMEOUT * 3).await;
    codec::decode("join", &response.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}
