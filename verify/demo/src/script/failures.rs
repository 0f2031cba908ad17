//! The steps that kill a data node, and all control nodes at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use ruvector_cluster_local::processes::CONTROL_NODES;
use ruvector_cluster_local::progress::{format_count, format_duration};
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{ClusterView, Node, NodeStatus};
use ruvector_cluster_witness::control::get;
use serde_json::Value;
use tokio::time::Instant;

use super::{Demo, point_of, wait_for_leader};
use crate::data::Nodes;
use crate::map::Map;
use crate::totals::{Gap, KINDS};

/// How long the outage of the control nodes lasts at least, after all leases have expired.
const WITHOUT_LEASES: Duration = Duration::from_secs(2);

impl Demo<'_> {
    /// Kills a primary. Its shards fail over at once, but the node is declared down only when its lease has expired.
    pub(super) async fn kill_a_vector_node(&mut self) -> Result<()> {
        self.wait_until_settled(6).await?;
        let victim = NodeId::new("d2")?;
        let path = format!("/v1/nodes/{victim}");
        let leads = async |control: &ControlClient| {
            let map = Map::read(control).await?;
            let led = map.led_by(&victim);
            Ok((!led.is_empty()).then_some(led))
        };
        let led = self.wait("d2 to become a primary", &leads).await?;
        let from = Instant::now();
        self.processes.kill(victim.as_str())?;
        self.progress.print(format!("killed {victim}, the primary of {} shards, with SIGKILL", led.len()));
        let moved = async |control: &ControlClient| {
            let map = Map::read(control).await?;
            Ok(map.led_by(&victim).is_empty().then_some(map))
        };
        let map = self.wait("the killed node's shards to fail over", moved).await?;
        let promoted = format_duration(from.elapsed());
        let killed = map.nodes().find(|node| *node.id == victim).context("the map lacks the killed node")?;
        ensure!(
            killed.status() != Some(NodeStatus::Down),
            "the failover waited until {victim} was declared down"
        );
        self.write_to_shards(&led, &map).await?;
        let to = Instant::now();
        let writable = format_duration(to - from);
        self.progress.print(format!(
            "in-sync replicas were promoted after {promoted}; all affected shards accept writes after {writable}"
        ));

        let is_down = async |control: &ControlClient| {
            let node: Node = get(control, &path).await?;
            Ok((node.status == NodeStatus::Down).then_some(()))
        };
        self.wait("the killed node to be declared down", is_down).await?;
        // The client's list of nodes lags by a few hundred ms.
        self.client.refresh(&self.control).await;
        self.gap = Some(Gap {
            from,
            to,
            killed: killed.addr().unwrap_or_default().to_owned(),
            noticed: Instant::now(),
        });
        self.progress.print_after(from, format!("the lease of {victim} expired, and it was declared down"));

        let started = Instant::now();
        self.processes.restart(victim.as_str())?;
        // Primary roles return only after a cooldown. Wait for them, so that their hand-overs don't overlap with the next step.
        self.wait("d2 to become a primary again", &leads).await?;
        self.wait_until_settled(6).await?;
        self.progress.print_after(
            started,
            format!("restarted {victim}; its copies are in sync, and it is a primary again after a cooldown"),
        );
        Ok(())
    }

    /// Rewrites one digit in each of `shards` with its current value, which requires the shard's primary to respond.
    async fn write_to_shards(&self, shards: &[ShardId], map: &Map) -> Result<()> {
        let writes = shards.iter().map(|shard| {
            let digit = self.digits.iter().find(|digit| map.digits().shard_of_key(&digit.id) == *shard);
            async move {
                match digit {
                    Some(digit) => self.client.write(0, &[point_of(digit)]).await,
                    None => Ok(()),
                }
            }
        });
        try_join_all(writes).await.map(|_| ())
    }

    /// Kills all control nodes for longer than a lease. No request may fail, and no shard may fail over afterwards.
    pub(super) async fn kill_all_control_nodes(&mut self) -> Result<()> {
        let view: ClusterView = get(&self.control, "/v1/cluster").await?;
        let lease = Duration::from_millis(view.lease_ms);
        let log = self.client.log().clone();
        let failed_before = log.failures().len();
        let names: Vec<String> = (1..=CONTROL_NODES).map(|n| format!("n{n}")).collect();
        names.iter().try_for_each(|name| self.processes.kill(name))?;
        let killed = Instant::now();
        self.progress.print(format!(
            "killed all {CONTROL_NODES} control nodes with SIGKILL; the data nodes' leases expire within {}",
            format_duration(lease)
        ));
        self.wait("the leases to expire", async |_| Ok((killed.elapsed() > lease).then_some(()))).await?;

        let at_expiry = KINDS.map(|kind| log.count(kind));
        let has_served = async |_: &ControlClient| {
            let failed = log.failures().split_off(failed_before);
            ensure!(failed.is_empty(), "{} requests failed, first: {}", failed.len(), failed[0].description);
            let served: [usize; 3] = std::array::from_fn(|n| log.count(KINDS[n]) - at_expiry[n]);
            let is_enough = killed.elapsed() > lease + WITHOUT_LEASES && !served.contains(&0);
            Ok(is_enough.then_some(served))
        };
        let served = self.wait("requests to succeed without control nodes", has_served).await?;
        let [reads, writes, searches] = served.map(format_count);
        self.progress.print(format!(
            "{} without control nodes, 0 failed requests; since the leases expired: {reads} reads, {writes} writes, {searches} searches",
            format_duration(killed.elapsed())
        ));
        self.restart_control_nodes(&names, view.revision).await
    }

    /// Ends the outage, and checks that no shard has failed over since the revision `before`.
    async fn restart_control_nodes(&mut self, names: &[String], before: Revision) -> Result<()> {
        let started = Instant::now();
        names.iter().try_for_each(|name| self.processes.restart(name))?;
        wait_for_leader(self.processes, &self.control, None).await?;
        // The time of the last heartbeat is not replicated, so it is null until the new leader receives one.
        let all_back = async |control: &ControlClient| {
            let nodes: Nodes = get(control, "/v1/nodes").await?;
            Ok(nodes.nodes.iter().all(|node| node.last_heartbeat.is_some()).then_some(()))
        };
        self.wait("a heartbeat from every data node", all_back).await?;
        self.wait_until_settled(6).await?;
        let failovers: Value =
            get(&self.control, &format!("/v1/events?kind=failover&since={before}")).await?;
        ensure!(failovers["events"].as_array().is_some_and(Vec::is_empty), "shards failed over: {failovers}");
        self.progress.print_after(
            started,
            "restarted the control nodes; all data nodes reconnected, with 0 failovers",
        );
        Ok(())
    }
}
