//! The second program in docs/start/embed.md.

use std::sync::Arc;

use ruvector_cluster::client::agent::HostError;
use ruvector_cluster::client::wire::Assignment;
use ruvector_cluster::{Cluster, ClusterConfig, ShardHandler};

struct Printer;

#[async_trait::async_trait]
impl ShardHandler for Printer {
    async fn assigned(&self, assignment: &Assignment) -> Result<(), HostError> {
        println!("shard {}: {:?} at epoch {}", assignment.shard, assignment.role, assignment.epoch);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = ClusterConfig {
        node_id: "node-1".to_string(),
        shard_handler: Arc::new(Printer),
        ..Default::default()
    };
    let cluster = Cluster::new(config).await?;
    cluster.start().await?;
    tokio::signal::ctrl_c().await?;
    cluster.stop().await?;
    Ok(())
}
