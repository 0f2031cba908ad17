//! Clients that measure which requests the data nodes serve during an outage of the control nodes.
//!
//! A data node holds a request for an unavailable shard for 10 s, so a client that picks shards at random is soon blocked. A
//! *probe* therefore repeats only one kind of request, for one shard, at one data node. Its requests also enter the history, where
//! the checkers verify their results.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_witness::Chance;
use ruvector_cluster_witness::vectors::Kind;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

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
    pub(crate) requests: Vec<Request>,
}

/// A completed request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) sent: Instant,
    pub(crate) ended: Instant,
    pub(crate) result: Result<(), String>,
}

impl Probe {
    /// Returns the requests that were sent and completed between `from` and `to`.
    pub(crate) fn between(&self, from: Instant, to: Instant) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(move |request| request.sent >= from && request.ended <= to)
    }

    /// Counts the successful requests that were sent and completed between `from` and `to`.
    pub(crate) fn served(&self, from: Instant, to: Instant) -> usize {
        self.between(from, to).filter(|request| request.result.is_ok()).count()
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
    probes: Arc<Mutex<Vec<Probe>>>,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Probes {
    pub(crate) fn start(nodes: &VectorNodes, map: &CompactMap, points: &Points, rng: &Chance) -> Self {
        let shards =
            (0..SHARDS).filter_map(|shard| rng.pick(&map.parts_of(ShardId(shard), 0)).copied()).collect();
        let mut this =
            Self { shards, probes: Arc::default(), stop: CancellationToken::new(), tasks: JoinSet::new() };
        for shard in this.shards.clone() {
            let keys = keys_in(map, shard);
            for (gateway, addr) in nodes.names().into_iter().zip(nodes.addrs()) {
                for kind in [Kind::Read, Kind::Write] {
                    let probe = Probe { gateway: gateway.clone(), shard, kind, requests: Vec::new() };
                    this.spawn(probe, addr.clone(), keys.clone(), points.clone(), rng.fork());
                }
            }
        }
        this
    }

    fn spawn(&mut self, probe: Probe, addr: String, keys: Vec<usize>, points: Points, rng: Chance) {
        let (index, kind) = (self.tasks.len(), probe.kind);
        lock(&self.probes).push(probe);
        let (probes, stop) = (self.probes.clone(), self.stop.clone());
        self.tasks.spawn(async move {
            while stop.run_until_cancelled(rng.wait_ms(PAUSE_MS.0, PAUSE_MS.1)).await.is_some() {
                let (key, sent) = (*rng.pick(&keys).expect("every shard has a key"), Instant::now());
                let result = points.send(FIRST_PROCESS + index as u32, kind, &addr, key).await;
                lock(&probes)[index].requests.push(Request { sent, ended: Instant::now(), result });
            }
        });
    }

    /// Whether `holds` is true of every probe so far.
    pub(crate) fn all(&self, holds: impl Fn(&Probe) -> bool) -> bool {
        lock(&self.probes).iter().all(holds)
    }

    /// Stops the probes. Waits for the requests in flight, so that the history contains every write.
    pub(crate) async fn finish(mut self) -> Result<Vec<Probe>> {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a probe panicked")?;
        }
        Ok(std::mem::take(&mut *lock(&self.probes)))
    }
}

fn lock(probes: &Mutex<Vec<Probe>>) -> MutexGuard<'_, Vec<Probe>> {
    probes.lock().unwrap_or_else(PoisonError::into_inner)
}
