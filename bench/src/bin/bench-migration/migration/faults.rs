//! Injects two faults under load: kills a primary's node, and pauses one until its primaries have failed over.
//!
//! These faults test correctness, and the availability benchmark measures their duration. While a node is paused, clients keep
//! sending requests directly to it. They queue in its socket, and after it resumes it must not serve them as the deposed primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::ProgressLog;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_witness::control::shards_led_by;
use ruvector_cluster_witness::ledger::WriteResult;
use ruvector_cluster_witness::workload::{Pace, Workload};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::history::History;
use crate::client::DataClient;
use crate::cluster::Cluster;
use crate::load::Targets;
use crate::record::count_failures;

/// Number of clients whose operations form the history.
const CLIENTS: u32 = 6;
/// The delay before a failed write is retried.
const RETRY: Duration = Duration::from_millis(5);
/// The interval between requests to a paused node, per shard.
const PROBE: Duration = Duration::from_millis(100);
/// One in this many probe rounds writes. An abandoned write has an unknown outcome, and many of those on one key make the
/// linearizability search intractable.
const PROBE_WRITES_IN: usize = 10;
/// How long the load runs before and after a fault.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// Timeout for writes to resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);

/// The cluster and its clients.
pub(crate) struct Faults<'a> {
    pub(crate) progress: ProgressLog,
    pub(crate) cluster: &'a Cluster,
    pub(crate) client: &'a DataClient,
    pub(crate) targets: &'a Targets,
    pub(crate) history: &'a History,
    pub(crate) nodes: &'a [(NodeId, String)],
}

/// The measured effect of a fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultImpact {
    /// Requests that failed meanwhile.
    pub(crate) failed: usize,
    /// Requests sent to the node while it was paused.
    pub(crate) probes: usize,
}

impl Faults<'_> {
    /// Kills the node with the most primaries, and restarts it.
    pub(crate) async fn kill(&self, processes: &mut Processes) -> Result<FaultImpact> {
        let (victim, addr, led) = self.victim().await?;
        let clients = self.begin(&format!("{victim} is killed with SIGKILL"));
        tokio::time::sleep(QUIET_PERIOD).await;
        let from = Instant::now();
        processes.kill(victim.as_str())?;
        self.targets.remove(&addr);
        self.progress.print(format!("killed {victim}, the primary of {} shards, with SIGKILL", led.len()));
        self.wait_for_writes(&led).await?;
        tokio::time::sleep(QUIET_PERIOD).await;
        let to = Instant::now();
        processes.restart(victim.as_str())?;
        self.cluster.wait_until_healthy(processes, self.node_count()).await?;
        self.targets.add(&addr);
        clients.stop().await?;
        self.progress.print("all copies are in sync again");
        Ok(FaultImpact { failed: count_failures(self.client.log(), from, to), probes: 0 })
    }

    /// Pauses the node with the most primaries until they have failed over, then resumes it.
    pub(crate) async fn pause(&self, processes: &mut Processes) -> Result<FaultImpact> {
        let (victim, addr, led) = self.victim().await?;
        let clients = self.begin(&format!("{victim} is paused with SIGSTOP"));
        tokio::time::sleep(QUIET_PERIOD).await;
        let from = Instant::now();
        let paused = Instant::now();
        processes.pause(victim.as_str())?;
        self.targets.remove(&addr);
        self.progress.print(format!("paused {victim}, the primary of {} shards, with SIGSTOP", led.len()));
        let (probing, probes) = self.start_probes(&addr, &led);
        let resumed = self.wait_for_writes(&led).await;
        tokio::time::sleep(QUIET_PERIOD).await;
        // Resume the node before checking for errors, so that it is never left paused.
        processes.resume(victim.as_str())?;
        resumed?;
        self.progress.print_after(paused, format!("resumed {victim}"));
        tokio::time::sleep(QUIET_PERIOD).await;
        probing.stop().await?;
        let probes = probes.load(Ordering::Relaxed);
        let to = Instant::now();
        self.cluster.wait_until_healthy(processes, self.node_count()).await?;
        self.targets.add(&addr);
        clients.stop().await?;
        self.progress.print("all copies are in sync again");
        Ok(FaultImpact { failed: count_failures(self.client.log(), from, to), probes })
    }

    fn node_count(&self) -> u16 {
        u16::try_from(self.nodes.len()).unwrap_or(u16::MAX)
    }

    fn begin(&self, what: &str) -> Workload {
        self.client.log().set_activity(what);
        self.history.start_clients(CLIENTS, self.client, self.targets)
    }

    async fn victim(&self) -> Result<(NodeId, String, Vec<ShardId>)> {
        let map = self.cluster.map().await?;
        let leads = |node: &NodeId| shards_led_by(&map, node);
        let (node, addr) = self.nodes.iter().max_by_key(|(node, _)| leads(node).len()).context("no nodes")?;
        let led = leads(node);
        ensure!(!led.is_empty(), "{node} is not the primary of any shard");
        Ok((node.clone(), addr.clone(), led))
    }

    /// Waits until each of `shards` has acknowledged a write.
    async fn wait_for_writes(&self, shards: &[ShardId]) -> Result<()> {
        let mut writers = JoinSet::new();
        for shard in shards {
            let (client, targets) = (self.client.clone(), self.targets.clone());
            let (history, process) = (self.history.clone(), self.history.process());
            let key = client.keys().history_keys(*shard).start;
            writers.spawn(async move {
                while history.write(&client, process, &targets.any(), key).await != WriteResult::Acknowledged
                {
                    tokio::time::sleep(RETRY).await;
                }
            });
        }
        let all = tokio::time::timeout(RESUME_TIMEOUT, writers.join_all()).await;
        all.context("writes to a shard did not resume")?;
        Ok(())
    }

    /// Sends reads and writes for the shards directly to the node, and counts them. Stopping the workload waits until all have
    /// completed or timed out.
    fn start_probes(&self, addr: &str, led: &[ShardId]) -> (Workload, Arc<AtomicUsize>) {
        let (client, history) = (self.client.clone(), self.history.clone());
        let (addr, led) = (addr.to_owned(), led.to_vec());
        let (mut workload, count) = (Workload::default(), Arc::new(AtomicUsize::new(0)));
        let sent = count.clone();
        workload.spawn(Pace::Unpaced, async move |mut turns| {
            let mut probes = JoinSet::new();
            while let Some(round) = turns.next().await {
                for shard in &led {
                    // The first key belongs to the writer that waits for writes to resume.
                    let keys = client.keys().history_keys(*shard).skip(1);
                    let key = keys.clone().nth(round % keys.len()).unwrap_or_default();
                    let (client, history, addr) = (client.clone(), history.clone(), addr.clone());
                    let process = history.process();
                    sent.fetch_add(1, Ordering::Relaxed);
                    probes.spawn(async move {
                        if round % PROBE_WRITES_IN == 0 {
                            history.write(&client, process, &addr, key).await;
                        } else {
                            history.read(&client, process, &addr, key).await;
                        }
                    });
                }
                tokio::time::sleep(PROBE).await;
            }
            probes.join_all().await;
            Ok(())
        });
        (workload, count)
    }
}
