//! Limits how many requests a data node handles at once. The limits are independent of the HTTP server.
//!
//! The number and total size of client requests are bounded. Other nodes also forward client requests to this node. The number
//! and total size of forwarded requests have separate limits. A request over a limit is rejected before it has any effect.
//! Replication messages are limited only by their total size. Those messages don't share that limit with client requests, so
//! replication never waits for clients. Client reads and searches run on dedicated threads ([`threads`]).
//!
//! The node that a client contacts has separate limits for reads, writes and searches. A running request holds one *permit* from
//! its limit. Linearizable requests may use up their permits while they wait for a failed copy. So *stale* reads and searches,
//! which accept outdated data and need not wait, have limits of their own. Forwarded requests of all kinds share one limit.
//!
//! Each limit is what a lone tenant gets. The node admits half as many again in total, and divides them fairly ([`shares`]). So
//! the requests of a busy partition, or those that wait for a dead shard or node, leave permits for the others.
//!
//! Invariant: while a request holds a permit, it never waits for a permit of the same kind at another node, so nodes can't
//! deadlock. For example, a search holds a search permit only on the node that received it from the client. The search then waits
//! only for the dedicated threads, on that node and on other nodes. A request that runs on such a thread waits only for the
//! copy's storage.

mod bodies;
mod byte_budget;
mod permits;
mod shares;
mod threads;
pub(crate) mod turns;

use std::num::NonZeroUsize;
use std::time::Duration;

use crate::gateway::request_error::RequestError;
use crate::peers::{Consistency, PEER_PATH};
use bodies::Budgets;
pub use bodies::ReceivedBody;
pub(crate) use bodies::{decode_json, discard, receive};
pub use byte_budget::{ByteBudget, ReservedBytes};
pub use permits::{Permit, Permits};
pub use shares::Tenant;
pub use threads::SEARCH_NICENESS;
pub(crate) use threads::{SearchThreads, StoreThreads};

/// How long a request waits for a permit before it is rejected. Clients should retry after the same time.
pub(crate) const PERMIT_WAIT: Duration = Duration::from_secs(1);
/// Running searches per core. While one waits for other nodes, another can run.
const SEARCHES_PER_CORE: usize = 2;
/// A search that has run for this long no longer counts among those, so that short searches can overtake it.
const LONG_SEARCH: Duration = Duration::from_millis(100);
/// Long searches per core. They share the cores, so with many more, all would miss their deadlines.
const LONG_SEARCHES_PER_CORE: usize = 8;
/// Running or queued searches per core.
const HELD_SEARCHES_PER_CORE: usize = 64;
/// The limit on concurrent reads, and separately on concurrent writes. Most of them wait for a disk or a primary.
const HELD_REQUESTS: usize = 4_096;

/// The limit on requests that ask the control nodes for an unknown name.
const LOOK_UPS: usize = 64;

/// The limit on keys being written across all requests: three of the reference data node's largest batches. With more, all of
/// them would time out.
const HELD_KEYS: usize = 32_768;
/// The most permits that one request takes. So the largest batch is accepted, even beside other tenants' writes.
const MAX_PERMITS_PER_REQUEST: usize = HELD_KEYS / 4 * 3;

/// The permits for one kind of request, which is rejected without one.
pub(crate) struct Limit {
    permits: Permits,
    what: &'static str,
}

impl Limit {
    fn new(count: usize, what: &'static str) -> Self {
        Self { permits: Permits::new(count), what }
    }

    /// Acquires a permit without waiting.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if the tenant has its share.
    pub(crate) fn take(&self, tenant: Tenant) -> Result<Permit, RequestError> {
        self.take_for(tenant, 1)
    }

    /// Acquires one permit for each of `keys`, up to [`MAX_PERMITS_PER_REQUEST`].
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if they exceed the tenant's share.
    pub(crate) fn take_for(&self, tenant: Tenant, keys: usize) -> Result<Permit, RequestError> {
        let count = keys.min(MAX_PERMITS_PER_REQUEST);
        self.permits.try_acquire(tenant, count).ok_or(RequestError::Overloaded(self.what))
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if the tenant gets none within [`PERMIT_WAIT`].
    pub(crate) async fn take_waiting(&self, tenant: Tenant) -> Result<Permit, RequestError> {
        let free = tokio::time::timeout(PERMIT_WAIT, self.permits.acquire(tenant)).await;
        free.ok().flatten().ok_or(RequestError::Overloaded(self.what))
    }
}

/// The permits of the searches that are running.
pub(crate) struct Running {
    pub(crate) short: Limit,
    long: Permits,
}

impl Running {
    fn new(cores: usize) -> Self {
        Self {
            short: Limit::new(SEARCHES_PER_CORE * cores, "searches"),
            long: Permits::new(LONG_SEARCHES_PER_CORE * cores),
        }
    }

    /// Runs a search under a `permit` for a short one. If it lasts, it passes that on, and counts as long. It may
    /// have much work, or wait for a primary.
    pub(crate) async fn run<T>(&self, tenant: Tenant, permit: Permit, search: impl Future<Output = T>) -> T {
        let holding = async {
            tokio::time::sleep(LONG_SEARCH).await;
            let _long = self.long.acquire(tenant).await;
            drop(permit);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            found = search => found,
            never = holding => never,
        }
    }
}

/// The limits of a node.
pub(crate) struct Limits {
    pub(crate) searches: Limit,
    /// Held while shards are being searched, but not between two attempts.
    pub(crate) running_searches: Running,
    pub(crate) reads: Limit,
    pub(crate) stale_searches: Limit,
    pub(crate) running_stale_searches: Running,
    pub(crate) stale_reads: Limit,
    pub(crate) writes: Limit,
    /// One permit for each key being written.
    pub(crate) keys: Limit,
    pub(crate) look_ups: Limit,
    /// Requests that other nodes forward for their clients.
    forwarded: Limit,
    pub(crate) budgets: Budgets,
}

impl Limits {
    /// Creates the limits for a machine with `cores` cores.
    pub(crate) fn new(cores: usize) -> Self {
        Self {
            searches: Limit::new(HELD_SEARCHES_PER_CORE * cores, "searches"),
            running_searches: Running::new(cores),
            reads: Limit::new(HELD_REQUESTS, "reads"),
            stale_searches: Limit::new(HELD_SEARCHES_PER_CORE * cores, "searches"),
            running_stale_searches: Running::new(cores),
            stale_reads: Limit::new(HELD_REQUESTS, "reads"),
            writes: Limit::new(HELD_REQUESTS, "writes"),
            keys: Limit::new(HELD_KEYS, "writes"),
            look_ups: Limit::new(LOOK_UPS, "requests for unknown collections"),
            forwarded: Limit::new(HELD_REQUESTS, "forwarded requests"),
            budgets: Budgets::default(),
        }
    }

    /// Returns the limits on the searches that are held, and on those that run.
    pub(crate) fn of_searches(&self, consistency: Consistency) -> (&Limit, &Running) {
        match consistency {
            Consistency::Linearizable => (&self.searches, &self.running_searches),
            Consistency::Stale => (&self.stale_searches, &self.running_stale_searches),
        }
    }

    /// Acquires a permit for another node's request. Replication messages need none.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(crate) fn answer(&self, path: &str) -> Result<Option<Permit>, RequestError> {
        if is_message(path) {
            return Ok(None);
        }
        // The body is not decoded yet, but the path of a read or write names its shard.
        self.forwarded.take(Tenant::new((), (), path, ())).map(Some)
    }
}

/// Returns the number of threads that can run in parallel.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Whether a request originates at another node, as opposed to being forwarded for a client. The [`PEER_PATH`] prefix of `path`
/// is optional.
pub(crate) fn is_message(path: &str) -> bool {
    ["/messages", "/confirm", "/hello"]
        .iter()
        .chain(&crate::peers::BACKGROUND_CALLS)
        .any(|own| path.trim_end_matches('/').ends_with(own))
}

/// Whether a request comes from another node.
fn is_from_peer(path: &str) -> bool {
    path.starts_with(PEER_PATH)
}

#[cfg(test)]
mod tests;
