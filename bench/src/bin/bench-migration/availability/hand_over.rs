//! Measures the write pause at a planned hand-over, with the cluster, load and migrations of the migration benchmark.

use anyhow::Result;
use ruvector_cluster_bench::figures::Spread;

use super::Run;
use crate::finding::Finding;
use crate::migration::start_testbed;

/// The highest allowed p99 of the pause, in milliseconds.
const MAX_P99_MS: f64 = 63.0;

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let mut testbed = start_testbed(run.common, run.processes, run.progress, run.tls).await?;
    let (load, _) = testbed.start_steady_load(run.common.load).await;
    let moved = testbed.move_primaries(run.common.migrations).await?.moved;
    load.stop().await?;
    let Spread { count, p50, p99, .. } = Spread::of(moved.iter().map(|moved| moved.pause_ms).collect());
    let measured = format!("p50 {p50:.1} ms, p99 {p99:.1} ms ({count} hand-overs)");
    Ok(vec![
        Finding::new("planned hand-over: write pause", measured)
            .require(format!("p99 at most {MAX_P99_MS} ms"), p99 <= MAX_P99_MS),
        Finding::no_bad_requests("planned hand-over", testbed.client.log()),
    ])
}
