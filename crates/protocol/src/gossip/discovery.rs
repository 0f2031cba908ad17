//! Tells `ControlClient` which control nodes were discovered through gossip. `ControlClient` is the HTTP client that calls the
//! control nodes.

use tokio_util::sync::CancellationToken;

use super::Gossip;
use crate::control::ControlClient;
use crate::map::MapCache;

/// Until `shutdown`, passes the control nodes that gossip discovers to `control`, and publishes the cluster id of `map` through
/// gossip. The client tries those control nodes only if no other responds. Control nodes of other clusters are skipped.
pub async fn find_control_nodes(
    gossip: Gossip,
    control: ControlClient,
    map: MapCache,
    shutdown: CancellationToken,
) {
    let (mut seen, mut held) = (gossip.sightings(), map.subscribe());
    loop {
        if let Some(map) = map.get() {
            gossip.set_cluster_id(map.cluster_id());
        }
        let urls = seen.borrow_and_update().control_urls(gossip.cluster_id().as_deref());
        control.hear_of(&urls);
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = seen.changed() => if changed.is_err() { return },
            changed = held.changed() => if changed.is_err() { return },
        }
    }
}
