//! Splits indexed shards one by one, under the steady load and a continuous scroll.
//!
//! Each shard splits once, so that every split divides `--vectors` vectors. A new cluster then replaces the old one. The write pause
//! is measured as at a hand-over, by a closed-loop writer at a node other than the primary. Its key stays in the shard at one split,
//! and moves to the split-off shard at the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{WatchChange, WatchEvent};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::recall::Recall;
use super::scroll::Scrolls;
use super::{COPIES, Run, cut, nodes};
use crate::finding::Finding;
use crate::moves::{AFTER, Writer, latencies_ms, median_ms, pause};
use crate::testbed::Testbed;

/// The number of shards that each cluster starts with.
const SHARDS: u32 = 10;
/// The p99 of the write pause must be below this, in milliseconds.
const MAX_P99_MS: f64 = 50.0;
/// How far the recall may fall. Two indexes of the same vectors differ, and the load overwrites a tenth of them.
const RECALL_TOLERANCE: f64 = 0.005;

/// The results from all clusters.
#[derive(Default)]
struct Totals {
    pauses_ms: Vec<f64>,
    usual_ms: Vec<f64>,
    durations_s: Vec<f64>,
    /// The description of the last cluster's load.
    load: String,
    scrolls: Scrolls,
    before: Recall,
    after: Recall,
    /// The number of changes for which [`causes_transfer`] is true.
    transfers: Arc<AtomicUsize>,
}

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let (options, mut totals) = (run.options, Totals::default());
    for done in (0..options.splits).step_by(SHARDS as usize) {
        let mut testbed = run.start_indexed(SHARDS.min(options.splits - done)).await?;
        totals.before.measure(&testbed).await?;
        totals.split_all(&mut testbed, options.load).await?;
        totals.scrolls.read_back(&testbed.client, &testbed.targets).await?;
        // Searches scan the backlog, which would hide a bad index.
        nodes::wait_until_indexed(&mut testbed).await?;
        totals.after.measure(&testbed).await?;
    }
    Ok(totals.findings())
}

/// Whether the change makes nodes copy or compare a shard's vectors.
fn causes_transfer(change: &WatchChange) -> bool {
    matches!(change, WatchChange::Migration(_))
        || matches!(change, WatchChange::Shard(row) if row.in_sync.len() < COPIES)
}

impl Totals {
    async fn split_all(&mut self, testbed: &mut Testbed<'_>, percent: u64) -> Result<()> {
        let (from, transfers) = (testbed.cluster.map().await?.revision, self.transfers.clone());
        let count = move |event: WatchEvent| {
            transfers.fetch_add(event.changes.into_iter().filter(causes_transfer).count(), Ordering::Relaxed);
        };
        let _watch = testbed.cluster.follow_changes(from, count);
        // The scroll starts first, so that the maximum throughput accounts for it.
        let (scrolls, stop) = (std::mem::take(&mut self.scrolls), CancellationToken::new());
        let scrolling = scrolls.repeat(testbed.client.clone(), testbed.targets.clone(), stop.clone());
        let scrolling = AbortOnDropHandle::new(tokio::spawn(scrolling));
        let (load, description) = testbed.start_steady_load(percent).await;
        self.load = description;
        for shard in (0..testbed.client.keys().shards()).map(ShardId) {
            self.split_one(testbed, shard).await?;
        }
        load.stop().await?;
        stop.cancel();
        self.scrolls = scrolling.await??;
        Ok(())
    }

    async fn split_one(&mut self, testbed: &mut Testbed<'_>, shard: ShardId) -> Result<()> {
        let (turn, map) = (self.pauses_ms.len(), testbed.cluster.map().await?);
        let others = testbed
            .nodes
            .iter()
            .filter(|(node, _)| map.shards[shard.0 as usize].primary.as_ref() != Some(node));
        let (_, addr) = others.cycle().nth(turn).context("no node is left to send writes through")?;
        let key = cut::keys_of_halves(testbed.client.keys(), shard)?[turn % 2];
        testbed.client.log().set_activity(format!("shard {shard} splits"));
        let writer = Writer::start(testbed.client.clone(), addr.clone(), key);
        sleep(AFTER).await;
        let began = Instant::now();
        cut::split(testbed, shard).await?;
        let took_s = began.elapsed().as_secs_f64();
        sleep(AFTER).await;
        let acknowledged = writer.stop().await?;
        // The writer stops at a write with an unknown outcome.
        let pause_ms = pause(&acknowledged).map_or(f64::INFINITY, |pause| pause.as_secs_f64() * 1e3);
        let (usual_ms, half) = (median_ms(&acknowledged), ["remaining", "split-off"][turn % 2]);
        testbed.progress.print(format!(
            "split {} took {took_s:.1} s; writes to the {half} half paused for {pause_ms:.1} ms (median latency {usual_ms:.1} ms)",
            turn + 1
        ));
        self.pauses_ms.push(pause_ms);
        self.usual_ms.extend(latencies_ms(&acknowledged));
        self.durations_s.push(took_s);
        Ok(())
    }

    fn findings(self) -> Vec<Finding> {
        let [pause, usual, took] = [self.pauses_ms, self.usual_ms, self.durations_s].map(Spread::of);
        let (before, after) = (self.before.value(), self.after.value());
        let (lost, duplicates) =
            (self.before.lost + self.after.lost, self.before.duplicates + self.after.duplicates);
        vec![
            Finding::new("splits: count", pause.count),
            Finding::new("splits: load on the last cluster", self.load),
            Finding::new("splits: duration", format!("p50 {:.1} s, p99 {:.1} s", took.p50, took.p99)),
            Finding::new("splits: write pause", format!("p50 {:.1} ms, p99 {:.1} ms", pause.p50, pause.p99))
                .require(format!("p99 under {MAX_P99_MS} ms"), pause.p99 < MAX_P99_MS),
            Finding::new(
                "splits: that writer's latency",
                format!("p50 {:.1} ms, p99 {:.1} ms", usual.p50, usual.p99),
            ),
            Finding::new("splits: recall before / after", format!("{before:.4} / {after:.4}"))
                .require(format!("falls by at most {RECALL_TOLERANCE}"), after >= before - RECALL_TOLERANCE),
            Finding::new(
                "splits: vectors lost / returned twice by searches",
                format!("{lost} / {duplicates}"),
            )
            .require("0 / 0", lost + duplicates == 0),
            self.scrolls.finding("splits"),
            Finding::zero(
                "splits: map changes with a migration or an out-of-sync copy",
                self.transfers.load(Ordering::Relaxed),
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Keys;

    #[test]
    fn both_halves_of_every_shard_have_a_key_for_the_writer() {
        for shards in 1..=SHARDS {
            let keys = Keys::new(shards, 100);
            for shard in (0..shards).map(ShardId) {
                cut::keys_of_halves(&keys, shard).unwrap();
            }
        }
    }
}
