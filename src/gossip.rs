//! Runs a control node's gossip, and passes what it learns to Raft and the coordinator.
//!
//! Gossip uses the peer listener's port. Gossiped control nodes are additional seeds while this node has no cluster. Gossiped
//! data nodes are a second opinion on nodes that are declared down (docs/internals/gossip.md). Neither Raft nor the coordinator
//! depends on gossip itself.
//!
//! Invariant: nothing learned from gossip is proposed. Each use of it documents what it delays or hints at.

use std::time::Duration;

use ruvector_cluster_protocol::gossip::{Gossip, GossipConfig, Me, Reach, host_port_of};
use ruvector_cluster_raft::Node;
use ruvector_cluster_security::Credentials;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::coordinator::{Coordinator, HeardOf};

/// How often to check for a new cluster id or changed membership.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Starts gossip for a running control node.
pub(crate) fn start(config: &Config, node: &Node, reach: Reach, credentials: Option<Credentials>) -> Gossip {
    let info = node.info();
    let advertise = host_port_of(&info.peer_url).map_or_else(|| node.peer_addr().to_string(), str::to_owned);
    let (client_url, peer_url) = (info.client_url, info.peer_url);
    let config = GossipConfig {
        me: Me::Control { name: config.node_id.clone(), client_url, peer_url },
        listen: node.peer_addr(),
        advertise,
        seeds: GossipConfig::seeds_of(config.seeds.iter().map(String::as_str)),
        reach,
    };
    Gossip::start_sealed(config, credentials)
}

/// Passes gossip to the Raft node and the coordinator until `ending` is cancelled, then stops gossip.
pub(crate) async fn pass_on(gossip: Gossip, node: Node, coordinator: Coordinator, ending: CancellationToken) {
    let mut seen = gossip.sightings();
    let mut told: Option<HeardOf> = None;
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
        let heard_of: HeardOf = stores.map(|(node, store_id)| (node.clone(), store_id.to_owned())).collect();
        if told.as_ref() != Some(&heard_of) {
            coordinator.observe_gossip(heard_of.clone());
            told = Some(heard_of);
        }
        tokio::select! {
            () = ending.cancelled() => break,
            changed = seen.changed() => if changed.is_err() { break },
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
    gossip.stop();
}
