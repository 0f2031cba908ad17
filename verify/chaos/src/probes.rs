//! Clients that measure which requests the data nodes serve during an outage of the control nodes.
//!
//! A data node holds a request for an unavailable shard for 10 s, so a client that picks shards at random is soon blocked. A
//! *probe* therefore repeats only one kind of request, for one shard, at one data node. Its requests also enter the history, where
//! the checkers verify their results.

use std::fmt;

use anyhow::Result;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_witness::SharedRng;
use ruvector_cluster_witness::requests::{FailedAttempt, Kind, RequestLog, Sample};
use ruvector_cluster_witness::workload::{Pace, Workload};
use tokio::time::Instant;

use crate::cluster::SHARDS;
use crate::keys::keys_in;
use crate::points::Points;
use crate::vectors::VectorNodes;

/// The process number of the first probe in the history. The other clients have lower numbers.
const FIRST_PROCESS: u32 = 100;
/// The range of a probe's pause between two requests. 64 probes then send up to 160 requests a second.
const PAUSE_MS: (u64, u64) = (200, 600);

/// One probe, with its completed requests.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    /// The data node that receives the requests.
    pub(crate) gateway: String,
    pub(crate) shard: ShardId,
    pub(crate) kind: Kind,
    pub(crate) log: RequestLog,
}

impl Probe {
    /// Counts the successful requests that were sent and completed between `from` and `to`.
    pub(crate) fn served(&self, from: Instant, to: Instant) -> usize {
        self.log.samples(from..).iter().filter(|sample| sample.ended <= to).count()
    }

    /// Describes the first failed request that was sent and completed between `from` and `to`.
    pub(crate) fn first_failure(&self, from: Instant, to: Instant) -> Option<String> {
        let is_between = |failure: &FailedAttempt| failure.sent >= from && failure.ended <= to;
        self.log.failures().into_iter().find(is_between).map(|failure| failure.description)
    }

    /// Whether a request that was sent at `from` or later has completed, with any outcome.
    pub(crate) fn has_completed_since(&self, from: Instant) -> bool {
        !self.log.samples(from..).is_empty() || self.first_failure(from, Instant::now()).is_some()
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of shard {} at {}", self.kind, self.shard, self.gateway)
    }
}

/// The running probes: a reader and a writer for each pair of a data node and a probed shard.
pub(crate) struct Probes {
    /// One random part of each bootstrap shard, so that splits don't raise the load.
    pub(crate) shards: Vec<ShardId>,
    probes: Vec<Probe>,
    workload: Workload,
}

impl Probes {
    pub(crate) fn start(nodes: &VectorNodes, map: &CompactMap, points: &Points, rng: &SharedRng) -> Self {
        let shards =
            (0..SHARDS).filter_map(|shard| rng.pick(&map.parts_of(ShardId(shard), 0)).copied()).collect();
        let mut this = Self { shards, probes: Vec::new(), workload: Workload::default() };
        for shard in this.shards.clone() {
            let keys = keys_in(map, shard);
            for (gateway, addr) in nodes.names().into_iter().zip(nodes.addrs()) {
                for kind in [Kind::Read, Kind::Write] {
                    let probe = Probe { gateway: gateway.clone(), shard, kind, log: RequestLog::default() };
                    this.spawn(probe, addr.clone(), keys.clone(), points.clone(), rng.fork());
                }
            }
        }
        this
    }

    fn spawn(&mut self, probe: Probe, addr: String, keys: Vec<usize>, points: Points, rng: SharedRng) {
        let process = FIRST_PROCESS + self.probes.len() as u32;
        self.probes.push(probe.clone());
        let Probe { kind, log, .. } = probe;
        self.workload.spawn(
            Pace::RandomPause(rng.clone(), PAUSE_MS.0, PAUSE_MS.1),
            async move |mut turns| {
                while turns.next().await.is_some() {
                    let (key, sent) = (*rng.pick(&keys).expect("every shard has a key"), Instant::now());
                    match points.send(process, kind, &addr, key).await {
                        Ok(()) => log.record_success(Sample::new(kind, sent)),
                        Err(reason) => log.record_failure(FailedAttempt::new(kind, &addr, sent, &reason)),
                    }
                }
                Ok(())
            },
        );
    }

    /// Whether `holds` is true of every probe so far.
    pub(crate) fn all(&self, holds: impl Fn(&Probe) -> bool) -> bool {
        self.probes.iter().all(holds)
    }

    /// Stops the probes. Waits for the requests in flight, so that the history contains every write.
    pub(crate) async fn finish(self) -> Result<Vec<Probe>> {
        self.workload.stop().await?;
        Ok(self.probes)
    }
}
