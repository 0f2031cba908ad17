//! A phase of a run: links between the data nodes of a healthy cluster break, and stay broken.
//!
//! Every shard still has a majority of copies that reach each other and the control nodes. So after [`ADAPTS_WITHIN`],
//! each must serve reads and writes with a majority in sync. A cut-off primary that serves alone doesn't count, since
//! other data nodes can't forward requests to it.

use std::time::Duration;

use futures::future::join_all;
use ruvector_cluster::unstable::metadata::{Metadata, ShardRow};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;
use ruvector_cluster_witness::HistoryRecorder;
use tokio::time::{sleep, timeout};

use super::outage::Requests;
use super::{Run, repair};
use crate::cluster::Cluster;

const RULE: &str = "serving-with-broken-links";
const ADAPTS_WITHIN: Duration = Duration::from_secs(10);
/// The client number for the requests to shard 0.
const FIRST_CLIENT: u32 = 3_000;
/// A request follows this many changes of the primary, as a node that forwards it would.
const MAX_REDIRECTS: usize = 3;

/// Which links of a primary's node break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    OneReplica,
    AllPeers,
}

/// Which calls on those links are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Outgoing,
    Incoming,
    Both,
}

impl Run {
    /// Runs the phase, and waits up to `bound` for the cluster to become healthy again.
    pub(super) async fn broken_links(&mut self, bound: Duration) {
        let cluster = self.cluster.clone();
        let Some(state) = self.settle(bound).await else {
            return self.stuck("the cluster did not settle before its links broke").await;
        };
        // Of two copies, one is no majority.
        if state.replication_factor() < 3 {
            return;
        }
        let Some(fault) = break_links(&cluster, &state) else { return };
        cluster.world.trace.note(&["links stay broken", &fault]);
        let requests =
            state.shards().filter_map(|row| Some((row.id, self.requests(&state, row, FIRST_CLIENT)?)));
        let checks = join_all(requests.map(|(shard, requests)| check(&cluster, shard, requests)));
        for detail in self.watching(checks).await.into_iter().filter_map(Result::err) {
            cluster.world.recorder.violation(RULE, format!("{fault}: {detail}"));
        }
        if self.watching(timeout(bound, repair(cluster))).await.is_err() {
            self.stuck("the cluster did not become healthy after its links were repaired").await;
        }
    }
}

/// Breaks links of a random shard's primary, and describes the fault.
fn break_links(cluster: &Cluster, state: &Metadata) -> Option<String> {
    let (rng, net) = (&cluster.world.rng, &cluster.world.net);
    let rows: Vec<&ShardRow> = state.shards().collect();
    let row = rng.pick(&rows)?;
    let (node, extent) = (row.primary.as_ref()?, *rng.pick(&[Extent::OneReplica, Extent::AllPeers])?);
    let direction = *rng.pick(&[Direction::Outgoing, Direction::Incoming, Direction::Both])?;
    let peers: Vec<&NodeId> = match extent {
        Extent::OneReplica => vec![rng.pick(&row.replicas)?],
        Extent::AllPeers => state.nodes().map(|other| &other.id).filter(|other| *other != node).collect(),
    };
    for peer in peers {
        net.set_unreached(node.as_str(), peer.as_str(), direction != Direction::Incoming);
        net.set_unreached(peer.as_str(), node.as_str(), direction != Direction::Outgoing);
    }
    Some(format!("{node}, {extent:?}, {direction:?}"))
}

async fn check(cluster: &Cluster, shard: ShardId, mut requests: Requests) -> Result<(), String> {
    // A simulated node probes only the peers that it calls, so this write lets the primary notice the fault.
    tokio::join!(requests.client.write(&requests.primary), sleep(ADAPTS_WITHIN));
    let current = || current(cluster, shard).ok_or(format!("shard {shard} has no primary"));
    for _ in 0..=MAX_REDIRECTS {
        let (before, primary) = current()?;
        let is_served = requests.client.write(&primary).await && requests.client.read(&primary).await;
        let (after, _) = current()?;
        if is_served && 2 * after.in_sync.len() > after.full_copies().count() {
            return Ok(());
        }
        if after.epoch == before.epoch {
            return Err(format!("served: {is_served}, {after:?}"));
        }
    }
    Err(format!("the primary of shard {shard} keeps changing"))
}

fn current(cluster: &Cluster, shard: ShardId) -> Option<(ShardRow, NodeAddr)> {
    let state = cluster.newest_state()?;
    let row = state.shard(shard)?;
    let node = state.node(row.primary.as_ref()?)?;
    Some((row.clone(), NodeAddr { node: node.id.clone(), addr: node.addr.clone() }))
}
