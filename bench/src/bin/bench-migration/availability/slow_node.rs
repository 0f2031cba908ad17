//! Measures how one slow data node affects the requests at the others, and checks cases in which no node may be set aside.
//!
//! The load is open-loop, so a slow response does not delay the next request. It is light, so latency shows waits, not queues.

use std::ops::Range;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use anyhow::{Result, ensure};
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_faults::links::{Endpoint, Link, Links};
use ruvector_cluster_faults::slowness::{Slowness, Starvation, Target};
use ruvector_cluster_faults::stalls::Stalls;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_witness::requests::{Kind, RequestLog};
use ruvector_cluster_witness::trace::Trace;
use ruvector_cluster_witness::workload::Workload;
use tokio::time::{Instant, sleep};

use super::Run;
use super::slow_watch::{FirstSeen, describe, watch_during};
use crate::finding::Finding;
use crate::load::{self, Mix, Rate};
use crate::record::{count_failures, latency_spread};
use crate::testbed::{Testbed, VECTOR_NODES};

/// Half writes, and half searches.
const MIX: Mix = Mix { writes: 200, searches: 200 };
/// The highest rate of the load. A [`PERIOD`] then has 1,000 requests of each kind, so 10 of them lie above the p99.
const MAX_RATE: Rate = Rate(100);
/// The duration of the capacity trial, which also opens the connections.
const TRIAL: Duration = Duration::from_secs(2);
/// The duration of the normal period, and of the one from [`RELIEVED_AFTER`] on.
const PERIOD: Duration = Duration::from_secs(20);
/// Separates the normal period from the trial and from the fault, either of which would raise its p99.
const MARGIN: Duration = Duration::from_secs(1);
const NAMED_WITHIN: Duration = Duration::from_secs(30);
const RELIEVED_AFTER: Duration = Duration::from_secs(45);
/// The highest allowed ratio of the p99 from [`RELIEVED_AFTER`] on to the normal one.
const MAX_P99_RATIO: f64 = 2.0;
/// The distance of the far zone.
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The index of the node that is slow, or alone in the far zone.
const LAST: usize = VECTOR_NODES as usize - 1;

/// The means to slow the data nodes down. Each costs a little time, so a scenario has only those that it needs.
#[derive(Default)]
struct Rig {
    links: Option<Links>,
    proxies: Vec<PortPair>,
    stalls: Option<Stalls>,
    /// The zone of each node. If there are none, each node has its own rack.
    zones: &'static [&'static str],
}

impl Rig {
    async fn prepare(processes: &Processes, slowness: Slowness) -> Result<Self> {
        let mut rig = Self::default();
        match slowness {
            Slowness::Cpu => {}
            Slowness::Disk => rig.stalls = Some(Stalls::prepare(processes.folder("").as_ref())?),
            Slowness::Link => {
                let mut ends = Vec::new();
                for n in 1..=VECTOR_NODES {
                    let proxy = PortPair::reserve();
                    let peer_port = processes.vector_addr(n).parse::<std::net::SocketAddr>()?.port();
                    let (name, pid) = (format!("d{n}"), AtomicU32::new(0));
                    ends.push(Endpoint { name, peer_port, proxy_port: proxy.port, pid });
                    rig.proxies.push(proxy);
                }
                rig.links = Some(Links::listen(ends, Trace::default()).await?);
            }
        }
        Ok(rig)
    }

    async fn start_testbed<'a>(&self, run: &'a mut Run<'_>) -> Result<Testbed<'a>> {
        let start_data_node = |processes: &mut Processes, n: u16| {
            let (name, index) = (format!("d{n}"), usize::from(n - 1));
            let mut flags = vec![format!("--rack=r{n}")];
            flags.extend(self.zones.get(index).map(|zone| format!("--zone={zone}")));
            flags.extend(self.proxies.get(index).map(|proxy| format!("--advertise={}", proxy.addr())));
            let environment = self.stalls.iter().flat_map(|stalls| stalls.environment(&name)).collect();
            processes.start_vector_with(n, flags, environment)?;
            let pid = processes.pid(&name)?;
            self.links.iter().for_each(|links| links.set_pid(index, pid));
            Ok(())
        };
        let layout = run.layout();
        Testbed::start_by(run.processes, run.progress, layout, start_data_node).await
    }

    fn slow_down(
        &self,
        testbed: &Testbed<'_>,
        index: usize,
        slowness: Slowness,
    ) -> Result<Option<Starvation>> {
        let name = testbed.nodes[index].0.as_str();
        testbed.progress.print(format!("slowing {name} down: {slowness:?}"));
        let pid = testbed.processes.pid(name)?;
        Target { name, index, pid, links: self.links.as_ref(), stalls: self.stalls.as_ref() }
            .slow_down(slowness)
    }

    /// Heals the disks, and checks that the library has delayed a sync.
    fn heal_disks(&self) -> Result<()> {
        let Some(stalls) = &self.stalls else { return Ok(()) };
        (1..=VECTOR_NODES).for_each(|n| stalls.end(&format!("d{n}")));
        ensure!(
            stalls.has_delayed(&format!("d{VECTOR_NODES}")),
            "no sync was delayed: are the data nodes linked statically?"
        );
        Ok(())
    }
}

impl Drop for Rig {
    /// The rules are files, which would otherwise outlast a failed scenario.
    fn drop(&mut self) {
        self.heal_disks().ok();
    }
}

fn description(slowness: Slowness) -> &'static str {
    match slowness {
        Slowness::Cpu => "starved of CPU",
        Slowness::Link => "behind a jittery link",
        Slowness::Disk => "with syncs of 400 ms",
    }
}

async fn start_load(testbed: &Testbed<'_>, percent: u64) -> Workload {
    let capacity = load::capacity(&testbed.client, &testbed.targets, MIX, TRIAL).await;
    let rate = Rate(capacity.share(percent).0.min(MAX_RATE.0));
    testbed.progress.print(format!("starting the load: {} requests/s, half of them searches", rate.0));
    load::start(testbed.client.clone(), testbed.targets.clone(), MIX, rate)
}

/// Slows one node down. The figures of the other build, if there is one, are only for information.
pub(super) async fn measure_one(run: &mut Run<'_>, slowness: Slowness) -> Result<Vec<Finding>> {
    let event = format!("one node {}", description(slowness));
    let mut findings = slow_one_down(run, slowness, &event).await?;
    if let Some(other_dir) = &run.options.compare {
        run.processes.set_bin_dir(other_dir);
        let other = slow_one_down(run, slowness, &format!("other build, {event}")).await;
        run.processes.set_bin_dir(&run.common.dirs.bin_dir);
        findings.extend(other?.into_iter().map(Finding::without_requirement));
    }
    Ok(findings)
}

async fn slow_one_down(run: &mut Run<'_>, slowness: Slowness, event: &str) -> Result<Vec<Finding>> {
    let (rig, percent) = (Rig::prepare(run.processes, slowness).await?, run.common.load);
    let testbed = rig.start_testbed(run).await?;
    let (slow, addr) = &testbed.nodes[LAST];
    testbed.targets.remove(addr);
    let load = start_load(&testbed, percent).await;
    sleep(MARGIN + PERIOD + MARGIN).await;
    let (starvation, began) = (rig.slow_down(&testbed, LAST, slowness)?, Instant::now());
    let judged = watch_during(&testbed, sleep(RELIEVED_AFTER + PERIOD)).await;
    // Healing would speed up the requests in flight.
    load.stop().await?;
    drop(starvation);
    rig.heal_disks()?;
    testbed.processes.check()?;

    let is_alone = |nodes: &FirstSeen| nodes.keys().eq([slow]);
    let is_named = is_alone(&judged.named) && judged.named[slow] <= NAMED_WITHIN;
    let slow_for = judged.set_aside.get(slow).map_or(RELIEVED_AFTER, |after| RELIEVED_AFTER.min(*after));
    let (log, normal, relieved) = (testbed.client.log(), began - MARGIN, began + RELIEVED_AFTER);
    let periods = [normal - PERIOD..normal, began..began + slow_for, relieved..relieved + PERIOD];
    let failed_late = count_failures(log, relieved, Instant::now());
    let failed = format!(
        "{} in all, {failed_late} from {RELIEVED_AFTER:?} on",
        count_failures(log, began, Instant::now())
    );
    Ok(vec![
        Finding::new(format!("{event}: named"), describe(&judged.named))
            .require(format!("only {slow}, within {NAMED_WITHIN:?}"), is_named),
        Finding::new(format!("{event}: set aside"), describe(&judged.set_aside))
            .require(format!("only {slow}"), is_alone(&judged.set_aside)),
        latencies(format!("{event}: searches at the others, p50 / p99"), log, Kind::Search, &periods),
        latencies(format!("{event}: writes at the others, p50 / p99"), log, Kind::Write, &periods),
        // A failed request has no latency, so it would improve the p99.
        Finding::new(format!("{event}: failed requests"), failed)
            .require(format!("0 from {RELIEVED_AFTER:?} on"), failed_late == 0),
        Finding::zero(format!("{event}: wrong results"), log.wrong_results(&[Kind::Search]).len()),
    ])
}

/// Compares the normal period with the slow one and the relieved one.
fn latencies(what: String, log: &RequestLog, kind: Kind, periods: &[Range<Instant>; 3]) -> Finding {
    let [normal, slow, relieved] = periods
        .clone()
        .map(|period| latency_spread(log.samples(period).iter().filter(|sample| sample.kind == kind)));
    let times = |spread: Spread| format!("{:.1} / {:.1} ms", spread.p50, spread.p99);
    let compared = |spread: Spread| {
        format!("{} ({:.1} / {:.1} times)", times(spread), spread.p50 / normal.p50, spread.p99 / normal.p99)
    };
    let (from, holds) = (RELIEVED_AFTER, relieved.count > 0 && relieved.p99 <= MAX_P99_RATIO * normal.p99);
    Finding::new(
        what,
        format!("normal {}; slow {}; from {from:?} on {}", times(normal), compared(slow), compared(relieved)),
    )
    .require(format!("p99 from {from:?} on at most {MAX_P99_RATIO} times the normal one"), holds)
}

/// Slows the disks of all nodes down, and then their CPUs.
pub(super) async fn measure_all(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let (rig, percent) = (Rig::prepare(run.processes, Slowness::Disk).await?, run.common.load);
    let testbed = rig.start_testbed(run).await?;
    let (load, mut findings) = (start_load(&testbed, percent).await, Vec::new());
    for slowness in [Slowness::Disk, Slowness::Cpu] {
        let mut starvations = Vec::new();
        for index in 0..=LAST {
            starvations.push(rig.slow_down(&testbed, index, slowness)?);
            // Starved nodes then run at different times, so that each wait is for one of them.
            sleep(Duration::from_millis(80)).await;
        }
        findings.extend(expect_none(&testbed, &format!("all nodes {}", description(slowness))).await);
        rig.heal_disks()?;
    }
    load.stop().await?;
    testbed.processes.check()?;
    Ok(findings)
}

/// Runs three zones, of which one is far from the start. It has one node, with a copy of every shard.
pub(super) async fn measure_far_zone(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let (mut rig, percent) = (Rig::prepare(run.processes, Slowness::Link).await?, run.common.load);
    rig.zones = &["a", "a", "b", "far"];
    rig.links.iter().for_each(|links| links.set_all_of(LAST, Link::Delay(ROUND_TRIP / 2)));
    let testbed = rig.start_testbed(run).await?;
    let load = start_load(&testbed, percent).await;
    let findings = expect_none(&testbed, &format!("one zone {ROUND_TRIP:?} away")).await;
    load.stop().await?;
    testbed.processes.check()?;
    Ok(findings.into())
}

/// Requires that no node is set aside for as long as a slow one may take. The latency shows that the fault took effect.
async fn expect_none(testbed: &Testbed<'_>, event: &str) -> [Finding; 2] {
    let (log, began) = (testbed.client.log(), Instant::now());
    let judged = watch_during(testbed, sleep(RELIEVED_AFTER)).await;
    let Spread { count, p50, p99, .. } =
        latency_spread(log.samples(began..).iter().filter(|sample| sample.kind == Kind::Write));
    let failed = count_failures(log, began, Instant::now());
    let load = format!("{count} writes (p50 {p50:.0} ms, p99 {p99:.0} ms); failed requests: {failed}");
    [judged.none_set_aside(event), Finding::new(format!("{event}: load"), load)]
}
