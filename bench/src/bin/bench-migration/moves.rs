//! Migrates primaries one at a time, each while a closed-loop writer writes to the moving shard.

use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Migration, MigrationKind, Phase, Shard};
use ruvector_cluster_witness::ledger::WriteResult;
use ruvector_cluster_witness::requests::{Kind, RequestLog, Sample};
use ruvector_cluster_witness::workload::{Pace, Workload};
use tokio::time::Instant;

use crate::client::DataClient;
use crate::cluster::{Cluster, holds};
use crate::keys::KeyIndex;
use crate::phases::{Entered, PhaseWatch};

/// One in this many migrations promotes an existing copy. The others transfer the shard.
const PROMOTE_IN: usize = 5;
/// How long the writer runs before and after the migration.
pub(crate) const AFTER: Duration = Duration::from_millis(150);

/// One migration.
#[derive(Clone, Debug)]
pub(crate) struct Moved {
    /// Its final row.
    pub(crate) migration: Migration,
    /// Whether it transferred the shard, as opposed to promoting a copy.
    pub(crate) is_move: bool,
    /// When it was requested, and when its end was observed.
    pub(crate) span: std::ops::Range<Instant>,
    /// From the last write that was acknowledged under the old epoch to the first under the new one, in milliseconds.
    pub(crate) pause_ms: f64,
    /// The writer's median latency, in milliseconds.
    pub(crate) usual_ms: f64,
    /// Bytes of the shard.
    pub(crate) bytes: u64,
    /// From the beginning of copying to its end, in milliseconds.
    pub(crate) transfer_ms: Option<u64>,
}

impl Moved {
    /// Whether it completed, as opposed to being aborted.
    pub(crate) fn is_done(&self) -> bool {
        self.migration.phase == Phase::Done
    }
}

/// A closed-loop writer of one key in a shard that moves or splits.
pub(crate) struct Writer {
    workload: Workload,
    /// Only this writer's acknowledged writes. The client's log has them too, and the failures.
    acknowledged: RequestLog,
}

impl Writer {
    pub(crate) fn start(client: DataClient, addr: String, key: KeyIndex) -> Self {
        let mut writer = Self { workload: Workload::default(), acknowledged: RequestLog::default() };
        let acknowledged = writer.acknowledged.clone();
        writer.workload.spawn(Pace::Unpaced, async move |mut turns| {
            while turns.next().await.is_some() {
                let Some(version) = client.keys().ledger.attempt_exclusive(&key) else { break };
                let sent = Instant::now();
                if let (WriteResult::Acknowledged, epoch) = client.write(&addr, key, version).await {
                    acknowledged.record_success(Sample { epoch, ..Sample::new(Kind::Write, sent) });
                }
            }
            Ok(())
        });
        writer
    }

    /// Returns the acknowledged writes, in order.
    pub(crate) async fn stop(self) -> Result<Vec<Sample>> {
        self.workload.stop().await?;
        Ok(self.acknowledged.samples(..))
    }
}

/// Moves primaries.
pub(crate) struct Mover<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) client: &'a DataClient,
    pub(crate) phases: &'a PhaseWatch,
    /// Addresses by name.
    pub(crate) nodes: &'a [(NodeId, String)],
}

impl Mover<'_> {
    /// Runs migration number `turn`, counted from 0.
    pub(crate) async fn one(&self, turn: usize, processes: &mut Processes) -> Result<Moved> {
        processes.check()?;
        let map = self.cluster.map().await?;
        let shard = ShardId(u32::try_from(turn % map.shards.len())?);
        let row = &map.shards[shard.0 as usize];
        let from = row.primary.clone().with_context(|| format!("shard {shard} has no primary"))?;
        let is_move = turn % PROMOTE_IN != PROMOTE_IN - 1;
        let mut fit = self.nodes.iter().filter(|(node, _)| {
            if is_move { !holds(row, node) } else { *node != from && row.in_sync.contains(node) }
        });
        let fits = fit.clone().count();
        let (to, _) = fit.nth(turn / PROMOTE_IN % fits.max(1)).context("no node can take the shard")?;
        let (via, addr) = &self
            .nodes
            .iter()
            .filter(|(node, _)| *node != from)
            .nth(turn % 3)
            .context("no node is left to send writes through")?;
        let kind = if is_move { "moves" } else { "is promoted" };
        self.client.log().set_activity(format!("shard {shard} {kind} from {from} to {to}"));
        let bytes = self.cluster.get::<Shard>(&format!("/v1/shards/{shard}")).await?.size_bytes.unwrap_or(0);
        let writer = Writer::start(self.client.clone(), addr.clone(), self.client.keys().moving(shard));
        tokio::time::sleep(AFTER).await;
        let began = Instant::now();
        let started = self.cluster.migrate(shard, to).await?;
        let ended = self.cluster.ended(&started).await?;
        let entered = self.phases.of(started.id).await;
        let end = Instant::now();
        tokio::time::sleep(AFTER).await;
        let acknowledged = writer.stop().await?;
        tracing::debug!(%shard, %from, %to, %via, ?entered, "a migration ended");
        let pause = pause(&acknowledged).context("no write was acknowledged under the new epoch")?;
        let is_kind = started.kind == if is_move { MigrationKind::Move } else { MigrationKind::Promote };
        anyhow::ensure!(is_kind, "the migration is not of the requested kind: {started:?}");
        Ok(Moved {
            migration: ended,
            is_move,
            span: began..end,
            pause_ms: pause.as_secs_f64() * 1e3,
            usual_ms: median_ms(&acknowledged),
            bytes,
            transfer_ms: transfer_ms(&entered),
        })
    }
}

fn find_phase(entered: &[Entered], phase: Phase) -> Option<&Entered> {
    entered.iter().find(|entered| entered.phase == phase)
}

/// The time between the last acknowledgement under one epoch and the first under the next.
pub(crate) fn pause(acknowledged: &[Sample]) -> Option<Duration> {
    let rises =
        |(one, next): &(Sample, Sample)| one.epoch.zip(next.epoch).is_some_and(|(one, next)| one < next);
    let (before, after) = acknowledged.windows(2).map(|pair| (pair[0], pair[1])).find(rises)?;
    Some(after.ended - before.ended)
}

pub(crate) fn latencies_ms(acknowledged: &[Sample]) -> Vec<f64> {
    acknowledged.iter().map(|write| write.latency().as_secs_f64() * 1e3).collect()
}

/// The median latency of the writes, in milliseconds.
pub(crate) fn median_ms(acknowledged: &[Sample]) -> f64 {
    Spread::of(latencies_ms(acknowledged)).p50
}

fn transfer_ms(entered: &[Entered]) -> Option<u64> {
    let began = find_phase(entered, Phase::Copying)?.observed_at;
    let ended = find_phase(entered, Phase::Admitting)?.observed_at;
    Some(((ended - began).as_millis() as u64).max(1))
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::Epoch;

    use super::*;

    #[test]
    fn pause_spans_the_epoch_change() {
        let start = Instant::now();
        let write = |(sent_ms, ended_ms, epoch)| {
            let [sent, ended] = [sent_ms, ended_ms].map(|ms| start + Duration::from_millis(ms));
            Sample { kind: Kind::Write, shard: None, epoch: Some(Epoch(epoch)), sent, ended }
        };
        let all = [(0, 10, 1), (10, 90, 1), (90, 95, 1), (95, 120, 2), (120, 200, 2)].map(write);
        assert_eq!(pause(&all), Some(Duration::from_millis(25)));
        assert_eq!(pause(&all[..3]), None);
    }
}
