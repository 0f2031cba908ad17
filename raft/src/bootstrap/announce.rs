//! Tells non-member control nodes that this cluster is running. Each member periodically sends such an *announcement* to its
//! *seeds*, the addresses of control nodes in its configuration. The member skips seeds that are members themselves.
//!
//! The announcement keeps its receivers from bootstrapping a second cluster. Suppose that one of the initial members loses its
//! disk, and an operator removes that node from the membership. The node then restarts at the same address with an empty
//! directory. Without the announcement, the node might never learn that its cluster is still running.
//!
//! [`super::announcements`] is the receiving side.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::phase::Phase;
use super::seeds::{REQUEST_TIMEOUT, peer_url_of, request_hello};
use crate::codec;
use crate::member::MemberInfo;
use crate::node::core::Core;
use crate::transport::RpcKind;

/// The interval between announcements.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);

/// Announces the cluster for as long as this node is a member.
pub(crate) async fn run(core: Arc<Core>) {
    loop {
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        if *core.phase.borrow() == Phase::Running && !*core.removed.borrow() {
            let members: Vec<MemberInfo> = core.members().into_iter().map(|member| member.info).collect();
            let is_member = |seed: &str| {
                let client_url = format!("http://{seed}");
                let peer_url = peer_url_of(seed);
                members.iter().any(|m| m.client_url == client_url || Some(&m.peer_url) == peer_url.as_ref())
            };
            let others = core.config.seeds.iter().filter(|seed| !is_member(seed));
            join_all(others.map(|seed| announce(&core, seed))).await;
        }
    }
}

/// Sends a hello with this member's addresses to a seed, if that seed belongs to no cluster.
async fn announce(core: &Core, seed: &str) {
    let Ok(hello) = request_hello(core, seed).await else { return };
    let Ok(body) = codec::encode("announcement", &core.info()) else { return };
    if hello.cluster_id.is_none() {
        let envelope = core.links.envelope(Some(hello.member.raft_id));
        let transport = core.links.transport();
        let sent =
            transport.rpc(&hello.member.peer_url, RpcKind::Hello, envelope, body, REQUEST_TIMEOUT).await;
        tracing::debug!(seed, responded = sent.is_ok(), "announced this cluster to a fresh control node");
    }
}
