//! Faults of the links between data nodes that stay while the cluster is checked.
//!
//! The control nodes and the clients reach every data node. Every data node, except one that is cut off from all its peers, must
//! stay ready throughout, and must serve every request that is sent [`GRACE`] or more after the fault began.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{join, join_all};
use ruvector_cluster_faults::links::Link;
use ruvector_cluster_witness::HistoryRecorder;
use ruvector_cluster_witness::vectors::VectorClient;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::outage::wait_for_baseline;
use super::{Faults, Kind};
use crate::cluster::{Cluster, POLL_INTERVAL};
use crate::dialect::{DIMENSIONS, DataClient};
use crate::points::Points;
use crate::probes::{Probe, Probes};
use crate::settings;

const READY: &str = "a data node stays ready while a link is broken";
const SERVED: &str = "no request fails after a link has been broken for 10 s";
/// The time that the cluster has to route around the fault.
pub(super) const GRACE: Duration = Duration::from_secs(10);
/// The range of the time for which the fault stays after that.
const CHECKED_MS: (u64, u64) = (3_000, 12_000);
const BATCH_PAUSE: Duration = Duration::from_millis(500);

impl Faults {
    /// Breaks links, checks the data nodes while they are broken, and heals them.
    pub(crate) async fn run_lasting(
        &mut self,
        cluster: &mut Cluster,
        points: &Points,
        kind: Kind,
    ) -> Result<()> {
        self.wait_for_splits(cluster).await;
        // A majority of each shard stays connected, so a minimum of 2 must fail no write.
        settings::set(cluster, "min_in_sync", json!(self.rng.between(1, 2))).await;
        let Some(baseline) = wait_for_baseline(cluster).await else { return Ok(()) };
        let (nodes, client) = (cluster.data_nodes()?, DataClient::new(cluster.config.dialect)?);
        let probes = Probes::start(nodes, &baseline.map, points, &self.rng);
        let mut checked: Vec<(String, String)> = nodes.names().into_iter().zip(nodes.addrs()).collect();
        cluster.log(&kind.name());
        if let Some(cut_off) = self.break_links(cluster, kind)? {
            checked.remove(cut_off);
        }
        *self.counts.entry(kind).or_default() += 1;
        let from = Instant::now() + GRACE;
        let until = from + self.duration_in(CHECKED_MS);
        let is_checked = |probe: &Probe| checked.iter().any(|(name, _)| *name == probe.gateway);
        let watch = async |(name, addr): &(String, String)| {
            let (ready, served) =
                join(stays_ready(&client.http, addr, until), serves_batches(&client, addr, from, until))
                    .await;
            for (rule, result) in [(READY, ready), (SERVED, served)] {
                if let Err(why) = result {
                    cluster.recorder.violation(rule, format!("{}: {name}: {why}", kind.name()));
                }
            }
        };
        join_all(checked.iter().map(watch)).await;
        // Healing would rescue a request that hangs. The clients' timeout bounds this wait.
        while !probes.all(|probe| !is_checked(probe) || probe.has_completed_since(until)) {
            sleep(POLL_INTERVAL).await;
        }
        let healed = Instant::now();
        cluster.heal()?;
        for probe in probes.finish().await?.iter().filter(|probe| is_checked(probe)) {
            self.served_with_broken_links += probe.served(from, healed);
            if let Some(why) = probe.first_failure(from, healed) {
                cluster.recorder.violation(SERVED, format!("{}: {probe}: {why}", kind.name()));
            }
        }
        settings::reset_minimum(cluster).await;
        cluster.recorder.recovered();
        Ok(())
    }

    /// Returns the node that is now cut off from all its peers, if there is one.
    fn break_links(&self, cluster: &Cluster, kind: Kind) -> Result<Option<usize>> {
        let nodes = cluster.data_nodes()?;
        let links = nodes.links.as_ref().context("the data nodes have no proxies")?;
        let mut peers: Vec<usize> = (0..nodes.names().len()).collect();
        let node = peers.remove(self.rng.between(0, peers.len() as u64 - 1) as usize);
        if kind != Kind::CutOffData {
            peers = Vec::from_iter(self.rng.pick(&peers).copied());
        }
        let link = match kind {
            Kind::LinkLossy => Link::Lossy,
            Kind::LinkMtu => Link::DropLarge,
            Kind::LinkOneWay => Link::NoRequests,
            _ if self.rng.per_mille(500) => Link::Cut,
            _ => Link::Drop,
        };
        // Lost packets in one direction stall the connections of both nodes. A firewall's rule stalls only those of one.
        let link = if kind == Kind::LinkOneWay && self.rng.per_mille(500) { Link::Drop } else { link };
        for peer in peers {
            links.set(node, peer, link);
            if kind != Kind::LinkOneWay {
                links.set(peer, node, link);
            }
        }
        Ok((kind == Kind::CutOffData).then_some(node))
    }
}

async fn stays_ready(client: &VectorClient, addr: &str, until: Instant) -> Result<(), String> {
    let began = Instant::now();
    while Instant::now() < until {
        let ready = client.get(addr, "/readyz").await;
        ready.map_err(|failure| format!("after {:.1?}: {}", began.elapsed(), failure.reason))?;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Sends writes and searches that, unlike the probes' requests, span shards and need several packets.
pub(super) async fn serves_batches(
    client: &DataClient,
    addr: &str,
    from: Instant,
    until: Instant,
) -> Result<(), String> {
    let (vector, text) = ([1.0; DIMENSIONS], "x".repeat(2_000));
    let point = |n| json!({ "id": format!("large-{n}"), "vector": vector, "metadata": { "text": text } });
    let points: Vec<Value> = (0..16).map(point).collect();
    loop {
        let sent = Instant::now();
        let (written, found) = join(client.write(addr, &points), client.search(addr, &vector, 100)).await;
        if sent >= from {
            written.map_err(|failure| format!("batch: {}", failure.reason))?;
            found.map_err(|failure| format!("search: {}", failure.reason))?;
        }
        if sent >= until {
            return Ok(());
        }
        sleep(BATCH_PAUSE).await;
    }
}
