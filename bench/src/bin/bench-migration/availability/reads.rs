//! Measures the throughput of linearizable reads, and how stale reads of one shard are distributed over its copies.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_local::progress::format_count;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use tokio::time::Instant;

use super::{Run, VECTORS};
use crate::client::Consistency;
use crate::cluster::holds;
use crate::finding::Finding;
use crate::keys::KeyIndex;
use crate::load::closed_loop;
use crate::testbed::Testbed;

/// The number of clients, each with one request in flight.
const CLIENTS: usize = 64;
/// An untimed load of this duration opens the connections.
pub(super) const WARM_UP: Duration = Duration::from_secs(1);
/// Each of the three copies must serve this percentage of the stale reads, which is about half of an even share.
const MIN_SHARE_PERCENT: usize = 15;
/// The shard that gets the stale reads.
const HOT_SHARD: ShardId = ShardId(0);

/// Reads keys of all shards. Each read goes directly to the primary, as with a routing client.
pub(super) async fn reads_per_s(testbed: &Testbed<'_>, duration: Duration) -> Result<f64> {
    let (map, keys) = (testbed.cluster.map().await?, testbed.client.keys());
    let route = |choice| {
        let key = keys.read_only(choice);
        let primary = map.shards[keys.shard(key).0 as usize].primary.as_ref();
        let node = testbed.nodes.iter().find(|(node, _)| Some(node) == primary);
        Ok((node.context("a shard has no primary")?.1.clone(), key))
    };
    let reads = (0..keys.count()).map(route).collect::<Result<Vec<_>>>()?;
    read_repeatedly(testbed, reads.clone(), Consistency::Linearizable, WARM_UP).await?;
    let began = Instant::now();
    let count = read_repeatedly(testbed, reads, Consistency::Linearizable, duration).await?.len();
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

/// Sends stale reads of one shard, first to all nodes in turn, and then only to the node without a copy.
pub(super) async fn measure_stale(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let duration = Duration::from_secs(run.options.seconds);
    let testbed = run.start_testbed().await?;
    testbed.cluster.disable_balancing().await?;
    let (map, keys) = (testbed.cluster.map().await?, testbed.client.keys());
    let shard = &map.shards[HOT_SHARD.0 as usize];
    ensure!(shard.in_sync.len() == 3, "shard {HOT_SHARD} does not have 3 in-sync copies: {shard:?}");
    let all: Vec<_> = testbed.nodes.iter().collect();
    let without_copy: Vec<_> = testbed.nodes.iter().filter(|(node, _)| !holds(shard, node)).collect();
    ensure!(!without_copy.is_empty(), "every node has a copy of shard {HOT_SHARD}");
    let mut findings = Vec::new();
    for (sent, nodes) in [("sent to all nodes", all), ("through a node without a copy", without_copy)] {
        let hot_keys = (keys.moving(HOT_SHARD)..).take(VECTORS);
        let reads = hot_keys.flat_map(|key| nodes.iter().map(move |(_, addr)| (addr.clone(), key))).collect();
        let served_by = read_repeatedly(&testbed, reads, Consistency::Stale, duration).await?;
        findings.push(shares(format!("stale reads of one shard, {sent}"), &served_by, &shard.in_sync));
    }
    Ok(findings)
}

/// Cycles through `reads`, each an address and a key. Returns the node that served each read, and fails if a read does.
async fn read_repeatedly(
    testbed: &Testbed<'_>,
    reads: Vec<(String, KeyIndex)>,
    consistency: Consistency,
    duration: Duration,
) -> Result<Vec<Option<String>>> {
    let client = testbed.client.clone();
    let read = move |turn| {
        let (client, (addr, key)) = (client.clone(), reads[turn as usize % reads.len()].clone());
        async move { client.read_unrecorded(&addr, key, consistency).await }
    };
    closed_loop(CLIENTS, duration, read).await.into_iter().collect()
}

/// Reports the share of the reads that each node served, and requires a minimum of each of `copies`.
fn shares(what: String, served_by: &[Option<String>], copies: &[NodeId]) -> Finding {
    let mut counts: BTreeMap<&str, usize> = copies.iter().map(|copy| (copy.as_str(), 0)).collect();
    for node in served_by {
        *counts.entry(node.as_deref().unwrap_or("no x-served-by header")).or_default() += 1;
    }
    let percent = |count: usize| count * 100 / served_by.len().max(1);
    let is_spread = copies.iter().all(|copy| percent(counts[copy.as_str()]) >= MIN_SHARE_PERCENT);
    let shares: Vec<String> =
        counts.iter().map(|(node, count)| format!("{node} {}%", percent(*count))).collect();
    Finding::new(what, format!("{} of {} reads", shares.join(", "), format_count(served_by.len())))
        .require(format!("at least {MIN_SHARE_PERCENT}% at each copy"), is_spread)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Verdict;

    #[test]
    fn every_copy_must_serve_a_share_of_the_stale_reads() {
        let copies = ["d1", "d2", "d3"].map(|name| NodeId::new(name).unwrap());
        let verdict = |names: &[&str]| {
            let served_by: Vec<_> = names.iter().map(|name| Some((*name).to_owned())).collect();
            shares(String::new(), &served_by, &copies).verdict()
        };
        assert_eq!(verdict(&["d1", "d1", "d2", "d3"]), Some(Verdict::Holds));
        assert_eq!(verdict(&["d1", "d2", "d4"]), Some(Verdict::Missed));
        assert_eq!(verdict(&[]), Some(Verdict::Missed));
    }
}
