//! Creates 200 collections of one shard, one after another, and writes one vector to each as soon as it is requested.

use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_bench::figures::{ms, percentile};
use ruvector_cluster_bench::machine::resident_bytes;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_protocol::wire::CreateCollectionRequest;
use ruvector_cluster_witness::client::NodeClient;
use ruvector_cluster_witness::poll::until_ok;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::finding::{Finding, print_table};
use crate::testbed::Tls;

pub(crate) const VECTOR_NODES: u16 = 6;
const COLLECTIONS: usize = 200;
const DIMENSIONS: usize = 384;

/// Runs the benchmark, and returns whether it meets all requirements.
pub(crate) async fn run(processes: &mut Processes) -> Result<bool> {
    processes.set_control_args(vec![format!("--num-shards={VECTOR_NODES}")]);
    let cluster = Cluster::start(processes, VECTOR_NODES, None).await?;
    cluster.wait_until_settled(processes, VECTOR_NODES).await?;
    let nodes: Vec<_> = (1..=VECTOR_NODES).map(|n| NodeClient::new(&processes.vector_addr(n))).collect();
    let (bytes_before, copies_before) = (memory_bytes(processes)?, count_copies(&cluster).await?);
    let mut times = Vec::new();
    for (n, node) in (0..COLLECTIONS).zip(nodes.iter().cycle()) {
        times.push(first_write(&cluster, node, &format!("c{n}")).await?);
    }
    cluster.wait_until_settled(processes, VECTOR_NODES).await?;

    let copies = count_copies(&cluster).await?;
    let spread = copies.iter().max().unwrap_or(&0) - copies.iter().min().unwrap_or(&0);
    let new_copies = copies.iter().sum::<usize>() - copies_before.iter().sum::<usize>();
    let mib_each =
        memory_bytes(processes)?.saturating_sub(bytes_before) as f64 / f64::from(1 << 20) / new_copies as f64;
    let (median, longest) = (percentile(&times, 50), percentile(&times, 100));
    let findings = [
        Finding::new(
            "from the creation to the first acknowledged write",
            format!("median {}, max {}", ms(median), ms(longest)),
        )
        .require("at most 1 s", longest <= Duration::from_secs(1)),
        Finding::new("copies on each node", format!("{copies:?}"))
            .require("differ by at most 2", spread <= 2),
        Finding::new("memory of a copy with one vector", format!("{mib_each:.2} MiB"))
            .require("at most 0.5 MiB", mib_each <= 0.5),
    ];
    let title = format!("{COLLECTIONS} collections of one shard on {VECTOR_NODES} data nodes");
    Ok(print_table(&title, &findings.map(|finding| (Tls::Off, finding))))
}

async fn first_write(cluster: &Cluster, node: &NodeClient, name: &str) -> Result<Duration> {
    let config = [("dimensions".to_owned(), json!(DIMENSIONS))].into_iter().collect();
    let mut request = CreateCollectionRequest::new(name, config);
    request.num_shards = Some(1);
    let path = format!("/v1/collections/{name}/vectors");
    let points = json!({"points": [{"id": "a", "vector": vec![1; DIMENSIONS]}]});
    let began = Instant::now();
    cluster.control().create_collection(&request).await.with_context(|| format!("creating {name}"))?;
    let write = async || node.post_as::<Value>(&path, &points).await;
    until_ok(Duration::from_secs(30), Duration::from_millis(10), write).await.map_err(anyhow::Error::msg)?;
    Ok(began.elapsed())
}

fn memory_bytes(processes: &Processes) -> Result<u64> {
    (1..=VECTOR_NODES).map(|n| resident_bytes(processes.pid(&format!("d{n}"))?)).sum()
}

/// Returns the number of copies on each data node, of all collections.
async fn count_copies(cluster: &Cluster) -> Result<Vec<usize>> {
    let list: Value = cluster.get("/v1/nodes").await?;
    let nodes = list["nodes"].as_array().context("the response lists no nodes")?;
    Ok(nodes.iter().map(|node| node["shards"].as_array().map_or(0, Vec::len)).collect())
}
