//! Tests the embedded API, with several `Cluster`s at once in this process, on real sockets and files.

mod bad_config;
mod collections;
mod example;
mod handler;
mod life;
mod members;
mod origin;

use std::net::SocketAddr;
use std::time::Duration;

use crate::support::ports::PortPair;
use ruvector_cluster::{Cluster, ClusterConfig};
use tempfile::TempDir;

/// The names, addresses and directory for the `Cluster`s of one test.
struct Layout {
    ports: Vec<PortPair>,
    folder: TempDir,
}

impl Layout {
    /// Reserves them for this many nodes.
    fn new(count: usize) -> Self {
        Self {
            ports: (0..count).map(|_| PortPair::reserve()).collect(),
            folder: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns the address of node `node`.
    fn addr(&self, node: usize) -> SocketAddr {
        self.ports[node].addr().parse().unwrap()
    }

    /// Returns the addresses of all nodes.
    fn addrs(&self) -> Vec<SocketAddr> {
        (0..self.ports.len()).map(|node| self.addr(node)).collect()
    }

    /// Returns the configuration of node `node`, in a cluster that all nodes bootstrap together.
    fn config(&self, node: usize) -> ClusterConfig {
        let node_id = format!("node-{}", node + 1);
        ClusterConfig {
            listen_addr: self.addr(node),
            seeds: self.addrs(),
            data_dir: Some(self.folder.path().join(&node_id)),
            num_shards: 16,
            heartbeat_interval: Duration::from_millis(200),
            failure_timeout: Duration::from_secs(2),
            node_id,
            ..Default::default()
        }
    }
}

/// Starts them all, and waits until they have settled.
async fn settled(configs: impl IntoIterator<Item = ClusterConfig>) -> Vec<Cluster> {
    let mut clusters = Vec::new();
    for config in configs {
        let cluster = Cluster::new(config).await.unwrap();
        cluster.start().await.unwrap();
        clusters.push(cluster);
    }
    for cluster in &clusters {
        cluster.wait_for_stable().await.unwrap();
    }
    clusters
}
