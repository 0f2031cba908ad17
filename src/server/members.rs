//! Tells the gate of an embedded control node the addresses of its seeds and members, which it serves even if they are public.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::resolve::addresses_of;
use ruvector_cluster_raft::Node;
use ruvector_cluster_security::{Audience, Gate};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::engine::metadata::Metadata;

/// How often the members are listed. A new one is admitted already, so only its other addresses wait for this.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often unchanged host names are resolved again.
const RESOLVE_EVERY: Duration = Duration::from_secs(10);

/// Returns at once if the gate's audience doesn't depend on the members, and otherwise never.
pub(super) async fn follow(
    gate: Gate,
    seeds: Vec<String>,
    node: Node,
    state: watch::Receiver<Arc<Metadata>>,
) {
    if gate.audience() != Audience::Private {
        return;
    }
    let mut resolved = BTreeSet::new();
    let mut resolved_at = Instant::now();
    loop {
        let mut listed: BTreeSet<String> = seeds.iter().cloned().collect();
        let control_nodes = node.members().into_iter().map(|member| member.info).chain([node.info()]);
        listed.extend(control_nodes.flat_map(|info| [info.client_url, info.peer_url]));
        let published = state.borrow().clone();
        listed.extend(published.nodes().map(|row| row.addr.to_string()));
        drop(published);
        if listed != resolved || resolved_at.elapsed() >= RESOLVE_EVERY {
            gate.set_members(addresses_of(listed.iter().map(String::as_str)).await);
            resolved = listed;
            resolved_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}
