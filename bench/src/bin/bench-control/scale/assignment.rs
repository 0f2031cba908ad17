//! Measures the first assignment of all shards, with 100 shards per data node.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use ruvector_cluster_bench::figures::median_of;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use super::{SHARDS_PER_NODE, control_args, cpu_time, step, wait_until_assigned};
use crate::client::Client;
use crate::clusters;

pub(super) const TITLE: &str =
    "First assignment, medians. The total includes the leader's wait of 2 s for more nodes.";
pub(super) const HEAD: &[&str] =
    &["shards", "build", "register and assign", "first to last shard", "CPU time of all nodes"];

/// The results of one round.
pub(super) struct Assigned {
    /// From the first registration until the last shard is assigned.
    pub(super) total: Duration,
    /// The part of that after the first shard was assigned.
    committing: Duration,
    cpu: Duration,
}

pub(super) async fn measure(processes: &mut Processes, program: &Path, shards: usize) -> Result<Assigned> {
    let client = Client::new()?;
    let control = clusters::start_build(&client, processes, 0, program, &control_args(shards)).await?;
    let (began, cpu_before) = (Instant::now(), cpu_time(processes, &control)?);
    clusters::register(&client, &control, shards / SHARDS_PER_NODE).await?;
    step("registered all nodes");
    wait_until_assigned(&client, &control, 1).await?;
    let first = Instant::now();
    wait_until_assigned(&client, &control, shards).await?;
    let (total, committing) = (began.elapsed(), first.elapsed());
    let cpu = cpu_time(processes, &control)?.saturating_sub(cpu_before);
    control.kill(processes)?;
    Ok(Assigned { total, committing, cpu })
}

pub(super) fn cells(rounds: &[Assigned]) -> Vec<String> {
    let median = |time: fn(&Assigned) -> Duration| {
        format!("{:.2} s", median_of(rounds, |round| time(round).as_secs_f64()))
    };
    vec![median(|round| round.total), median(|round| round.committing), median(|round| round.cpu)]
}
