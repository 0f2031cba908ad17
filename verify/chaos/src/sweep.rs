//! The sweep: damages one file after another in a cluster with three copies, under the usual clients.
//!
//! A case waits for a healthy cluster, and damages one file of a running, killed or stopped node. It then compares reads with the
//! [`Model`], before and after the repair. A running node is also restarted, since it reads most files only at its start. The first
//! failed case ends the sweep, because later cases would add their damage to it.
//!
//! Caveat: a seed repeats a case's choices, but not the content of the file.

mod case;
mod damage;
mod files;
mod model;
mod operator;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ruvector_cluster_protocol::wire::FullShardMap;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::vectors::VectorClient;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};
use tokio::time::Instant;

use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::config::RunConfig;
use crate::faults::{Faults, healthy_map};
use crate::rounds::{DATA_NODES, Rounds};
use crate::summary::{CaseCounts, Summary};
use crate::vectors::VectorNodes;
use case::{Case, State};
use damage::Damaged;
use files::{FileKind, KINDS, Plane, Repair, SNAPSHOT};
use model::Model;
use operator::Victim;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;

const RULE: &str = "a damaged file is repaired, and harms no client";
/// Gives even the sweep's small shards an index file.
const INDEX_FLAGS: [&str; 2] = ["--index=hnsw", "--index-threshold=16"];
/// The history of the concurrent clients is checked after this many cases.
const CASES_PER_ROUND: usize = 25;
/// How often a case restarts its node to obtain a file that is missing.
const ATTEMPTS: usize = 5;

struct Sweep {
    cluster: Cluster,
    client: VectorClient,
    model: Model,
    counts: BTreeMap<&'static str, CaseCounts>,
}

/// Returns the names of the kinds of files.
pub(crate) fn kind_names() -> Vec<&'static str> {
    KINDS.iter().map(|kind| kind.name).collect()
}

/// Runs the cases with these numbers, until the configured time is up. `only` names kinds of files; if it is empty, all are damaged.
///
/// # Errors
/// If the cluster does not come up.
pub(crate) async fn run(config: &RunConfig, numbers: Range<usize>, only: &[String]) -> Result<Summary> {
    let is_chosen = |kind: &&FileKind| only.is_empty() || only.iter().any(|name| name == kind.name);
    let kinds: Vec<&FileKind> = KINDS.iter().filter(is_chosen).filter(|kind| kind.is_in_use()).collect();
    ensure!(
        kinds.len() >= only.len(),
        "--files: the security files require --secure, and `snapshot` excludes it"
    );
    let (recorder, rng) =
        (Recorder::new(Trace::to(&config.work.join("trace.log"))?), SharedRng::new(config.seed));
    println!("seed {}, files in {}", config.seed, config.work.display());
    let mut sweep = Sweep::prepare(config, &recorder).await?;
    // One client of the control nodes is enough to keep their logs growing.
    let mut rounds = Rounds::start(&sweep.cluster, 1, rng.fork()).await?;
    recorder.fault_started();
    let (started, mut found) = (Instant::now(), Vec::new());
    let mut numbers = numbers.take_while(|_| started.elapsed() < config.duration).peekable();
    while found.is_empty() && numbers.peek().is_some() {
        rounds.begin_round()?;
        for number in numbers.by_ref().take(CASES_PER_ROUND) {
            let case = Case::new(config.seed, number, &kinds);
            if let Err(error) = sweep.run_case(number, &case).await {
                recorder.violation(RULE, format!("case {number}, {case}: {error:#}"));
            }
            sweep.cluster.check_processes();
            if recorder.has_violation() {
                println!("to repeat this case, use --seed {} --first-case {number} --sweep 1", config.seed);
                found = recorder.snapshot().violations;
                break;
            }
        }
        if found.is_empty() {
            found = rounds.end_round(&mut sweep.cluster).await?;
        }
    }
    let mut history = recorder.snapshot();
    history.counts.insert(("read of known points", "compared"), sweep.model.compared);
    let mut summary =
        Summary::of(history, &Faults::new(rng), &rounds.stats, found, Vec::new(), started.elapsed());
    summary.damaged = sweep.counts;
    Ok(summary)
}

impl Sweep {
    async fn prepare(config: &RunConfig, recorder: &Recorder) -> Result<Self> {
        let mut cluster = Cluster::prepare(config.clone(), 0, recorder.clone()).await?;
        cluster.heal()?;
        ensure!(cluster.wait_until_serving().await, "the control nodes did not start");
        if SNAPSHOT.is_in_use() {
            operator::restore_from_backup(&mut cluster).await?;
        }
        let coordinators: Vec<String> = cluster.members().iter().map(|node| cluster.addr(*node)).collect();
        let mut nodes = VectorNodes::prepare(DATA_NODES, config, &coordinators, recorder)?;
        nodes.add_flags(&INDEX_FLAGS);
        nodes.heal()?;
        let client = VectorClient::new(crate::secure::credentials())?;
        let model = Model::load(client.clone(), &nodes.addrs()[0]).await?;
        cluster.vectors = Some(nodes);
        Ok(Self { cluster, client, model, counts: BTreeMap::new() })
    }

    async fn run_case(&mut self, number: usize, case: &Case) -> Result<()> {
        let (victim, damaged) = self.damage(case).await?;
        let file = damaged.path.strip_prefix(&self.cluster.config.work)?.display();
        let line =
            format!("case {number}, {case}: {:?} at byte {} of {file}", damaged.damage, damaged.offset);
        println!("{:>10}  {line}", self.cluster.recorder.trace().log(&line));
        self.counts.entry(case.kind.name).or_default().cases += 1;
        if case.state == State::Running {
            self.use_running(case, &victim).await?;
            self.stop(&victim, if case.rng.per_mille(500) { State::Killed } else { State::Stopped }).await?;
        }
        if let Some(refusal) = self.start(&victim).await? {
            let remedy = case.kind.remedy.with_context(|| format!("the node refused to start: {refusal}"))?;
            self.follow(&victim, remedy, &damaged.path, &refusal).await?;
            self.counts.entry(case.kind.name).or_default().refused += 1;
        }
        match victim.plane {
            Plane::Control => self.check_control_nodes().await?,
            Plane::Data => {
                self.check_reads(&victim).await.context("after the start")?;
                self.check_copies(case, &victim).await.context("after the repair")?;
            }
        }
        eventually(async || {
            let exists = !case.kind.find(&victim.dir, case.shard)?.is_empty();
            // The planner may move a lost copy to another node.
            let has_moved =
                !damaged.path.parent().is_some_and(std::path::Path::exists) && victim.plane == Plane::Data;
            ensure!(exists || has_moved || case.kind.repair == Repair::Deferred, "the file is still missing");
            ensure!(
                case.kind.repair != Repair::Replaced || !damaged.is_unchanged(),
                "the file is still damaged"
            );
            Ok(())
        })
        .await
    }

    /// Chooses the node, brings it into the case's state, and damages its file.
    async fn damage(&mut self, case: &Case) -> Result<(Victim, Damaged)> {
        let choice = case.rng.bits() as usize;
        for _ in 0..ATTEMPTS {
            self.model.change(&self.cluster.data_nodes()?.addrs()[0], &case.rng).await?;
            let victim = self.choose(case, choice).await?;
            self.stop(&victim, case.state).await?;
            match case.damage.apply(&case.kind.find(&victim.dir, case.shard)?, &case.rng) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                damaged => return Ok((victim, damaged?)),
            }
            // Under load, a node saves its indexes only when it stops.
            ensure!(self.start(&victim).await?.is_none(), "{} does not start", victim.name);
            self.wait_until_healthy().await?;
            self.stop(&victim, State::Stopped).await?;
            ensure!(self.start(&victim).await?.is_none(), "{} does not start", victim.name);
        }
        bail!("no node has such a file")
    }

    async fn choose(&mut self, case: &Case, choice: usize) -> Result<Victim> {
        let (map, plane) = (self.wait_until_healthy().await?, case.kind.plane);
        let cluster = &self.cluster;
        let (index, name, addr) = match plane {
            Plane::Control => {
                let leader =
                    eventually(async || cluster.leader().await.context("there is no leader")).await?;
                let mut nodes = cluster.members();
                nodes.retain(|node| (*node == leader) == case.leads);
                let index = nodes[choice % nodes.len()];
                (index, cluster.name(index), cluster.addr(index))
            }
            Plane::Data => {
                let (shard, nodes) = (&map.map.shards[case.shard as usize], cluster.data_nodes()?);
                let holders = if case.leads { shard.primary.as_slice() } else { &shard.replicas };
                let name = holders[choice % holders.len()].to_string();
                let index = nodes.names().iter().position(|other| *other == name).context("unknown node")?;
                (index, name, nodes.addrs().swap_remove(index))
            }
        };
        Ok(Victim { plane, index, addr, dir: cluster.config.work.join(&name), name })
    }

    /// Makes a running node use its damaged file.
    async fn use_running(&mut self, case: &Case, victim: &Victim) -> Result<()> {
        if victim.plane == Plane::Control {
            if *case.kind == SNAPSHOT && case.leads {
                // The leader sends its snapshot to a new member.
                self.rejoin((victim.index + 1) % self.cluster.count()).await?;
            }
            return self.check_control_nodes().await;
        }
        // A read, a write, the scrub or the restart may be the first to meet the damage.
        if case.rng.per_mille(500) {
            self.check_reads(victim).await.context("before the restart")?;
        }
        if case.rng.per_mille(500) {
            self.model.change(&victim.addr, &case.rng).await?;
            self.wait_until_healthy().await?;
        }
        if case.rng.per_mille(500) {
            self.check_copies(case, victim).await.context("before the restart")?;
        }
        Ok(())
    }

    async fn check_control_nodes(&mut self) -> Result<()> {
        ensure!(self.cluster.wait_until_serving().await, "the control nodes did not recover");
        eventually(async || {
            self.cluster.compare_states().await.map_err(|states| anyhow!("the states differ: {states}"))
        })
        .await
    }

    /// Reads the node's own copies, which serve its stale reads, and then the primaries.
    async fn check_reads(&mut self, victim: &Victim) -> Result<()> {
        for consistency in ["stale", "linearizable"] {
            let checked = self.model.check(&victim.addr, consistency).await;
            checked.with_context(|| format!("{consistency} read at {}", victim.name))?;
        }
        Ok(())
    }

    /// Scrubs the shard, which compares all its copies, and then reads.
    async fn check_copies(&mut self, case: &Case, victim: &Victim) -> Result<()> {
        self.wait_until_healthy().await?;
        let mut report = self.verify(case.shard).await?;
        if report["status"] == "repaired" {
            self.wait_until_healthy().await?;
            report = self.verify(case.shard).await?;
        }
        ensure!(report["status"] == "intact", "a scrub still finds damage: {report}");
        self.wait_until_healthy().await?;
        self.check_reads(victim).await
    }

    /// Waits until all data nodes are ready, and every shard has three copies in sync.
    async fn wait_until_healthy(&self) -> Result<FullShardMap> {
        eventually(async || {
            for addr in self.cluster.data_nodes()?.addrs() {
                self.client
                    .get(&addr, "/readyz")
                    .await
                    .map_err(|failure| anyhow!("{addr}: {}", failure.reason))?;
            }
            let full = healthy_map(&self.cluster).await.map_err(|why| anyhow!(why))?;
            let is_complete =
                full.map.shards.iter().all(|shard| shard.primary.is_some() && shard.in_sync.len() == 3);
            ensure!(is_complete, "a shard lacks a copy: {:?}", full.map.shards);
            Ok(full)
        })
        .await
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error on a timeout.
async fn eventually<T>(attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, attempt)
        .await
        .with_context(|| format!("after {RECOVERY_TIMEOUT:?}"))
}
