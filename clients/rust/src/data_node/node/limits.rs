//! The limits of a data node on requests at a time, independent of the HTTP server.
//!
//! The number and the bytes of clients' requests are bounded, as are those of requests that other nodes pass on for their
//! clients. A request beyond a limit is refused before it has any effect. Messages between copies only have a limit of bytes of
//! their own, so that replication never waits for clients. The store works for clients on threads of their own ([`threads`]).
//!
//! Invariant: no request that holds a place waits for a place of the same kind at another node. A search holds one of its node's
//! places for searches, and waits for store threads, here and elsewhere. A request that holds a store thread waits only for the
//! store.

mod bodies;
mod open_files;
mod threads;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::PEER_PATH;
use super::request_error::RequestError;
pub use bodies::ReceivedBody;
use bodies::Rooms;
pub(super) use bodies::{discard, receive};
pub use open_files::raise_open_files;
pub(super) use open_files::room_for_a_copy;
pub(super) use threads::StoreThreads;

/// How long a request waits for a place before it is refused. Clients should retry after the same time.
pub(super) const TURN_WAIT: Duration = Duration::from_secs(1);
/// Searches that run at a time, for each core. While one waits for other nodes, another one can run.
const SEARCHES_PER_CORE: usize = 2;
/// Searches that run or wait at a time, for each core.
const HELD_SEARCHES_PER_CORE: usize = 64;
/// Reads at a time, and also writes at a time. Most of them wait for a disk or a primary.
const HELD_REQUESTS: usize = 4_096;

/// Keys that all requests write at a time: three of the largest batches of the reference data node. With more of them all would
/// time out.
const HELD_KEYS: u32 = 32_768;

/// A place among the requests of one kind. It is free again when this is dropped.
pub(super) type Place = OwnedSemaphorePermit;

/// A bounded number of places for one kind of request.
#[derive(Clone)]
pub(super) struct Places {
    free: Arc<Semaphore>,
    what: &'static str,
}

impl Places {
    fn new(count: usize, what: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), what }
    }

    /// Takes a place.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if all are taken.
    pub(super) fn take(&self) -> Result<Place, RequestError> {
        self.free.clone().try_acquire_owned().map_err(|_| RequestError::Overloaded(self.what))
    }

    /// Takes a place for each of `keys`, at most all that there are.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if fewer are free.
    pub(super) fn take_for(&self, keys: usize) -> Result<Place, RequestError> {
        let count = u32::try_from(keys).unwrap_or(HELD_KEYS).min(HELD_KEYS);
        self.free.clone().try_acquire_many_owned(count).map_err(|_| RequestError::Overloaded(self.what))
    }

    /// Waits for a place, in the order of the calls.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if none is free within [`TURN_WAIT`].
    pub(super) async fn take_soon(&self) -> Result<Place, RequestError> {
        let free = tokio::time::timeout(TURN_WAIT, self.free.clone().acquire_owned()).await;
        free.ok().and_then(Result::ok).ok_or(RequestError::Overloaded(self.what))
    }
}

/// All limits of a node.
pub(super) struct Limits {
    pub(super) searches: Places,
    /// Held while shards are being searched, but not while the search waits for a primary.
    pub(super) search_turns: Places,
    pub(super) reads: Places,
    pub(super) writes: Places,
    /// One for each key that is written.
    pub(super) keys: Places,
    /// Requests that other nodes pass on for their clients.
    passed_on: Places,
    pub(super) rooms: Rooms,
}

impl Limits {
    /// The limits for a machine of so many cores.
    pub(super) fn new(cores: usize) -> Self {
        Self {
            searches: Places::new(HELD_SEARCHES_PER_CORE * cores, "searches"),
            search_turns: Places::new(SEARCHES_PER_CORE * cores, "searches"),
            reads: Places::new(HELD_REQUESTS, "reads"),
            writes: Places::new(HELD_REQUESTS, "writes"),
            keys: Places::new(HELD_KEYS as usize, "writes"),
            passed_on: Places::new(HELD_REQUESTS, "requests of other nodes"),
            rooms: Rooms::default(),
        }
    }

    /// Takes a place for another node's request. Messages between copies need none.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(super) fn answer(&self, path: &str) -> Result<Option<Place>, RequestError> {
        if is_message(path) { Ok(None) } else { self.passed_on.take().map(Some) }
    }
}

/// The number of threads that can run at a time.
pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Whether a request is another node's own, and not passed on for a client. `path` may or may not begin with [`PEER_PATH`].
pub(super) fn is_message(path: &str) -> bool {
    ["/messages", "/hello"].iter().any(|own| path.trim_end_matches('/').ends_with(own))
}

/// Whether a request comes from another node.
fn is_of_a_peer(path: &str) -> bool {
    path.starts_with(PEER_PATH)
}

#[cfg(test)]
mod tests;
