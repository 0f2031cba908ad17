//! Loads vectors at full speed into a cluster with 4 shards and `split_bytes` set. A node joins after each of the first two thirds.
//! The coordinator alone decides what splits and what moves. The shards have no index.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use ruvector_cluster_local::progress::{format_count, format_duration};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_witness::requests::{FailedAttempt, Kind, Sample};
use serde_json::json;
use tokio::time::Instant;

use super::nodes::{check_copies, wait_for};
use super::scroll::Scrolls;
use super::{COPIES, MAX_VECTOR_NODES, Run};
use crate::cluster::holds;
use crate::finding::Finding;
use crate::keys::{DIMENSIONS, KeyIndex, Keys};
use crate::testbed::{BATCH, BATCHES, Testbed, VECTOR_NODES};

const FIRST_SHARDS: usize = 4;
const MIN_SHARDS: usize = 32;
/// The setting `split_interval_ms`. The default is longer than the whole load.
const SPLIT_INTERVAL_MS: u64 = 1_000;
/// How far a node may be from the mean, in percent. This is the default `start_imbalance`.
const TOLERANCE_PERCENT: u64 = 10;
/// Attempts per batch. Each failed one is recorded.
const ATTEMPTS: usize = 10;
const RETRY: Duration = Duration::from_secs(1);

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let per_shard = run.options.growth_vectors.div_ceil(FIRST_SHARDS);
    let mut testbed = run.start_empty(Keys::new(FIRST_SHARDS as u32, per_shard), COPIES, &[]).await?;
    let count = testbed.client.keys().count();
    // Halfway between the final sizes of one in 32 shards and one in 16.
    let split_bytes = count * DIMENSIONS * size_of::<f32>() / MIN_SHARDS * 3 / 2;
    testbed
        .cluster
        .change_settings(&json!({"split_bytes": split_bytes, "split_interval_ms": SPLIT_INTERVAL_MS}))
        .await?;
    // The keys are numbered by shard, so interleave them.
    let order: Vec<KeyIndex> = (0..count).map(|n| n % FIRST_SHARDS * per_shard + n / FIRST_SHARDS).collect();
    let (began, mut shards) = (Instant::now(), FIRST_SHARDS);
    for (third, n) in order.chunks(count.div_ceil(3)).zip(VECTOR_NODES..=MAX_VECTOR_NODES) {
        if n > VECTOR_NODES {
            testbed.processes.start_vector(n, &format!("r{n}"))?;
            testbed.nodes.push((NodeId::new(&format!("d{n}"))?, testbed.processes.vector_addr(n)));
        }
        testbed.client.log().set_activity(format!("loading with {n} nodes"));
        let batches = futures::stream::iter(third.chunks(BATCH)).map(|batch| load(&testbed, batch));
        batches.buffer_unordered(BATCHES).try_collect::<()>().await?;
        shards = testbed.cluster.shards().await?.len();
        testbed.progress.print(format!("loaded a third of the vectors with {n} nodes; now {shards} shards"));
    }
    let loaded = format!("{}, ending with {shards} shards", format_duration(began.elapsed()));
    let mut findings = vec![Finding::new(format!("growth: loading {} vectors", format_count(count)), loaded)];

    let began = Instant::now();
    let balance = wait_for(&mut testbed, "a balanced cluster", check_balance).await;
    let (is_balanced, shards) = (balance.is_ok(), testbed.cluster.shards().await?.len());
    findings.extend([
        Finding::new("growth: further time to split and balance", format_duration(began.elapsed())),
        Finding::new("growth: shards", shards)
            .require(format!("at least {MIN_SHARDS}"), shards >= MIN_SHARDS),
        Finding::new("growth: balance of the nodes", balance.unwrap_or_else(|error| format!("{error:#}")))
            .require(
                format!("copies and primaries within {TOLERANCE_PERCENT}% of the mean, rounded"),
                is_balanced,
            ),
    ]);
    let mut scrolls = Scrolls::default();
    scrolls.read_back(&testbed.client, &testbed.targets).await?;
    findings.push(scrolls.finding("growth"));
    Ok(findings)
}

async fn load(testbed: &Testbed<'_>, batch: &[KeyIndex]) -> Result<()> {
    let log = testbed.client.log();
    for _ in 0..ATTEMPTS {
        let (target, sent) = (testbed.targets.any(), Instant::now());
        let Err(why) = testbed.client.load(&target, batch).await else {
            log.record_success(Sample::new(Kind::Write, sent));
            return Ok(());
        };
        log.record_failure(FailedAttempt::new(Kind::Write, &target, sent, &why));
        tokio::time::sleep(RETRY).await;
    }
    bail!("a batch failed {ATTEMPTS} times")
}

/// Checks that the cluster has grown and is balanced. Describes what each node holds.
async fn check_balance(testbed: &Testbed<'_>) -> Result<String> {
    let shards = testbed.cluster.shards().await?;
    ensure!(shards.len() >= MIN_SHARDS, "there are only {} shards", shards.len());
    let (mut copies, mut primaries) = (Vec::new(), Vec::new());
    for (node, _) in &testbed.nodes {
        copies.push(shards.iter().filter(|shard| holds(shard, node)).count() as u64);
        primaries.push(shards.iter().filter(|shard| shard.primary.as_ref() == Some(node)).count() as u64);
    }
    let counts = format!("copies {copies:?}, primaries {primaries:?}");
    ensure!(is_even(&copies) && is_even(&primaries), "{counts}");
    Ok(format!("{counts}, vectors {:?}", check_copies(testbed, COPIES).await?))
}

/// Whether each count is within [`TOLERANCE_PERCENT`] of the mean. Like the planner, this rounds both bounds down, but always allows
/// the mean rounded up.
fn is_even(counts: &[u64]) -> bool {
    let (sum, nodes) = (counts.iter().sum::<u64>(), counts.len() as u64);
    let [low, high] =
        [100 - TOLERANCE_PERCENT, 100 + TOLERANCE_PERCENT].map(|percent| sum * percent / 100 / nodes);
    counts.iter().all(|count| (low..=high.max(sum.div_ceil(nodes))).contains(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_far_from_the_mean_is_uneven() {
        assert!(is_even(&[6, 6, 4, 4, 6, 6]) && is_even(&[90, 110]));
        assert!(!is_even(&[17, 17, 17, 16, 16, 13]) && !is_even(&[7, 5, 5, 5, 5, 5]));
    }
}
