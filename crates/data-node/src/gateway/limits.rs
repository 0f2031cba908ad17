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
//! Those limits on clients' requests apply to each collection, and the node admits half as many again in total. So the requests
//! that wait for a broken collection leave permits for the others.
//!
//! Invariant: while a request holds a permit, it never waits for a permit of the same kind at another node, so nodes can't
//! deadlock. For example, a search holds a search permit only on the node that received it from the client. The search then waits
//! only for the dedicated threads, on that node and on other nodes. A request that runs on such a thread waits only for the
//! copy's storage.

mod bodies;
mod threads;
pub(crate) mod turns;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::gateway::request_error::RequestError;
use crate::peers::PEER_PATH;
use bodies::Budgets;
pub use bodies::ReceivedBody;
pub(crate) use bodies::{decode_json, discard, receive};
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
const HELD_KEYS: u32 = 32_768;

/// A permit for one kind of request, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    _own: OwnedSemaphorePermit,
    _shared: OwnedSemaphorePermit,
}

/// A bounded pool of permits for one kind of request. Together with its *siblings*, it has half as many again.
#[derive(Clone)]
pub(crate) struct Permits {
    own: Arc<Semaphore>,
    shared: Arc<Semaphore>,
    count: usize,
    what: &'static str,
}

impl Permits {
    fn new(count: usize, what: &'static str) -> Self {
        let [own, shared] = [count, count + count / 2].map(|count| Arc::new(Semaphore::new(count)));
        Self { own, shared, count, what }
    }

    fn sibling(&self) -> Self {
        Self { own: Arc::new(Semaphore::new(self.count)), ..self.clone() }
    }

    /// Acquires a permit without waiting.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if all are taken.
    pub(crate) fn take(&self) -> Result<Permit, RequestError> {
        self.take_for(1)
    }

    /// Acquires one permit for each of `keys`, capped at the size of the pool.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if fewer are free.
    pub(crate) fn take_for(&self, keys: usize) -> Result<Permit, RequestError> {
        let count = u32::try_from(keys).unwrap_or(HELD_KEYS).min(HELD_KEYS);
        let take = |pool: &Arc<Semaphore>| {
            pool.clone().try_acquire_many_owned(count).map_err(|_| RequestError::Overloaded(self.what))
        };
        Ok(Permit { _own: take(&self.own)?, _shared: take(&self.shared)? })
    }

    /// Waits for a permit, in FIFO order.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if none is free within [`PERMIT_WAIT`].
    pub(crate) async fn take_waiting(&self) -> Result<Permit, RequestError> {
        let free = tokio::time::timeout(PERMIT_WAIT, self.acquire()).await;
        free.ok().flatten().ok_or(RequestError::Overloaded(self.what))
    }

    async fn acquire(&self) -> Option<Permit> {
        // The own permit comes first, so that a pool's queue never delays its siblings.
        let own = self.own.clone().acquire_owned().await.ok()?;
        Some(Permit { _own: own, _shared: self.shared.clone().acquire_owned().await.ok()? })
    }
}

/// The permits of the searches that are running.
pub(crate) struct Running {
    pub(crate) short: Permits,
    long: Permits,
}

impl Running {
    fn new(cores: usize) -> Self {
        Self {
            short: Permits::new(SEARCHES_PER_CORE * cores, "searches"),
            long: Permits::new(LONG_SEARCHES_PER_CORE * cores, "searches"),
        }
    }

    fn sibling(&self) -> Self {
        Self { short: self.short.sibling(), long: self.long.sibling() }
    }

    /// Runs a search under a `permit` for a short one. If it lasts, it passes that on, and counts as long. It may
    /// have much work, or wait for a primary.
    pub(crate) async fn run<T>(&self, permit: Permit, search: impl Future<Output = T>) -> T {
        let holding = async {
            tokio::time::sleep(LONG_SEARCH).await;
            let _long = self.long.acquire().await;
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

/// The limits on clients' requests for one collection.
pub(crate) struct ClientLimits {
    pub(crate) searches: Permits,
    /// Held while shards are being searched, but not between two attempts.
    pub(crate) running_searches: Running,
    pub(crate) reads: Permits,
    pub(crate) stale_searches: Permits,
    pub(crate) running_stale_searches: Running,
    pub(crate) stale_reads: Permits,
    pub(crate) writes: Permits,
    /// One permit for each key being written.
    pub(crate) keys: Permits,
}

impl ClientLimits {
    /// Creates the limits for a machine with `cores` cores.
    pub(crate) fn new(cores: usize) -> Self {
        Self {
            searches: Permits::new(HELD_SEARCHES_PER_CORE * cores, "searches"),
            running_searches: Running::new(cores),
            reads: Permits::new(HELD_REQUESTS, "reads"),
            stale_searches: Permits::new(HELD_SEARCHES_PER_CORE * cores, "searches"),
            running_stale_searches: Running::new(cores),
            stale_reads: Permits::new(HELD_REQUESTS, "reads"),
            writes: Permits::new(HELD_REQUESTS, "writes"),
            keys: Permits::new(HELD_KEYS as usize, "writes"),
        }
    }

    /// Creates the limits for another collection of the same node.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            searches: self.searches.sibling(),
            running_searches: self.running_searches.sibling(),
            reads: self.reads.sibling(),
            stale_searches: self.stale_searches.sibling(),
            running_stale_searches: self.running_stale_searches.sibling(),
            stale_reads: self.stale_reads.sibling(),
            writes: self.writes.sibling(),
            keys: self.keys.sibling(),
        }
    }
}

/// The limits that all collections of a node share.
pub(crate) struct Limits {
    pub(crate) look_ups: Permits,
    /// Requests that other nodes forward for their clients.
    forwarded: Permits,
    pub(crate) budgets: Budgets,
}

impl Limits {
    pub(crate) fn new() -> Self {
        Self {
            look_ups: Permits::new(LOOK_UPS, "requests for unknown collections"),
            forwarded: Permits::new(HELD_REQUESTS, "forwarded requests"),
            budgets: Budgets::default(),
        }
    }

    /// Acquires a permit for another node's request. Replication messages need none.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(crate) fn answer(&self, path: &str) -> Result<Option<Permit>, RequestError> {
        if is_message(path) { Ok(None) } else { self.forwarded.take().map(Some) }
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
