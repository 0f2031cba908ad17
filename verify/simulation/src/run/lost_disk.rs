//! A phase of a run: two of a shard's three nodes stop, and the third loses its disk before they return.
//!
//! With the default `min_in_sync`, the third node acknowledges no write meanwhile, so one of the others has them all. The cluster
//! must recover without accepting a loss, and the final reads check that it has lost nothing.

use std::time::Duration;

use ruvector_cluster::unstable::metadata::ShardRow;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_witness::HistoryRecorder;
use tokio::time::{sleep, timeout};

use super::outage::Requests;
use super::{Run, repair};
use crate::cluster::Cluster;
use crate::data::node::{DataMachine, DataNode};

const RULE: &str = "one-lost-disk-loses-nothing";
/// The client number for the requests to shard 0.
const FIRST_CLIENT: u32 = 4_000;
const POLL: Duration = Duration::from_millis(50);

impl Run {
    /// Runs the phase, and waits up to `bound` for the cluster to become healthy again. The other clients must have stopped: the
    /// lost disk could take a write of theirs with it that was read, but never acknowledged.
    pub(super) async fn lost_disk(&mut self, bound: Duration) {
        let cluster = self.cluster.clone();
        let Some(state) = self.settle(bound).await else {
            return self.stuck("the cluster did not settle before it lost a disk").await;
        };
        if state.replication_factor() != 3 {
            return;
        }
        let rows: Vec<&ShardRow> = state.shards().collect();
        let Some(row) = cluster.world.rng.pick(&rows).copied() else { return };
        let Some(requests) = self.requests(&state, row, FIRST_CLIENT) else { return };
        cluster.world.trace.note(&["a disk is lost", &format!("{row:?}")]);
        let lost_before = self.monitor.lost.len();
        let last = requests.primary.node.clone();
        if self.watching(timeout(bound, stop_replicas(&cluster, row, requests))).await.is_err() {
            self.stuck("a primary did not drop its stopped replicas").await;
        }
        change(&cluster, &last, |node| {
            node.kill();
            node.machine().disk.wipe();
            // An earlier fault may have left this set.
            *node = DataNode::start(&DataMachine { accept_data_loss: false, ..node.machine().clone() });
        });
        if self.watching(timeout(bound, repair(cluster.clone()))).await.is_err() {
            self.stuck("the cluster did not become healthy after it lost a disk").await;
        }
        let accepted_loss = cluster
            .data_at(&last)
            .and_then(|at| cluster.with_data(at, |node| node.machine().accept_data_loss));
        if self.monitor.lost.len() > lost_before || accepted_loss == Some(true) {
            let detail = format!("the disk of {last} had the only copy that could serve shard {}", row.id);
            cluster.world.recorder.violation(RULE, detail);
        }
    }
}

/// Stops the shard's replicas one by one, and writes after each has left the in-sync set.
async fn stop_replicas(cluster: &Cluster, row: &ShardRow, mut requests: Requests) {
    for replica in &row.replicas {
        change(cluster, replica, |node| node.kill());
        // The first write lets the primary notice the stop.
        requests.client.write(&requests.primary).await;
        while is_in_sync(cluster, row.id, replica) {
            sleep(POLL).await;
        }
        requests.client.write(&requests.primary).await;
    }
}

fn is_in_sync(cluster: &Cluster, shard: ShardId, node: &NodeId) -> bool {
    cluster
        .newest_state()
        .is_none_or(|state| state.shard(shard).is_some_and(|row| row.in_sync.contains(node)))
}

fn change(cluster: &Cluster, node: &NodeId, act: impl FnOnce(&mut DataNode)) {
    if let Some(at) = cluster.data_at(node) {
        cluster.with_data(at, act);
    }
}
