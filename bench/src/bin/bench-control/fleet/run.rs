//! One control cluster under one fleet: causes an event, waits until it has ended, and returns what it cost.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use ruvector_cluster_bench::machine;
use ruvector_cluster_faults::slowness::{Slowness, Target};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::{FullShardMap, NodeStatus};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::host::TRANSFER;
use super::nodes::{Fleet, RACKS, ZONES};
use super::{Event, Options};
use crate::client::{Client, until};
use crate::clusters::{self, Cluster};

/// How long the leader counts a lease with the default failure timeout.
pub(super) const LEASE: Duration = Duration::from_millis(4_200);
/// An event has ended once no node has received anything for this long.
const QUIET_FOR: Duration = Duration::from_millis(1_500);
/// A real node reports a peer after this much silence.
const NOTICED_AFTER: Duration = Duration::from_secs(1);
const STARVED_FOR: Duration = Duration::from_secs(20);
/// How long a steady state is measured.
pub(super) const STEADY_FOR: Duration = Duration::from_secs(15);
const QUERY_EVERY: Duration = Duration::from_millis(20);
/// Real data nodes have their own CPUs. The simulator's few threads would get a fifth of those that they share with the control
/// nodes.
const NICENESS: u8 = 4;
/// Further lost primary roles all count as failovers.
const MAX_LOOKUPS: usize = 500;

/// What an event cost.
pub(super) struct Outcome {
    pub(super) event: Event,
    /// The time until the last activity. It counts from the end of the lost nodes' leases, or of the starvation.
    /// `None` if the event did not end within the limit.
    pub(super) quiet_after_s: Option<f64>,
    pub(super) refused_leases: u64,
    pub(super) lost_primaries: u64,
    pub(super) elections: u64,
    pub(super) slowest_query: Duration,
    pub(super) map_bytes_per_node: f64,
    pub(super) map_loads: u64,
    pub(super) lag: Duration,
}

/// What the leader uses in a steady state.
pub(super) struct Usage {
    pub(super) cores: f64,
    pub(super) resident_bytes: u64,
    pub(super) scrape: Duration,
}

pub(super) struct Run<'a> {
    processes: &'a mut Processes,
    client: Client,
    cluster: Cluster,
    fleet: Fleet,
    shards: usize,
    limit: Duration,
}

impl<'a> Run<'a> {
    /// Starts `size` control nodes of `program`. The data nodes start with [`Event::Start`].
    pub(super) async fn begin(
        processes: &'a mut Processes,
        program: &Path,
        size: u16,
        options: &Options,
        failure_timeout: &str,
    ) -> Result<Self> {
        let client = Client::new()?;
        let shards = options.shards.to_string();
        let flags = [
            "--num-shards",
            &shards,
            "--replication-factor",
            "3",
            "--gossip",
            "off",
            "--failure-timeout",
            failure_timeout,
        ]
        .map(str::to_owned);
        let cluster = clusters::start_sized(&client, processes, 0, (size, NICENESS), program, &flags).await?;
        let addrs = cluster.urls.iter().map(|url| url.replace("http://", "")).collect();
        let fleet = Fleet::new(options.nodes, addrs)?;
        let limit = Duration::from_secs(options.limit);
        let run = Self { processes, client, cluster, fleet, shards: options.shards, limit };
        // A rebuild would overlap the next event.
        until("the bootstrap", async || run.set_down_grace(Duration::from_secs(86_400)).await).await?;
        Ok(run)
    }

    pub(super) fn end(self) -> Result<()> {
        drop(self.fleet);
        self.cluster.kill(self.processes)
    }

    async fn set_down_grace(&self, grace: Duration) -> Result<u64> {
        let url = format!("{}/v1/rebalance/policy", self.cluster.urls[0]);
        let mut policy = self.client.call(Method::GET, &url, None).await?;
        policy["down_grace_ms"] = json!(grace.as_millis() as u64);
        self.client.call(Method::PUT, &url, Some(&policy)).await?;
        policy["max_migrations"].as_u64().context("the policy has no max_migrations")
    }

    pub(super) fn install_gently(&self) {
        self.fleet.tally.installs_gently.store(true, Relaxed);
    }

    pub(super) fn set_serving(&self, is_serving: bool) {
        self.fleet.tally.is_serving.store(is_serving, Relaxed);
    }

    pub(super) async fn measure(&mut self, event: Event) -> Result<Outcome> {
        let tally = self.fleet.tally.clone();
        self.cluster.update_leader(&self.client).await?;
        let term = clusters::term(&self.client, &self.cluster).await?;
        for count in [&tally.map_bytes, &tally.map_loads, &tally.lag_ms] {
            count.take();
        }
        let slowest_query = Arc::new(Mutex::new(Duration::ZERO));
        let querying = query_ownership(self.client.clone(), self.cluster.urls.clone(), slowest_query.clone());
        let querying = AbortOnDropHandle::new(tokio::spawn(querying));
        tally.note_activity();
        let since = self.cause(event).await?;
        let quiet_at = self.wait_until_quiet(since).await?;
        drop(querying);
        if event == Event::Leader {
            self.processes.restart(&self.cluster.names[0])?;
        }
        self.cluster.update_leader(&self.client).await?;
        let slowest_query = *slowest_query.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Outcome {
            event,
            quiet_after_s: quiet_at.map(|at| at.duration_since(since).as_secs_f64()),
            // These include what happened between the events.
            refused_leases: tally.refused_leases.take(),
            lost_primaries: self.count_failovers().await?,
            elections: clusters::term(&self.client, &self.cluster).await? - term,
            slowest_query,
            map_bytes_per_node: tally.map_bytes.get() as f64 / self.fleet.running.len() as f64,
            map_loads: tally.map_loads.get(),
            lag: Duration::from_millis(tally.lag_ms.get()),
        })
    }

    /// Counts the primary roles that running nodes have lost since the last call, apart from planned handovers. One of those may
    /// end before its source has seen it.
    async fn count_failovers(&self) -> Result<u64> {
        let lost = std::mem::take(
            &mut *self.fleet.tally.lost_primaries.lock().unwrap_or_else(PoisonError::into_inner),
        );
        let mut failovers = lost.len();
        for (node, shard) in lost.iter().take(MAX_LOOKUPS) {
            let url = format!("{}/v1/migrations?shard={shard}", self.cluster.urls[0]);
            let listed = self.client.call(Method::GET, &url, None).await?;
            let mut migrations = listed["migrations"].as_array().into_iter().flatten();
            failovers -=
                usize::from(migrations.any(|one| one["from"] == node.as_str() && one["phase"] == "done"));
        }
        Ok(failovers as u64)
    }

    /// Causes the event. Returns the time from which its end is counted.
    async fn cause(&mut self, event: Event) -> Result<Instant> {
        let began = Instant::now();
        match event {
            Event::Start | Event::Restart => self.fleet.start_all()?,
            Event::Idle => sleep(LEASE).await,
            Event::Leader => {
                self.processes.kill(&self.cluster.names[0])?;
                // A verdict of the new leader would come after one lease.
                sleep(LEASE + QUIET_FOR).await;
            }
            Event::Starved => {
                let pid = self.processes.pid(&self.cluster.names[0])?;
                let leader = Target { name: "", index: 0, pid, links: None, stalls: None };
                let _starvation = leader.slow_down(Slowness::Cpu)?;
                sleep(STARVED_FOR).await;
                return Ok(Instant::now());
            }
            Event::Rack => return self.lose(|number| number % RACKS == RACKS - 1).await,
            Event::Zone => return self.lose(|number| number % RACKS % ZONES == ZONES - 1).await,
        }
        Ok(began)
    }

    /// Kills nodes. Returns when the last of their leases ends.
    async fn lose(&mut self, is_lost: impl Fn(usize) -> bool) -> Result<Instant> {
        let lost = self.fleet.kill(is_lost)?;
        let leases_end = Instant::now() + LEASE;
        sleep(NOTICED_AFTER).await;
        self.fleet.notice_silence(&lost);
        Ok(leases_end)
    }

    /// Waits until all shards are served, and all running nodes have the final map. Returns the time of the last activity, or
    /// `None` at the limit.
    async fn wait_until_quiet(&self, since: Instant) -> Result<Option<Instant>> {
        while Instant::now() < since + self.limit {
            sleep(Duration::from_millis(100)).await;
            let active_at = self.fleet.tally.last_activity();
            if active_at.elapsed() >= QUIET_FOR && self.is_settled() && self.has_final_map().await? {
                return Ok(Some(active_at));
            }
        }
        Ok(None)
    }

    /// Returns whether all running nodes have leases, all lost ones are down, and each shard has a primary with nothing to do.
    fn is_settled(&self) -> bool {
        let hosts = || self.fleet.running.values().map(|node| &node.host);
        let Some(map) = self.fleet.running[&Fleet::WITNESS].map.get() else { return false };
        let down = map.nodes().filter(|node| node.status() == Some(NodeStatus::Down)).count();
        down == self.fleet.lost_count()
            && hosts().all(|host| host.lease.runs())
            && hosts().map(|host| host.settled_primaries()).sum::<usize>() == self.shards
    }

    async fn has_final_map(&self) -> Result<bool> {
        let Some(followed) = self.fleet.running[&Fleet::WITNESS].map.get() else { return Ok(false) };
        let mut maps = self.fleet.running.values().map(|node| node.map.version());
        if !maps.all(|version| version == Some(followed.version())) {
            return Ok(false);
        }
        // The first control node may be the killed leader.
        let url = self.cluster.urls.last().context("there is no control node")?;
        let fetched = self.client.bytes(&format!("{url}/v1/map"), "identity").await?;
        let fetched = CompactMap::from_full(FullShardMap::from_json(&fetched)?);
        if fetched.revision != followed.revision {
            return Ok(false);
        }
        ensure!(fetched.to_full() == followed.to_full(), "a followed map differs from the control nodes'");
        Ok(true)
    }

    /// Measures the leader while the nodes serve requests, or while they don't.
    pub(super) async fn usage(&mut self, is_serving: bool, duration: Duration) -> Result<Usage> {
        self.set_serving(is_serving);
        sleep(2 * QUIET_FOR).await;
        let pid = self.processes.pid(&self.cluster.names[0])?;
        let cpu_before = machine::cpu_time(pid)?;
        sleep(duration).await;
        let cores = (machine::cpu_time(pid)? - cpu_before).div_duration_f64(duration);
        let resident_bytes = machine::resident_bytes(pid)?;
        let began = Instant::now();
        self.client.text(&format!("{}/metrics", self.cluster.urls[0])).await?;
        Ok(Usage { cores, resident_bytes, scrape: began.elapsed() })
    }

    /// Loses one node. Returns the rate at which its copies are rebuilt, as a share of what the policy's slots allow.
    pub(super) async fn rebuild_rate(&mut self) -> Result<f64> {
        let slots = self.set_down_grace(Duration::ZERO).await?;
        let tally = self.fleet.tally.clone();
        tally.transfers.take();
        self.lose(|number| number == Fleet::WITNESS + 1).await?;
        let began = Instant::now();
        while tally.transfers.get() == 0 && began.elapsed() < self.limit {
            sleep(Duration::from_millis(10)).await;
        }
        tally.transfers.take();
        sleep(STEADY_FOR).await;
        Ok(tally.transfers.get() as f64 / (slots as f64 * STEADY_FOR.div_duration_f64(TRANSFER)))
    }
}

/// Asks the control nodes in turn who owns a key, and records the longest time until one has said so.
async fn query_ownership(client: Client, urls: Vec<String>, slowest: Arc<Mutex<Duration>>) {
    let mut began = Instant::now();
    for url in urls.iter().cycle() {
        let responded = client.text(&format!("{url}/v1/route?key=k")).await.is_ok();
        {
            let mut slowest = slowest.lock().unwrap_or_else(PoisonError::into_inner);
            *slowest = began.elapsed().max(*slowest);
        }
        if responded {
            sleep(QUERY_EVERY).await;
            began = Instant::now();
        }
    }
}
