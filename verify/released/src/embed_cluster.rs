//! The first program in docs/start/embed.md.

use ruvector_cluster::{Cluster, ClusterConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = ClusterConfig {
        node_id: "node-1".to_string(),
        listen_addr: "127.0.0.1:7000".parse()?,
        replication_factor: 3,
        num_shards: 64,
        ..Default::default()
    };
    let cluster = Cluster::new(config).await?;
    cluster.start().await?;
    cluster.wait_for_stable().await?;

    let shard = cluster.get_shard_for_key("vector-123")?;
    let nodes = cluster.get_shard_nodes(shard).await?;
    println!("vector-123 is in shard {shard}, whose primary is {}", nodes[0].id);

    cluster.stop().await?;
    Ok(())
}
