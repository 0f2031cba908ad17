//! Kills all control nodes under a steady load, and restarts them later. Clients must notice neither.
//!
//! The *return* is the time from the restart until two leases after the control nodes have a quorum again.

use std::time::Duration;

use anyhow::Result;
use ruvector_cluster_local::processes::CONTROL_NODES;
use ruvector_cluster_local::progress::format_duration;
use ruvector_cluster_witness::requests::{Kind, RequestLog, Sample};
use tokio::time::Instant;

use super::{Run, TWO_LEASES};
use crate::cluster::epoch_changes;
use crate::finding::Finding;
use crate::record::latency_spread;
use crate::testbed::VECTOR_NODES;

/// The load runs as long before the outage as during it, up to this limit.
const MAX_BASELINE: Duration = Duration::from_secs(60);
/// The highest allowed ratio of a p99 latency to the one before the outage.
const MAX_SLOWDOWN: f64 = 1.5;

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let (duration, percent) = (run.options.duration, run.common.load);
    let testbed = run.start_testbed().await?;
    let log = testbed.client.log();
    let names: Vec<String> = (1..=CONTROL_NODES).map(|n| format!("n{n}")).collect();
    let (load, _) = testbed.start_steady_load(percent).await;
    log.set_activity("before the outage");
    let started = Instant::now();
    tokio::time::sleep(duration.min(MAX_BASELINE)).await;
    let map = testbed.cluster.map().await?;

    log.set_activity("all control nodes are dead");
    let killed = Instant::now();
    names.iter().try_for_each(|name| testbed.processes.kill(name))?;
    testbed.progress.print(format!("killed all control nodes for {}", format_duration(duration)));
    tokio::time::sleep(duration).await;

    log.set_activity("the control nodes return");
    let restarted = Instant::now();
    names.iter().try_for_each(|name| testbed.processes.restart(name))?;
    testbed.cluster.wait_for_quorum().await?;
    testbed.progress.print("the control nodes have a quorum again");
    tokio::time::sleep(TWO_LEASES).await;
    let ended = Instant::now();
    load.stop().await?;
    testbed.cluster.wait_until_healthy(testbed.processes, VECTOR_NODES).await?;

    let event = format!("control nodes dead for {}", format_duration(duration));
    let periods = [(started, killed), (killed, restarted), (restarted, ended)];
    let [before, during, after] = periods.map(|(from, to)| log.samples(from..to));
    let by_kind =
        [(Kind::Read, "reads"), (Kind::Write, "writes"), (Kind::Search, "searches")].map(|(kind, name)| {
            let p99 = |samples: &Vec<Sample>| {
                latency_spread(samples.iter().filter(|sample| sample.kind == kind)).p99
            };
            format!("{name} {:.1} / {:.1} / {:.1} ms", p99(&before), p99(&during), p99(&after))
        });
    let changed = epoch_changes(&map, &testbed.cluster.map().await?);
    Ok(vec![
        Finding::no_bad_requests(&event, log),
        slowdown(format!("{event}: p99 during the outage"), &before, &during),
        slowdown(format!("{event}: p99 at the return"), &before, &after),
        Finding::new(format!("{event}: p99 before / during / at the return"), by_kind.join(", ")),
        Finding::new(format!("{event}: p99 of each minute of the outage"), by_minute(log, killed, restarted)),
        Finding::zero(
            format!("{event}: failovers afterwards"),
            testbed.cluster.failovers_since(map.revision).await?,
        ),
        Finding::new(format!("{event}: shards with a new epoch"), changed),
    ])
}

/// Lists the p99 latency of each whole minute in a period. That tells a lasting slowdown from a stall of the machine.
fn by_minute(log: &RequestLog, from: Instant, to: Instant) -> String {
    const MINUTE: Duration = Duration::from_secs(60);
    let minutes = ((to - from).as_secs() / 60).max(1) as u32;
    let starts = (0..minutes).map(|minute| from + MINUTE * minute);
    let p99 = |start: Instant| latency_spread(log.samples(start..to.min(start + MINUTE)).iter()).p99;
    starts.map(|start| format!("{:.1}", p99(start))).collect::<Vec<_>>().join(", ") + " ms"
}

/// Compares the p99 latency of the successful requests in two periods. A period without any misses the requirement.
fn slowdown(what: String, before: &[Sample], now: &[Sample]) -> Finding {
    let (before, now) = (latency_spread(before.iter()), latency_spread(now.iter()));
    let ratio = now.p99 / before.p99;
    Finding::new(what, format!("{:.1} ms, {ratio:.2} times {:.1} ms", now.p99, before.p99))
        .require(format!("at most {MAX_SLOWDOWN} times"), now.count > 0 && ratio <= MAX_SLOWDOWN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Verdict;

    #[test]
    fn period_without_successful_requests_misses_the_requirement() {
        let sent = Instant::now();
        let took = |us| [Sample { ended: sent + Duration::from_micros(us), ..Sample::new(Kind::Read, sent) }];
        let verdict = |before: &[Sample], now: &[Sample]| slowdown(String::new(), before, now).verdict();
        assert_eq!(verdict(&took(1_000), &took(1_500)), Some(Verdict::Holds));
        assert_eq!(verdict(&took(1_000), &took(1_501)), Some(Verdict::Missed));
        assert_eq!(verdict(&took(1_000), &[]), Some(Verdict::Missed));
        assert_eq!(verdict(&[], &took(1_000)), Some(Verdict::Missed));
    }
}
