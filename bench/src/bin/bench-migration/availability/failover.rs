//! Measures the time from a signal to a data node until the node's shards acknowledge a write that started after the signal.
//!
//! Each round starts a new cluster, because a node that has failed gets no primaries during a cooldown that grows with each
//! failure. A round probes a random sample of the node's shards, because probes to all of them would overload a small machine.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rand::seq::IteratorRandom;
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_witness::control::shards_led_by;
use ruvector_cluster_witness::ledger::WriteResult;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use super::Run;
use crate::finding::Finding;
use crate::load::{self, Mix, Rate};
use crate::testbed::Testbed;

/// The rate of the background writes, over all shards.
const LIGHT_LOAD: Rate = Rate(100);
/// The number of shards that a round probes for each of the node's two roles.
const PROBED_SHARDS: usize = 4;
/// The interval between two probes of one shard, which is the resolution of the measurement.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for writes to resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// The signal that the data node gets.
#[derive(Clone, Copy, Debug)]
pub(super) enum Signal {
    Kill,
    Stop,
}

pub(super) async fn measure(run: &mut Run<'_>, signal: Signal) -> Result<Vec<Finding>> {
    let (name, limit_ms) = match signal {
        Signal::Kill => ("SIGKILL", 300.0),
        Signal::Stop => ("SIGSTOP", 1_500.0),
    };
    let (mut as_primary, mut as_replica) = (Vec::new(), Vec::new());
    for round in 0..run.options.rounds {
        let (primary_ms, replica_ms) = measure_round(run.start_testbed().await?, round, signal).await?;
        run.progress.print(format!(
            "{name}, round {}: as primary {primary_ms:.0?} ms, as replica {replica_ms:.0?} ms",
            round + 1
        ));
        as_primary.extend(primary_ms);
        as_replica.extend(replica_ms);
    }
    let finding = |(role, times_ms)| {
        let Spread { count, p50, max, .. } = Spread::of(times_ms);
        let measured = format!("median {p50:.0} ms, max {max:.0} ms ({count} shards)");
        Finding::new(format!("{name} of a {role}: time until a write"), measured)
            .require(format!("median under {limit_ms} ms"), p50 < limit_ms)
    };
    Ok([("primary", as_primary), ("replica", as_replica)].map(finding).into())
}

/// Signals one node. Returns the milliseconds for the shards where it was the primary, and for those where it was a replica.
async fn measure_round(testbed: Testbed<'_>, round: usize, signal: Signal) -> Result<(Vec<f64>, Vec<f64>)> {
    let (victim, addr) = &testbed.nodes[round % testbed.nodes.len()];
    // A request that is sent to the failed node measures only the client's timeout.
    testbed.targets.remove(addr);
    let mut running =
        load::start(testbed.client.clone(), testbed.targets.clone(), Mix::ONLY_WRITES, LIGHT_LOAD);
    // The random delay spreads the signals over the heartbeat interval of 1 s.
    let delay_ms = rand::rng().random_range(1_000..2_000);
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    let map = testbed.cluster.map().await?;
    let replicated = (0..).map(ShardId).zip(&map.shards).filter_map(|(id, shard)| {
        (shard.primary.as_ref() != Some(victim) && shard.in_sync.contains(victim)).then_some(id)
    });
    let replicated = replicated.sample(&mut rand::rng(), PROBED_SHARDS);
    let led = shards_led_by(&map, victim).into_iter().sample(&mut rand::rng(), PROBED_SHARDS);
    ensure!(!led.is_empty() && !replicated.is_empty(), "{victim} is not both a primary and a replica");

    let signalled = Instant::now();
    match signal {
        Signal::Kill => testbed.processes.kill(victim.as_str())?,
        Signal::Stop => testbed.processes.pause(victim.as_str())?,
    }
    let probe_all = |shards: Vec<ShardId>| {
        futures::future::join_all(shards.into_iter().map(|shard| probe(&testbed, shard, signalled)))
    };
    let both = futures::future::join(probe_all(led), probe_all(replicated));
    let times_ms = tokio::time::timeout(RESUME_TIMEOUT, both).await;
    if let Signal::Stop = signal {
        // A paused process would ignore the SIGTERM at the end of the run.
        testbed.processes.kill(victim.as_str())?;
    }
    running.check()?;
    testbed.processes.check()?;
    times_ms.with_context(|| format!("a shard of {victim} took no write for {RESUME_TIMEOUT:?}"))
}

/// Starts a write to `shard` at each interval, without waiting for earlier writes, which may hang at a paused node. Returns the
/// milliseconds from `signalled` to the first acknowledgement.
pub(super) async fn probe(testbed: &Testbed<'_>, shard: ShardId, signalled: Instant) -> f64 {
    // The first write waits one interval, because SIGSTOP does not stop all threads at once.
    let mut ticks = tokio::time::interval_at(signalled + PROBE_INTERVAL, PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let key = testbed.client.keys().moving(shard);
    let mut writes = JoinSet::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let (client, addr) = (testbed.client.clone(), testbed.targets.any());
                writes.spawn(async move { client.write(&addr, key, client.keys().ledger.attempt(&key)).await.0 });
            }
            Some(outcome) = writes.join_next() => {
                if matches!(outcome, Ok(WriteResult::Acknowledged)) {
                    return signalled.elapsed().as_secs_f64() * 1e3;
                }
            }
        }
    }
}
