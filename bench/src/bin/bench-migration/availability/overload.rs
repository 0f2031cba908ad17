//! Sends far more requests than the machine can serve, without any fault. Slow nodes must not be mistaken for failed ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use rand::RngExt;
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_local::progress::{format_count, format_duration};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{ShardMap, WatchChange, WatchEvent};
use ruvector_cluster_witness::requests::{Kind, RequestLog};
use tokio_util::task::AbortOnDropHandle;

use super::slow_watch::watch_during;
use super::{Run, TWO_LEASES};
use crate::client::DataClient;
use crate::cluster::Cluster;
use crate::finding::Finding;
use crate::load::{Mix, closed_loop};
use crate::record::latency_spread;

/// The number of clients, each with one request in flight.
const CLIENTS: usize = 2_048;
/// 40% writes, 10% searches and 50% reads.
const MIX: Mix = Mix { writes: 160, searches: 40 };
/// A p99 latency of this many milliseconds shows an overload even if no node rejects a request.
const OVERLOADED_P99_MS: f64 = 1_000.0;

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let duration = run.options.duration;
    let testbed = run.start_testbed().await?;
    let map = testbed.cluster.map().await?;
    let (drops, _watch) = count_in_sync_drops(&testbed.cluster, &map);
    let (client, targets) = (testbed.client.clone(), testbed.targets.clone());
    let event = format!("overload for {}", format_duration(duration));
    testbed.progress.print(format!("starting the {event}, from {} clients", format_count(CLIENTS)));
    let overload = async {
        closed_loop(CLIENTS, duration, move |turn| request(client.clone(), targets.any(), MIX.kind_of(turn)))
            .await;
        tokio::time::sleep(TWO_LEASES).await;
    };
    let judged = watch_during(&testbed, overload).await;
    testbed.processes.check()?;
    let log = testbed.client.log();
    Ok(vec![
        Finding::zero(format!("{event}: failovers"), testbed.cluster.failovers_since(map.revision).await?),
        Finding::new(format!("{event}: copies dropped from in-sync sets"), drops.load(Ordering::Relaxed)),
        Finding::zero(
            format!("{event}: wrong results"),
            log.wrong_results(&[Kind::Read, Kind::Search]).len(),
        ),
        judged.none_set_aside(&event),
        evidence(format!("{event}: requests"), log),
    ])
}

/// Sends one request. Writes to one key may overlap, so reads go only to the keys that never change.
pub(super) async fn request(client: DataClient, target: String, kind: Kind) {
    let (keys, choice) = (client.keys(), rand::rng().random_range(0..1_usize << 40));
    match kind {
        Kind::Read => client.read(&target, keys.read_only(choice)).await,
        Kind::Search => client.search(&target, keys.read_only(choice)).await,
        Kind::Write => {
            let key = keys.live(choice);
            client.write(&target, key, keys.ledger.attempt(&key)).await;
        }
    }
}

/// Requires that the cluster was overloaded, because the absence of failovers proves nothing otherwise.
fn evidence(what: String, log: &RequestLog) -> Finding {
    let Spread { count, p50, p99, .. } = latency_spread(log.samples(..).iter());
    let failures = log.failures();
    let rejected =
        failures.iter().filter(|failure| failure.description.contains("429 Too Many Requests")).count();
    let [served, with_429, otherwise] = [count, rejected, failures.len() - rejected].map(format_count);
    let measured = format!(
        "{served} served (p50 {p50:.0} ms, p99 {p99:.0} ms), {with_429} got 429, {otherwise} failed otherwise"
    );
    Finding::new(what, measured).require(
        format!("a 429, or p99 over {OVERLOADED_P99_MS} ms"),
        rejected > 0 || p99 > OVERLOADED_P99_MS,
    )
}

/// Counts the copies that leave an in-sync set but remain replicas or learners, until the returned task is dropped. The event
/// log does not record these, so this follows the watch.
fn count_in_sync_drops(cluster: &Cluster, map: &ShardMap) -> (Arc<AtomicUsize>, AbortOnDropHandle<()>) {
    let mut in_sync: BTreeMap<ShardId, Vec<NodeId>> =
        (0..).map(ShardId).zip(map.shards.iter().map(|shard| shard.in_sync.clone())).collect();
    let drops = Arc::new(AtomicUsize::new(0));
    let counter = drops.clone();
    let on_event = move |event: WatchEvent| {
        for change in event.changes {
            if let WatchChange::Shard(shard) = change {
                let before = in_sync.insert(shard.id, shard.in_sync.clone()).unwrap_or_default();
                let assigned = shard.replicas.iter().chain(&shard.learners);
                let dropped = assigned.filter(|node| before.contains(node) && !shard.in_sync.contains(node));
                counter.fetch_add(dropped.count(), Ordering::Relaxed);
            }
        }
    };
    (drops, cluster.follow_changes(map.revision, on_event))
}
