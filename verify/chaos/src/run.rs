//! The main loop of a chaos run. Each period injects one or two faults under load, heals them, and waits for the cluster to
//! recover.

use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_faults::late_writes::LateWrites;
use tokio::time::Instant;

use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::config::RunConfig;
use crate::disk::SmallDisk;
use crate::faults::{Faults, Kind};
use crate::indexed::Indexed;
use crate::rounds::{DATA_NODES, Rounds};
use crate::settings;
use crate::summary::Summary;
use crate::vectors::VectorNodes;
use ruvector_cluster_witness::SharedRng;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;

/// Maximum interval between two checks of the history.
const MAX_ROUND: Duration = Duration::from_secs(300);
/// The interval between progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The typical duration of an outage of all control nodes, including the checks before and after it.
const OUTAGE_DURATION: Duration = Duration::from_secs(13);

/// Faults that a mixed-version cluster skips, with the reason.
const NOT_IN_MIXED: [(Kind, &str); 1] = [(
    Kind::MemberReplaced,
    "while the older node is removed, the cluster enables commands that the older build does not support",
)];

/// With `--late-writes`, how many of 1,000 writes a proxy holds or leaves without a response.
const HELD_PER_MILLE: u32 = 200;
/// How many late attempts and late forwards a run should have, each. A read sees only some of those that take effect.
const ENOUGH_LATE_WRITES: u64 = 30;

/// The default maximum number of voters.
const MAX_VOTERS: usize = 5;
/// Faults that need a free voter slot.
const NOT_IN_LARGE: [(Kind, &str); 2] = [
    (Kind::MemberAdded, "the cluster already has the maximum of 5 voters"),
    (Kind::MemberRemoved, "no control node was added"),
];

/// Runs periods with faults of these `kinds`, until the configured time is up.
///
/// # Errors
/// If the cluster does not come up, or a process can't be started.
pub(crate) async fn run(config: &RunConfig, mut kinds: Vec<Kind>) -> Result<Summary> {
    let recorder = Recorder::new(Trace::to(&config.work.join("trace.log"))?);
    let rng = SharedRng::new(config.seed);
    let mut cluster = Cluster::prepare(config.clone(), 1, recorder.clone()).await?;
    let mut skipped = Vec::new();
    if kinds.contains(&Kind::DiskFull) {
        match SmallDisk::mount(&config.work.join("small-disk")) {
            Ok(disk) => cluster.disk = Some(disk),
            Err(why) => {
                ruvector_cluster_local::skip::for_lack_of("the right to mount a file system, for disk-full");
                kinds.retain(|kind| *kind != Kind::DiskFull);
                skipped.push(format!("{}: {why}", Kind::DiskFull.name()));
            }
        }
    }
    let (is_mixed, is_large) = (config.has_mixed_control_nodes(), config.control_nodes >= MAX_VOTERS);
    let unsupported =
        NOT_IN_MIXED.iter().filter(|_| is_mixed).chain(NOT_IN_LARGE.iter().filter(|_| is_large));
    for (unsupported, why) in unsupported {
        if kinds.contains(unsupported) {
            kinds.retain(|kind| kind != unsupported);
            skipped.push(format!("{}: {why}", unsupported.name()));
        }
    }
    if config.vector_programs.is_empty() {
        kinds.retain(|kind| !kind.needs_vector_nodes());
    } else {
        let nodes = prepare_data_nodes(&cluster, &kinds, &rng).await?;
        if let [_, other] = config.vector_programs.as_slice() {
            println!("{} run {}", nodes.of_other_build().join(" and "), other.display());
        }
        cluster.vectors = Some(nodes);
    }
    anyhow::ensure!(!kinds.is_empty(), "all requested faults were skipped: {}", skipped.join("; "));
    println!("seed {}, files in {}", config.seed, config.work.display());
    cluster.heal()?;
    cluster.wait_until_serving().await;
    if let Some(value) = config.without_quorum {
        settings::write(&cluster, value).await;
    }
    if kinds.iter().any(|kind| kind.needs_short_grace()) {
        settings::shorten_down_grace(&cluster).await.map_err(anyhow::Error::msg)?;
    }
    let rounds = Rounds::start(&cluster, config.clients, rng.fork()).await?;
    let needs_index = kinds.contains(&Kind::IndexDamage);
    let indexed = if needs_index { Some(Indexed::create(&cluster, rng.fork()).await?) } else { None };
    let faults = Faults::new(rng.fork());
    let started = Instant::now();
    let mut run = Run { cluster, rounds, faults, indexed, rng, kinds, started, printed_at: started };
    let mut found = Vec::new();
    while found.is_empty() && started.elapsed() < config.duration {
        run.run_round(started + config.duration).await?;
        found = run.end_round().await?;
    }
    let mut summary =
        Summary::of(recorder.snapshot(), &run.faults, &run.rounds.stats, found, skipped, started.elapsed());
    summary.late_writes = run.cluster.late_writes().map(LateWrites::counts);
    Ok(summary)
}

/// Configures the data nodes with what these `kinds` of fault need. Starts no node.
async fn prepare_data_nodes(cluster: &Cluster, kinds: &[Kind], rng: &SharedRng) -> Result<VectorNodes> {
    let coordinators: Vec<String> = cluster.members().iter().map(|node| cluster.addr(*node)).collect();
    let mut nodes = VectorNodes::prepare(DATA_NODES, &cluster.config, &coordinators, &cluster.recorder)?;
    if cluster.config.holds_writes {
        nodes.add_late_writes(rng.fork()).await?;
    }
    if kinds.iter().any(|kind| kind.is_lasting() || *kind == Kind::SlowNode) {
        nodes.add_proxies().await?;
    }
    if kinds.iter().any(|kind| kind.is_stall() || kind.needs_short_grace() || *kind == Kind::SlowNode) {
        nodes.add_stalls()?;
    }
    Ok(nodes)
}

/// Delivers the held writes while the clients still read. A short run, or one on a busy machine, first waits for enough of them.
async fn finish_late_writes(proxies: &LateWrites) -> Result<()> {
    let fewest = || {
        let counts = proxies.counts();
        counts.attempts.min(counts.forwards)
    };
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while fewest() < ENOUGH_LATE_WRITES && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    proxies.finish().await;
    anyhow::ensure!(fewest() > 0, "the proxies have missed a kind of write: {:?}", proxies.counts());
    Ok(())
}

struct Run {
    cluster: Cluster,
    rounds: Rounds,
    faults: Faults,
    /// `None` unless the faults include `index-damage`.
    indexed: Option<Indexed>,
    rng: SharedRng,
    kinds: Vec<Kind>,
    started: Instant,
    printed_at: Instant,
}

impl Run {
    async fn run_round(&mut self, deadline: Instant) -> Result<()> {
        let deadline = deadline.min(Instant::now() + MAX_ROUND);
        self.rounds.begin_round()?;
        if let Some(proxies) = self.cluster.late_writes() {
            proxies.hold(HELD_PER_MILLE);
        }
        while Instant::now() < deadline && !self.cluster.recorder.has_violation() {
            self.period().await?;
            self.print_progress();
        }
        Ok(())
    }

    async fn end_round(&mut self) -> Result<Vec<ruvector_cluster_check::Violation>> {
        if self.cluster.recorder.has_violation() {
            // The run has already failed, so return its violations without reading the registers back.
            return Ok(self.cluster.recorder.snapshot().violations);
        }
        self.faults.wait_for_splits(&self.cluster).await;
        if let Some(proxies) = self.cluster.late_writes() {
            finish_late_writes(proxies).await?;
        }
        self.rounds.end_round(&mut self.cluster).await
    }

    /// Injects one or two faults, then heals them.
    async fn period(&mut self) -> Result<()> {
        self.rng.wait_ms(100, 800).await;
        self.cluster.recorder.fault_started();
        let remaining = self.cluster.config.duration.saturating_sub(self.started.elapsed());
        let first = self.first(remaining);
        if let Some(kind) = first.filter(|kind| kind.is_outage()) {
            let points = self.rounds.points().context("an outage requires --vector-nodes")?;
            return self.faults.run_outage(&mut self.cluster, points, kind, remaining).await;
        }
        if let Some(kind) = first.filter(|kind| kind.is_lasting()) {
            let points = self.rounds.points().context("this fault requires --vector-nodes")?;
            return self.faults.run_lasting(&mut self.cluster, points, kind).await;
        }
        if let Some(kind) = first.filter(|kind| kind.is_stall()) {
            let points = self.rounds.points().context("this fault requires --vector-nodes")?;
            return self.faults.run_stall(&mut self.cluster, points, kind).await;
        }
        if first == Some(Kind::SlowNode) {
            let points = self.rounds.points().context("this fault requires --vector-nodes")?;
            return self.faults.run_slow_node(&mut self.cluster, points).await;
        }
        if first == Some(Kind::Maintenances) {
            return self.faults.run_maintenances(&mut self.cluster).await;
        }
        if first == Some(Kind::SlowStart) {
            return self.faults.run_slow_start(&mut self.cluster).await;
        }
        if let Some(indexed) = self.indexed.as_ref().filter(|_| first == Some(Kind::IndexDamage)) {
            return self.faults.run_index_damage(&mut self.cluster, indexed).await;
        }
        for kind in first.into_iter().chain(self.second(first)) {
            self.faults.begin(&mut self.cluster, kind).await?;
            // The next fault, or the healing, should hit a split that is still in progress.
            if !kind.changes_membership() && kind != Kind::Split {
                self.rng.wait_ms(100, 2_500).await;
            }
            self.cluster.check_processes();
        }
        self.cluster.heal()?;
        if self.cluster.wait_until_serving().await {
            self.faults.end_drain(&self.cluster).await;
            self.cluster.recorder.recovered();
            self.faults.restore_timeout(&self.cluster).await;
        }
        Ok(())
    }

    /// Picks a period's first fault. Avoids an outage that would prolong the run, unless only outages were requested.
    fn first(&self, remaining: Duration) -> Option<Kind> {
        let fits = |kind: &Kind| !kind.is_outage() || remaining >= OUTAGE_DURATION;
        let fitting: Vec<Kind> = self.kinds.iter().copied().filter(fits).collect();
        self.rng.pick(&fitting).or_else(|| self.rng.pick(&self.kinds)).copied()
    }

    fn second(&self, first: Option<Kind>) -> Option<Kind> {
        let alone = first.is_none_or(Kind::changes_membership)
            || (first != Some(Kind::Split) && self.rng.per_mille(500));
        let second = self
            .rng
            .pick(&self.kinds)
            .cloned()
            .filter(|kind| !alone && !kind.changes_membership() && !kind.needs_healthy_cluster());
        // `Partial` requires a connected majority, which another fault may remove.
        second.filter(|kind| {
            *kind != Kind::Partial
                && !kind.is_outage()
                && !kind.is_lasting()
                && !kind.is_stall()
                && !kind.needs_short_grace()
                && !kind.awaits_judgement()
        })
    }

    fn print_progress(&mut self) {
        if self.printed_at.elapsed() < PROGRESS_EVERY {
            return;
        }
        self.printed_at = Instant::now();
        let (operations, elections) = (self.cluster.recorder.operations(), self.rounds.stats.elections());
        let faults: u64 = self.faults.counts.values().sum();
        let seconds = self.started.elapsed().as_secs();
        println!("{seconds:>5} s  {operations} operations, {faults} faults, {elections} elections");
    }
}
