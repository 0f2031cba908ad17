//! The program in README.md.

use ruvector_cluster::{Cluster, ClusterConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = ClusterConfig {
        node_id: "node-1".to_string(),
        listen_addr: "0.0.0.0:7000".parse()?,
        seeds: vec!["10.0.0.1:7000".parse()?, "10.0.0.2:7000".parse()?],
        replication_factor: 3,
        num_shards: 64,
        ..Default::default()
    };
    let cluster = Cluster::new(config).await?;
    cluster.start().await?;
    cluster.wait_for_stable().await?;

    let shard = cluster.get_shard_for_key("vector-123")?;
    println!("shard {shard} is on {:?}", cluster.get_shard_nodes(shard).await?);
    Ok(())
}
