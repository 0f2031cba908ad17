//! Compares the throughput of reads, writes or searches with that of another build.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_local::progress::format_count;
use ruvector_cluster_witness::requests::Kind;
use tokio::time::Instant;

use super::reads::{WARM_UP, reads_per_s};
use super::{Run, overload};
use crate::finding::{Finding, Verdict};
use crate::load::closed_loop;
use crate::testbed::Testbed;

/// The number of writing clients, each with one request in flight.
const WRITERS: usize = 64;
/// The same for searches. These saturate the CPU without reaching a node's limit on searches.
const SEARCHERS: usize = 16;

/// Measures both builds in each round, in alternating order. The ratio is the median of the rounds' ratios.
pub(super) async fn measure(run: &mut Run<'_>, kind: Kind) -> Result<Vec<Finding>> {
    let (unit, min_ratio) = match kind {
        Kind::Read => ("linearizable reads/s", 0.9),
        Kind::Write => ("writes/s", 0.95),
        Kind::Search => ("searches/s", 0.95),
    };
    let (own_dir, other_dir) = (&run.common.dirs.bin_dir, run.options.compare.as_deref());
    let (mut own, mut other) = (Vec::new(), Vec::new());
    for round in 0..run.options.rounds {
        let mut builds = [(Some(own_dir.as_path()), &mut own), (other_dir, &mut other)];
        builds.rotate_left(round % 2);
        for (bin_dir, rates) in builds {
            let Some(bin_dir) = bin_dir else { continue };
            let (rate, build) = (requests_per_s(run, bin_dir, kind).await, bin_dir.display());
            run.processes.set_bin_dir(own_dir);
            let rate = rate.with_context(|| format!("measuring the build in {build}"))?;
            run.progress.print(format!("{} {unit} with the build in {build}", format_count(rate as usize)));
            rates.push(rate);
        }
    }
    let what = format!("{unit} at data nodes");
    let required = format!("at least {min_ratio} times the other build's");
    let ratios: Vec<f64> = own.iter().zip(&other).map(|(own, other)| own / other).collect();
    let [own, other] = [own, other].map(|rates| format_count(Spread::of(rates).p50 as usize));
    let Some(lowest) = ratios.iter().copied().reduce(f64::min) else {
        return Ok(vec![
            Finding::new(what, own).require(format!("{required} (--compare)"), Verdict::Unchecked),
        ]);
    };
    let Spread { p50, max, .. } = Spread::of(ratios);
    let measured = format!("{own} against {other}: {p50:.2} times (rounds: {lowest:.2} to {max:.2})");
    Ok(vec![Finding::new(what, measured).require(required, p50 >= min_ratio)])
}

/// Starts a cluster from the binaries in `bin_dir`, and measures it.
async fn requests_per_s(run: &mut Run<'_>, bin_dir: &Path, kind: Kind) -> Result<f64> {
    let duration = Duration::from_secs(run.options.seconds);
    run.processes.set_bin_dir(bin_dir);
    let testbed = run.start_testbed().await?;
    testbed.cluster.disable_balancing().await?;
    let clients = match kind {
        Kind::Read => return reads_per_s(&testbed, duration).await,
        Kind::Write => WRITERS,
        Kind::Search => SEARCHERS,
    };
    send_repeatedly(&testbed, kind, clients, WARM_UP).await?;
    send_repeatedly(&testbed, kind, clients, duration).await
}

/// Sends requests to random nodes, and returns their rate. Fails if a request does.
async fn send_repeatedly(
    testbed: &Testbed<'_>,
    kind: Kind,
    clients: usize,
    duration: Duration,
) -> Result<f64> {
    let (client, targets, began) = (testbed.client.clone(), testbed.targets.clone(), Instant::now());
    let request = move |_| overload::request(client.clone(), targets.any(), kind);
    let rate = closed_loop(clients, duration, request).await.len() as f64 / began.elapsed().as_secs_f64();
    let errors = testbed.client.log().errors();
    ensure!(errors.is_empty(), "a request failed or was wrong: {}", errors[0]);
    Ok(rate)
}
