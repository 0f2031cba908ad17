//! Starts data nodes with extra flags, and waits for what they hold.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_local::flags;
use ruvector_cluster_local::process::binary;
use ruvector_cluster_local::processes::Processes;
use serde_json::Value;
use tokio::time::Instant;
use vector_node::unstable::Stats;

use super::COPIES;
use crate::keys::DIMENSIONS;
use crate::testbed::Testbed;

/// The timeout for work that grows with the data, such as indexing or balancing.
pub(super) const TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a wait prints what is missing.
const PROGRESS_EVERY: Duration = Duration::from_secs(20);

/// Starts data node `n` in its own rack.
pub(super) fn start(processes: &mut Processes, bin_dir: &Path, n: u16, extra: &[String]) -> Result<()> {
    let (name, addr) = (format!("d{n}"), processes.vector_addr(n));
    let (folder, coordinators) = (processes.folder(&name), processes.coordinators().join(","));
    let mut args = flags::vector_node(&name, &addr, Path::new(&folder), &coordinators, DIMENSIONS);
    args.push(format!("--rack=r{n}"));
    args.extend_from_slice(extra);
    processes.start_program(&name, &addr, &binary(bin_dir, "vector-node")?, args)
}

/// Repeats `check` until it succeeds. Fails with its last error after [`TIMEOUT`], or as soon as a process has exited.
pub(super) async fn wait_for<T>(
    testbed: &mut Testbed<'_>,
    what: &str,
    check: impl AsyncFn(&Testbed<'_>) -> Result<T>,
) -> Result<T> {
    let (began, mut printed) = (Instant::now(), Instant::now());
    loop {
        testbed.processes.check()?;
        match check(testbed).await {
            Err(error) if began.elapsed() < TIMEOUT => {
                if printed.elapsed() >= PROGRESS_EVERY {
                    testbed.progress.print(format!("waiting for {what}: {error:#}"));
                    printed = Instant::now();
                }
            }
            result => return result.with_context(|| format!("timed out waiting for {what}")),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every copy of every vector is in an index.
pub(super) async fn wait_until_indexed(testbed: &mut Testbed<'_>) -> Result<()> {
    wait_for(testbed, "the indexes", async |testbed| {
        let (mut indexed, expected) = (0, (testbed.client.keys().count() * COPIES) as u64);
        for (node, addr) in &testbed.nodes {
            let info: Value = testbed.client.query(addr, "/v1/info", None).await?;
            ensure!(info["index_backlog"] == 0, "{node} has a backlog of {}", info["index_backlog"]);
            indexed += info["indexed"].as_u64().unwrap_or(0);
        }
        ensure!(indexed == expected, "the indexes have {indexed} vectors instead of {expected}");
        Ok(())
    })
    .await
}

/// Checks that each shard has exactly `copies` copies, in the map and on the nodes. Returns the number of vectors on each node.
pub(super) async fn check_copies(testbed: &Testbed<'_>, copies: usize) -> Result<Vec<u64>> {
    for shard in testbed.cluster.shards().await? {
        ensure!(shard.in_sync.len() == copies && shard.replicas.len() + 1 == copies, "a shard is {shard:?}");
    }
    let mut held = Vec::new();
    for (_, addr) in &testbed.nodes {
        let stats: Stats = testbed.client.query(addr, "/v1/stats", None).await?;
        held.push(stats.shards.iter().map(|shard| shard.vectors).sum());
    }
    let expected = (testbed.client.keys().count() * copies) as u64;
    ensure!(
        held.iter().sum::<u64>() == expected,
        "the nodes hold {held:?} vectors instead of {expected} in total"
    );
    Ok(held)
}
