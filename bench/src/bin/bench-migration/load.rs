//! The steady, open-loop load: reads, writes and searches arrive at fixed rates, each at a random node. A closed-loop trial first
//! measures the machine's capacity for the same mix.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rand::RngExt;
use ruvector_cluster_witness::requests::{FailedAttempt, Kind};
use ruvector_cluster_witness::workload::{Pace, Workload};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::DataClient;

/// The request mix is defined per this many requests.
const MIX: u64 = 400;
/// Maximum number of requests in flight. Further ones count as failed.
const MAX_IN_FLIGHT: usize = 2_048;
/// Number of clients in the capacity trial, each with one request in flight.
const CLIENTS: usize = 16;

/// The number of writes and of searches per [`MIX`] requests. The remaining requests are reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mix {
    pub(crate) writes: u64,
    pub(crate) searches: u64,
}

impl Mix {
    /// The mix of a steady load. It has few searches, because each search reads all vectors.
    pub(crate) const STEADY: Self = Self { writes: 160, searches: 1 };
    pub(crate) const ONLY_WRITES: Self = Self { writes: MIX, searches: 0 };

    /// Returns the kind of request number `turn`. Any `MIX` consecutive requests have the same mix.
    pub(crate) fn kind_of(self, turn: u64) -> Kind {
        // A step that is coprime to `MIX` interleaves the kinds.
        match turn * 37 % MIX {
            index if index < self.writes => Kind::Write,
            index if index < self.writes + self.searches => Kind::Search,
            _ => Kind::Read,
        }
    }
}

/// Requests per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) u64);

impl Rate {
    /// Returns `percent` percent of this rate, and at least 10.
    pub(crate) fn share(self, percent: u64) -> Self {
        Self((self.0 * percent / 100).max(10))
    }

    /// Formats the rate with the steady mix.
    pub(crate) fn describe(self) -> String {
        let Mix { writes, searches } = Mix::STEADY;
        let part = |of: u64| self.0 as f64 * of as f64 / MIX as f64;
        let reads = part(MIX - writes - searches);
        format!(
            "{} requests/s: {reads:.0} reads, {:.0} writes, {:.1} searches",
            self.0,
            part(writes),
            part(searches)
        )
    }
}

/// The nodes that receive requests. Clones share the list.
#[derive(Clone)]
pub(crate) struct Targets(Arc<RwLock<Vec<String>>>);

impl Targets {
    pub(crate) fn new(addrs: Vec<String>) -> Self {
        Self(Arc::new(RwLock::new(addrs)))
    }

    /// Returns a random address.
    pub(crate) fn any(&self) -> String {
        let addrs = self.0.read().unwrap_or_else(PoisonError::into_inner);
        addrs[rand::rng().random_range(0..addrs.len())].clone()
    }

    /// Stops sending requests to `addr`.
    pub(crate) fn remove(&self, addr: &str) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).retain(|other| other != addr);
    }

    /// Resumes sending requests to `addr`.
    pub(crate) fn add(&self, addr: &str) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).push(addr.to_owned());
    }
}

async fn request(client: &DataClient, target: &str, kind: Kind) {
    let keys = client.keys();
    let choice = rand::rng().random_range(0..1_usize << 40);
    match kind {
        Kind::Search => client.search(target, keys.read_only(choice)).await,
        Kind::Read => {
            // Half of the reads go to keys that the load writes.
            let key = if choice % 2 == 0 { keys.live(choice / 2) } else { keys.read_only(choice / 2) };
            client.read(target, key).await;
        }
        Kind::Write => {
            let free = (0..64).find_map(|step| {
                let key = keys.live(choice + step);
                Some((key, keys.ledger.attempt_exclusive(&key)?))
            });
            match free {
                Some((key, version)) => {
                    client.write(target, key, version).await;
                }
                None => record_unsent(client, kind, "no key is available for a write"),
            }
        }
    }
}

/// Runs `clients` clients for `duration`. Each sends its next request as soon as it has a response. `request` receives the
/// request's number. Returns the results of all requests.
pub(crate) async fn closed_loop<F>(
    clients: usize,
    duration: Duration,
    request: impl Fn(u64) -> F + Send + Sync + 'static,
) -> Vec<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let (request, turns) = (Arc::new(request), Arc::new(AtomicU64::new(0)));
    let deadline = Instant::now() + duration;
    let mut running = JoinSet::new();
    for _ in 0..clients {
        let (request, turns) = (request.clone(), turns.clone());
        running.spawn(async move {
            let mut results = Vec::new();
            while Instant::now() < deadline {
                results.push(request(turns.fetch_add(1, Ordering::Relaxed)).await);
            }
            results
        });
    }
    running.join_all().await.into_iter().flatten().collect()
}

/// Measures the closed-loop throughput of `mix`.
pub(crate) async fn capacity(client: &DataClient, targets: &Targets, mix: Mix, duration: Duration) -> Rate {
    let (client, targets) = (client.clone(), targets.clone());
    let send = move |turn| {
        let (client, target) = (client.clone(), targets.any());
        async move { request(&client, &target, mix.kind_of(turn)).await }
    };
    let completed = closed_loop(CLIENTS, duration, send).await.len() as u64;
    Rate(completed * 1_000 / (duration.as_millis() as u64).max(1))
}

/// Starts the open-loop load. A slow response does not delay the next request.
pub(crate) fn start(client: DataClient, targets: Targets, mix: Mix, rate: Rate) -> Workload {
    let mut workload = Workload::default();
    workload.spawn(Pace::PerSecond(rate.0), async move |mut turns| {
        let mut in_flight = JoinSet::new();
        while let Some(turn) = turns.next().await {
            while let Some(ended) = in_flight.try_join_next() {
                ended?;
            }
            let kind = mix.kind_of(turn as u64);
            if in_flight.len() >= MAX_IN_FLIGHT {
                record_unsent(&client, kind, "too many requests in flight");
                continue;
            }
            let (client, targets) = (client.clone(), targets.clone());
            in_flight.spawn(async move { request(&client, &targets.any(), kind).await });
        }
        in_flight.join_all().await;
        Ok(())
    });
    workload
}

/// Records a request that could not be sent as a failure.
fn record_unsent(client: &DataClient, kind: Kind, reason: &str) {
    client.log().record_failure(FailedAttempt::new(kind, "no node", Instant::now(), reason));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_requests_have_the_same_mix() {
        for from in [0, 7, 250] {
            let of =
                |kind| (from..from + MIX).filter(|turn| Mix::STEADY.kind_of(*turn) == kind).count() as u64;
            assert_eq!((of(Kind::Write), of(Kind::Search)), (Mix::STEADY.writes, Mix::STEADY.searches));
        }
    }
}
