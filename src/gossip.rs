//! Runs the gossip protocol on a control node (docs/internals/gossip.md). Passes what gossip learns about other nodes to Raft and
//! to the coordinator.
//!
//! Gossip uses the same port number as the connections between Raft peers. To find other nodes, gossip contacts the configured
//! seed addresses, and the peer addresses of the other Raft members. Gossip serves two purposes:
//!
//! - Until this node has joined a cluster, it tries to join through the control nodes discovered by gossip, in addition to the
//!   configured seed addresses.
//! - The coordinator delays rebuilding a down data node's copies if gossip says that the node is still alive.
//!
//! Neither the Raft code nor the coordinator depends on the gossip implementation. Only this module connects them to gossip.
//!
//! Invariant: nothing learned from gossip is proposed to Raft. Such information serves only as a hint, or to delay a decision.

use std::time::Duration;

use ruvector_cluster_protocol::gossip::{Gossip, GossipConfig, Me, Reach, host_port_of};
use ruvector_cluster_raft::Node;
use ruvector_cluster_security::{Credentials, Gate};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::driver::Coordinator;
use crate::engine::leader_view::HeardOf;

/// How often to check for a new cluster id or changed membership.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts gossip for a running control node.
pub(crate) fn start(
    config: &Config,
    node: &Node,
    reach: Reach,
    gate: Gate,
    credentials: Option<Credentials>,
) -> Gossip {
    let info = node.info();
    let advertise = host_port_of(&info.peer_url).map_or_else(|| node.peer_addr().to_string(), str::to_owned);
    let (client_url, peer_url) = (info.client_url, info.peer_url);
    let config = GossipConfig {
        me: Me::Control { name: config.node_id.clone(), client_url, peer_url },
        listen: node.peer_addr(),
        advertise,
        seeds: GossipConfig::seeds_of(config.seeds.iter().map(String::as_str)),
        reach,
        gate,
    };
    Gossip::start_sealed(config, credentials)
}

/// Passes gossip to the Raft node and the coordinator until `ending` is cancelled, then stops gossip.
pub(crate) async fn pass_on(gossip: Gossip, node: Node, coordinator: Coordinator, ending: CancellationToken) {
    let mut seen = gossip.sightings();
    let mut reported: Option<HeardOf> = None;
    loop {
        let own = node.cluster_id();
        if let Some(own) = &own {
            gossip.set_cluster_id(own);
        }
        let others = node.members().into_iter().filter(|member| member.info.raft_id != node.raft_id());
        let peers = others.filter_map(|member| host_port_of(&member.info.peer_url).map(str::to_owned));
        gossip.suggest(peers.collect());
        let sighting = seen.borrow_and_update().clone();
        let urls = sighting.control_urls(own.as_deref());
        node.set_more_seeds(urls.iter().filter_map(|url| host_port_of(url)).map(str::to_owned).collect());
        let stores = sighting.stores(own.as_deref());
        let seen_alive: HeardOf =
            stores.map(|(node, store_id)| (node.clone(), store_id.to_owned())).collect();
        if reported.as_ref() != Some(&seen_alive) {
            coordinator.observe_gossip(seen_alive.clone());
            reported = Some(seen_alive);
        }
        tokio::select! {
            () = ending.cancelled() => break,
            changed = seen.changed() => if changed.is_err() { break },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
    gossip.stop();
}
