//! Runs the cluster under a flood: kills a primary, restarts it, and meanwhile observes the leases and an operator's requests.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use ruvector_cluster_bench::figures::{median, mib};
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};
use ruvector_cluster_local::progress::{ProgressLog, format_count};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_security::{Https, NodeKind};
use ruvector_cluster_witness::client::NodeClient;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::requests::RequestLog;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::generator::{CONNECTIONS, Flood, Generator, Kind, Tally};
use crate::availability::{VECTORS, failover};
use crate::client::{DataClient, SERVED_BY};
use crate::cluster::Cluster;
use crate::keys::Keys;
use crate::load::Targets;
use crate::testbed::{Testbed, Tls, VECTOR_NODES, set_security};

/// The hard limit on a control node's descriptors.
const DESCRIPTORS: u32 = 1_024;
/// A flood fails if a control node's peak resident memory exceeds this. The kernel doesn't enforce it, which would need a cgroup.
pub(super) const MAX_RESIDENT_BYTES: u64 = 2 << 30;
/// Few, so that a restarted node catches up quickly.
const SHARDS: u32 = 8;
/// The shard whose primary is killed.
const SHARD: ShardId = ShardId(0);

/// How long a flood runs before the first kill.
const WARM_UP: Duration = Duration::from_millis(300);
/// How long a failover or a restart may take under a flood, before it counts as failed.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the cluster may take to recover after a flood.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an operator's request may take, with retries. The clients allow as long for an attempt.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between the observations of the leases, and between the operator's requests.
const OBSERVE_EVERY: Duration = Duration::from_millis(100);
/// If the first failover is too slow, the median of this many decides. The usual time is a median too.
const MAX_ROUNDS: usize = 3;

/// The result of one flood.
pub(super) struct Outcome {
    /// The requirements that were missed.
    pub(super) misses: Vec<String>,
    pub(super) figures: String,
}

/// The cluster under test.
pub(super) struct Subject<'a> {
    pub(super) testbed: Testbed<'a>,
    observer: Arc<Observer>,
    failure_timeout: Duration,
}

/// The times of one kill and restart, in milliseconds. They are infinite after a timeout.
struct Round {
    failover_ms: f64,
    restart_ms: f64,
}

impl<'a> Subject<'a> {
    pub(super) async fn start(
        processes: &'a mut Processes,
        progress: ProgressLog,
        tls: Tls,
        failure_timeout: Duration,
    ) -> Result<Self> {
        processes.reset()?;
        processes.set_control_args(vec![
            format!("--num-shards={SHARDS}"),
            format!("--failure-timeout={}ms", failure_timeout.as_millis()),
            format!("--heartbeat-interval={}ms", failure_timeout.as_millis() / 5),
        ]);
        processes.limit_control_descriptors(DESCRIPTORS);
        let credentials = set_security(processes, tls)?;
        let cluster = Cluster::start(processes, VECTOR_NODES, credentials.as_ref()).await?;
        cluster.wait_until_settled(processes, VECTOR_NODES).await?;
        cluster.disable_balancing().await?;
        let keys = Arc::new(Keys::new(SHARDS, VECTORS));
        let client = DataClient::new(keys, RequestLog::default(), credentials.as_ref())?;
        let testbed = Testbed::new(processes, progress, cluster, client)?;
        testbed.load_vectors().await?;
        let connect = |addr: &str, kind| {
            NodeClient::new(addr).over(credentials.as_ref().map(|credentials| Https::new(credentials, kind)))
        };
        let observer = Observer {
            control_nodes: testbed
                .processes
                .coordinators()
                .iter()
                .map(|addr| connect(addr, NodeKind::Control))
                .collect(),
            data_nodes: testbed.nodes.iter().map(|(_, addr)| connect(addr, NodeKind::Data)).collect(),
            is_secure: tls == Tls::On,
        };
        Ok(Self { testbed, observer: Arc::new(observer), failure_timeout })
    }

    /// Measures one failover without a flood.
    pub(super) async fn quiet_failover_ms(&mut self) -> Result<f64> {
        self.wait_until_whole().await?;
        // The kills are then as far apart as those of the floods.
        sleep(self.failure_timeout).await;
        let round = self.kill_and_restart(&Cell::default()).await?;
        ensure!(round.failover_ms.is_finite(), "a failover timed out without a flood");
        Ok(round.failover_ms)
    }

    /// Runs `flood`, and checks all requirements under it.
    pub(super) async fn withstand(&mut self, flood: Flood, max_failover_ms: f64) -> Result<Outcome> {
        let kind = flood.kind;
        let is_forbidden = flood.is_forbidden;
        let earlier_peak = self.peak_resident_bytes()?;
        self.wait_until_whole().await?;
        let observer = self.observer.clone();
        let earlier_refusals = observer.refusals_in_higher_classes().await?;
        let victim = Cell::default();
        let is_over = Cell::new(false);
        let flooding = async {
            let generator = Generator::start(flood, self.testbed.processes.coordinators()).await?;
            let rounds = self.run_rounds(max_failover_ms, &victim).await?;
            anyhow::Ok((generator, rounds))
        };
        let flooding = async {
            let flooded = flooding.await;
            is_over.set(true);
            flooded
        };
        let (flooded, expired, operator_ms) = tokio::join!(
            flooding,
            observer.expired_leases(&victim, &is_over),
            observer.slowest_operator_ms(&is_over)
        );
        // The flood lasts until the operator's last request has ended.
        let (generator, rounds) = flooded?;
        let tally = generator.stop().await?;
        self.testbed.processes.check()?;
        let refusals = observer.refusals_in_higher_classes().await?;

        let failover_ms = median(&Vec::from_iter(rounds.iter().map(|round| round.failover_ms)));
        let restart_ms = rounds.iter().map(|round| round.restart_ms).fold(0.0, f64::max);
        let peak = self.peak_resident_bytes()?;
        let mut misses: Vec<String> = expired
            .iter()
            .map(|&node| format!("the lease of {} expired", self.testbed.nodes[node].0))
            .collect();
        let checks = [
            (failover_ms <= max_failover_ms, format!("failover over {max_failover_ms:.0} ms")),
            (restart_ms.is_finite(), "the restarted node does not serve".to_owned()),
            (operator_ms.is_finite(), "an operator's request failed".to_owned()),
            (peak <= MAX_RESIDENT_BYTES.max(earlier_peak), "too much memory".to_owned()),
            (
                !is_forbidden || tally.successes + tally.other_errors == 0,
                "a forbidden request was admitted".to_owned(),
            ),
            (refusals <= earlier_refusals, "a higher class was full".to_owned()),
            (has_arrived(kind, &tally), "the flood did not arrive".to_owned()),
        ];
        misses.extend(checks.into_iter().filter(|(holds, _)| !holds).map(|(_, miss)| miss));
        let figures = format!(
            "failover {failover_ms:.0} ms, restart {restart_ms:.0} ms, health {operator_ms:.0} ms, peak {}; {}",
            mib(peak as f64),
            describe(&tally)
        );
        Ok(Outcome { misses, figures })
    }

    /// Kills and restarts primaries, and returns once any lease from before the flood would have expired.
    async fn run_rounds(&mut self, max_failover_ms: f64, victim: &Cell<Option<usize>>) -> Result<Vec<Round>> {
        let end = Instant::now() + self.failure_timeout;
        sleep(WARM_UP).await;
        let mut rounds = Vec::new();
        while rounds.len() < MAX_ROUNDS {
            let round = self.kill_and_restart(victim).await?;
            let is_decided = rounds.is_empty() && round.failover_ms <= max_failover_ms;
            let has_failed = round.failover_ms.is_infinite() || round.restart_ms.is_infinite();
            rounds.push(round);
            if is_decided || has_failed {
                break;
            }
        }
        tokio::time::sleep_until(end).await;
        Ok(rounds)
    }

    /// Kills the primary of [`SHARD`], and restarts it after the failover. `victim` has its index until it serves again.
    async fn kill_and_restart(&mut self, victim: &Cell<Option<usize>>) -> Result<Round> {
        let Ok(Ok(index)) =
            timeout(STEP_TIMEOUT, until_ok(STEP_TIMEOUT, POLL_INTERVAL, async || self.primary().await)).await
        else {
            return Ok(Round { failover_ms: f64::INFINITY, restart_ms: f64::INFINITY });
        };
        let (id, addr) = self.testbed.nodes[index].clone();
        let survivors =
            self.testbed.nodes.iter().map(|(_, addr)| addr.clone()).filter(|other| *other != addr);
        self.testbed.targets = Targets::new(survivors.collect());

        victim.set(Some(index));
        let killed = Instant::now();
        self.testbed.processes.kill(id.as_str())?;
        let failover = timeout(STEP_TIMEOUT, failover::probe(&self.testbed, SHARD, killed)).await;

        let restarted = Instant::now();
        self.testbed.processes.restart(id.as_str())?;
        let serving = until_ok(STEP_TIMEOUT, POLL_INTERVAL, async || self.check_serves(index, &id).await);
        let mut restart_ms = f64::INFINITY;
        if let Ok(Ok(())) = timeout(STEP_TIMEOUT, serving).await {
            restart_ms = restarted.elapsed().as_secs_f64() * 1e3;
            victim.set(None);
        }
        Ok(Round { failover_ms: failover.unwrap_or(f64::INFINITY), restart_ms })
    }

    /// Returns the index of the primary of [`SHARD`]. It asks a data node, since a flood may crowd out reads of the map.
    async fn primary(&self) -> Result<usize, String> {
        let read = self.observer.data_nodes[0].get(&self.path_of_key()).await?;
        let is_primary = |id: &NodeId| read.header(SERVED_BY) == Some(id.as_str());
        self.testbed.nodes.iter().position(|(id, _)| is_primary(id)).ok_or_else(|| format!("{read:?}"))
    }

    fn path_of_key(&self) -> String {
        let keys = self.testbed.client.keys();
        format!("/v1/vectors/{}", keys.name(keys.moving(SHARD)))
    }

    /// Succeeds if a data node is ready and has a lease, and reads from a copy of its own, which must be in sync for that.
    async fn check_serves(&self, index: usize, id: &NodeId) -> Result<(), String> {
        let node = &self.observer.data_nodes[index];
        node.get_as::<Value>("/readyz").await?;
        if has_lease(node).await != Some(true) {
            return Err("no lease".to_owned());
        }
        let read = node.get(&format!("{}?consistency=stale", self.path_of_key())).await?;
        if read.status == 200 && read.header(SERVED_BY) == Some(id.as_str()) {
            Ok(())
        } else {
            Err(format!("{read:?}"))
        }
    }

    /// Waits until every copy is in sync, and every data node has a lease.
    async fn wait_until_whole(&self) -> Result<()> {
        let checked = until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || self.check_whole().await).await;
        checked.context("the cluster does not recover")
    }

    async fn check_whole(&self) -> Result<()> {
        let map = self.testbed.cluster.map().await?;
        let copies = map.replication_factor as usize;
        ensure!(
            map.shards.iter().all(|shard| shard.in_sync.len() == copies),
            "not in sync: {:?}",
            map.shards
        );
        for node in &self.observer.data_nodes {
            ensure!(has_lease(node).await == Some(true), "{node} has no lease");
        }
        Ok(())
    }

    /// Returns the highest resident memory that any control node has had.
    pub(super) fn peak_resident_bytes(&self) -> Result<u64> {
        let mut peak = 0;
        for n in 1..=CONTROL_NODES {
            peak = peak.max(machine::peak_resident_bytes(self.testbed.processes.pid(&format!("n{n}"))?)?);
        }
        Ok(peak)
    }
}

/// Watches the cluster during a flood.
struct Observer {
    control_nodes: Vec<NodeClient>,
    data_nodes: Vec<NodeClient>,
    is_secure: bool,
}

impl Observer {
    /// Returns the indices of the data nodes that reported no lease, apart from the `victim`. It asks the data nodes, because an
    /// overloaded leader delays its verdicts.
    async fn expired_leases(&self, victim: &Cell<Option<usize>>, is_over: &Cell<bool>) -> BTreeSet<usize> {
        let mut expired = BTreeSet::new();
        while !is_over.get() {
            sleep(OBSERVE_EVERY).await;
            for (index, node) in self.data_nodes.iter().enumerate() {
                let is_victim = || victim.get() == Some(index);
                if !is_victim() && has_lease(node).await != Some(true) && !is_victim() {
                    expired.insert(index);
                }
            }
        }
        expired
    }

    /// Returns how many requests the operators' and the cluster's classes have refused on all control nodes. A flood that entered
    /// one would fill it. Returns 0 in an open cluster, where any caller may do so.
    async fn refusals_in_higher_classes(&self) -> Result<f64> {
        if !self.is_secure {
            return Ok(0.0);
        }
        let mut refusals = 0.0;
        for node in &self.control_nodes {
            let scrape = async || node.get_as::<String>("/metrics").await;
            let metrics =
                until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, scrape).await.map_err(anyhow::Error::msg)?;
            for class in ["operator", "cluster"] {
                let series = format!(r#"class_refused_requests_total{{class="{class}"}}"#);
                refusals += value_of(&metrics, &series).with_context(|| format!("{node} has no {series}"))?;
            }
        }
        Ok(refusals)
    }

    /// Repeats an operator's requests at all control nodes. Returns the longest time, which is infinite if one failed.
    async fn slowest_operator_ms(&self, is_over: &Cell<bool>) -> f64 {
        let mut slowest_ms = 0.0;
        while !is_over.get() {
            let times_ms = join_all(self.control_nodes.iter().map(|node| self.operator_ms(node))).await;
            slowest_ms = times_ms.into_iter().fold(slowest_ms, f64::max);
            sleep(OBSERVE_EVERY).await;
        }
        slowest_ms
    }

    async fn operator_ms(&self, node: &NodeClient) -> f64 {
        // Each command of an operator opens a new connection.
        let send = async |method, path| {
            node.send(method, path, &[("connection", "close")], None).await?.ok::<Value>()
        };
        let attempt = async || {
            let health = send("GET", "/v1/health").await?;
            if health["leader"].is_null() {
                return Err(health.to_string());
            }
            // Only a secure cluster can tell an operator's write from those of the flood.
            if self.is_secure {
                send("POST", "/v1/rebalance/resume").await?;
            }
            Ok(())
        };
        let begun = Instant::now();
        match timeout(OPERATOR_TIMEOUT, until_ok(OPERATOR_TIMEOUT, POLL_INTERVAL, attempt)).await {
            Ok(Ok(())) => begun.elapsed().as_secs_f64() * 1e3,
            Ok(Err(_)) | Err(_) => f64::INFINITY,
        }
    }
}

/// Returns whether a data node has a lease, or `None` if it doesn't say.
async fn has_lease(node: &NodeClient) -> Option<bool> {
    let metrics: String = node.get_as("/metrics").await.ok()?;
    Some(value_of(&metrics, "node_has_lease")? > 0.0)
}

/// Returns the value of a series, whose name is given without the common prefix.
fn value_of(metrics: &str, series: &str) -> Option<f64> {
    let start = format!("ruvector_cluster_{series} ");
    metrics.lines().find_map(|line| line.strip_prefix(&start))?.parse().ok()
}

/// Returns whether the clients could connect, and got responses if they expect any. Otherwise the checks prove nothing.
fn has_arrived(kind: Kind, tally: &Tally) -> bool {
    let responses = tally.successes + tally.overloaded + tally.denied + tally.other_errors;
    tally.connections >= CONNECTIONS && (kind != Kind::Quick || responses > 0)
}

fn describe(tally: &Tally) -> String {
    format!(
        "{} connections got {} successes, {} refusals for overload, {} denials and {} other errors",
        format_count(tally.connections),
        format_count(tally.successes),
        format_count(tally.overloaded),
        format_count(tally.denied),
        format_count(tally.other_errors)
    )
}
