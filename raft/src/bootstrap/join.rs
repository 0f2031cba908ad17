//! Join requests: asks a running cluster to add this node, or to update its addresses if it is already a member.

use std::sync::Arc;

use super::messages::{JoinAnswer, JoinRequest};
use super::phase::{BootstrapError, wait};
use super::seeds::{ASK_TIMEOUT, Seeds};
use crate::codec;
use crate::error::FatalError;
use crate::member::MemberInfo;
use crate::node::core::Core;
use crate::transport::RpcKind;

/// Tries each seed in turn, because a seed may have been removed without knowing it.
pub(super) async fn join(core: &Arc<Core>, seeds: &Seeds, cluster_id: &str) -> Result<(), BootstrapError> {
    if let Some(bound) = core.founding.cluster_id()
        && bound != *cluster_id
    {
        let why = format!(
            "this data directory belongs to cluster {bound}, the seeds to {cluster_id}; correct the seeds, or start with an \
             empty directory"
        );
        return Err(BootstrapError::Fatal(FatalError::Refused(why)));
    }
    if !core.adopt(cluster_id).await?
        && let Some(promised) = core.founding.begin_joining().await
    {
        return wait(promised.why_waiting());
    }
    let mut not_yet = String::new();
    for seed in seeds.found.values().filter(|hello| hello.cluster_id.as_deref() == Some(cluster_id)) {
        match join_through(core, &seed.member).await? {
            None => return wait("waiting for the leader's first entries"),
            Some(why) => not_yet = why,
        }
    }
    wait(not_yet)
}

/// Sends a join request to a member, following a redirect to the leader. Returns `None` on success, else the reason.
pub(super) async fn join_through(core: &Core, member: &MemberInfo) -> Result<Option<String>, BootstrapError> {
    let mut asked = member.clone();
    // A follower redirects to the leader. If one redirect is not enough, the next attempt starts over.
    for _ in 0..2 {
        match send_request(core, &asked.peer_url, asked.raft_id).await {
            Ok(JoinAnswer::Joined { cluster_id }) => {
                core.founding.join(&cluster_id).await?;
                core.links.set_cluster_id(cluster_id);
                return Ok(None);
            }
            Ok(JoinAnswer::Elsewhere { leader: Some(leader) }) => asked = leader,
            Ok(JoinAnswer::Elsewhere { leader: None }) => {
                return Ok(Some("its cluster has no leader now".to_owned()));
            }
            Ok(JoinAnswer::Refused { why }) => {
                return Err(BootstrapError::Fatal(FatalError::Refused(why)));
            }
            Ok(JoinAnswer::Later { why }) => {
                return Ok(Some(format!("its cluster cannot take it in yet: {why}")));
            }
            Err(error) => return Ok(Some(format!("its cluster cannot be asked: {error}"))),
        }
    }
    Ok(Some("its cluster is electing a leader".to_owned()))
}

pub(super) fn request(core: &Core) -> JoinRequest {
    JoinRequest {
        member: core.info(),
        is_member: core.is_member(),
        command_version: core.config.command_version,
    }
}

async fn send_request(core: &Core, peer_url: &str, raft_id: u64) -> Result<JoinAnswer, String> {
    let body = codec::encode("join", &request(core)).map_err(|error| error.to_string())?;
    let envelope = core.links.envelope(Some(raft_id));
    let answer = core.links.transport().rpc(peer_url, RpcKind::Join, envelope, body, ASK_TIMEOUT * 3).await;
    codec::decode("join", &answer.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}
