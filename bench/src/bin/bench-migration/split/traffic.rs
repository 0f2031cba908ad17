//! Measures the bytes that a split sends over the network, with the kernel's counter for the loopback interface.
//!
//! The cluster has no load, since the replication of writes would hide a transfer. Its idle traffic is measured too, and subtracted.
//! A migration of one half shows what the counter reads when vectors are sent.
//!
//! Caveat: the counter includes all other processes in the network namespace.

use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_local::progress::format_count;
use ruvector_cluster_protocol::ids::ShardId;
use tokio::time::{Instant, sleep};

use super::{Run, cut};
use crate::cluster::holds;
use crate::finding::Finding;
use crate::keys::DIMENSIONS;

/// How long the measurement continues after both halves serve, to include a late repair of a copy.
const AFTER: Duration = Duration::from_secs(2);
/// The allowance for Raft entries, assignments, watch events and this program's polls. It is independent of the shard's size, and
/// equals 5% of the raw vectors of the default shard.
const MAX_BYTES: usize = 256_000;

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let (mut testbed, shard) = (run.start_indexed(1).await?, ShardId(0));
    let began = Instant::now();
    let total = bytes_during(async {
        cut::split(&mut testbed, shard).await?;
        sleep(AFTER).await;
        Ok(())
    })
    .await?;
    let idle = bytes_during(async {
        sleep(began.elapsed()).await;
        Ok(())
    })
    .await?;
    let (cluster, map) = (&testbed.cluster, testbed.cluster.map().await?);
    let (to, _) = testbed
        .nodes
        .iter()
        .find(|(node, _)| !holds(&map.shards[0], node))
        .context("no node can take the shard")?;
    let moved = bytes_during(async { cluster.ended(&cluster.migrate(shard, to).await?).await }).await?;
    let (extra, raw) =
        (total.saturating_sub(idle), testbed.client.keys().count() * DIMENSIONS * size_of::<f32>());
    let measured = format!(
        "{} ({} in total, {} when idle)",
        format_count(extra),
        format_count(total),
        format_count(idle)
    );
    Ok(vec![
        Finding::new("traffic: bytes sent for a split", measured)
            .require(format!("at most {}", format_count(MAX_BYTES)), extra <= MAX_BYTES),
        Finding::new("traffic: bytes of the shard's raw vectors", format_count(raw)),
        Finding::new("traffic: bytes sent while one half migrates", format_count(moved)),
    ])
}

async fn bytes_during<T>(work: impl Future<Output = Result<T>>) -> Result<usize> {
    let before = loopback_bytes()?;
    work.await?;
    Ok(loopback_bytes()? - before)
}

fn loopback_bytes() -> Result<usize> {
    let table = std::fs::read_to_string("/proc/net/dev")
        .context("cannot read /proc/net/dev, which only Linux has")?;
    let received = |line: &str| line.trim().strip_prefix("lo:")?.split_whitespace().next()?.parse().ok();
    table.lines().find_map(received).context("/proc/net/dev has no loopback interface")
}
