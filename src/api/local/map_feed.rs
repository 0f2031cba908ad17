//! Provides the responses of `GET /v1/map/changes`, at a cost that doesn't grow with the product of changes and routers.
//!
//! All long polls wait for the same *round*, which is a published state. A lone change starts a round at once. In a burst, the
//! rounds are paced, and each has all changes since the last. So the routers continue from the same revision, and share one
//! encoded response.
//!
//! A difference also updates any map that is newer than its start. So a router that is far behind, or between two rounds, gets a
//! cached response that covers its revision, and asks again. Each change is thus encoded about once, however the routers lag.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use ruvector_cluster_protocol::ids::Revision;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::map_cache::gzip;
use super::pace::RateLimit;
use crate::api::error::{ErrorCode, HttpError};
use crate::driver::{Coordinator, run_blocking};
use crate::engine::metadata::Metadata;
use crate::engine::metadata::view::{self, ChangedRows};
use crate::state_machine::ChangeLog;

/// The time that is set aside for each waiting router in a round. Its response and its next request take about 40 us, so the
/// routers get 2% of a core, and 300 of them get a round every 0.6 s.
const COST_PER_ROUTER: Duration = Duration::from_millis(2);
/// An overloaded leader has this many times fewer rounds.
const OVERLOAD_FACTOR: u32 = 4;
/// A handover changes the map twice. With 300 routers, this lets both changes through at once.
const ALLOWANCE: Duration = Duration::from_secs(2);
/// The longest pause between rounds. It is below the time that the clients' long polls wait.
const MAX_PAUSE: Duration = Duration::from_secs(4);

/// A difference of up to this many changes takes under a millisecond, and is encoded by the request's own task.
const QUICK_CHANGES: usize = 256;
/// A response that fits into a packet gains nothing from gzip.
const GZIP_FROM_BYTES: usize = 1_400;
/// The limits of the cache. They cover minutes of rounds.
const MAX_CACHED: usize = 256;
const MAX_CACHED_BYTES: usize = 16 << 20;

/// An encoded difference between two maps.
#[derive(Clone)]
pub(crate) struct Encoded {
    from: Revision,
    pub(crate) revision: Revision,
    pub(crate) body: Bytes,
    pub(crate) is_gzipped: bool,
}

impl Encoded {
    /// Returns the difference without gzip, for the rare client that doesn't accept it.
    pub(crate) async fn plain(self) -> Result<Self, HttpError> {
        if !self.is_gzipped {
            return Ok(self);
        }
        let inflate = move || {
            let mut json = Vec::new();
            GzDecoder::new(&self.body[..]).read_to_end(&mut json).map_err(failed)?;
            Ok(Self { body: json.into(), is_gzipped: false, ..self })
        };
        run_blocking(inflate).await.map_err(failed)?
    }
}

/// The recent responses, oldest first.
#[derive(Clone, Default)]
struct Cache(Arc<Mutex<VecDeque<Encoded>>>);

impl Cache {
    fn exactly(&self, from: Revision, until: Revision) -> Option<Encoded> {
        self.lock().iter().rfind(|cached| cached.from == from && cached.revision == until).cloned()
    }

    /// Returns a response that advances the map at `from`, with the least that the map has already.
    fn covering(&self, from: Revision) -> Option<Encoded> {
        let cache = self.lock();
        let covering = cache.iter().filter(|cached| cached.from <= from && from < cached.revision);
        covering.max_by_key(|cached| (cached.from, cached.revision)).cloned()
    }

    /// Adds a response, which stays until the next one whatever its size.
    fn add(&self, encoded: Encoded) -> Encoded {
        let mut cache = self.lock();
        let mut bytes = cache.iter().chain([&encoded]).map(|cached| cached.body.len()).sum::<usize>();
        while cache.len() >= MAX_CACHED || bytes > MAX_CACHED_BYTES {
            let Some(oldest) = cache.pop_front() else { break };
            bytes -= oldest.body.len();
        }
        cache.push_back(encoded.clone());
        encoded
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Encoded>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct MapFeed {
    published: watch::Receiver<Arc<Metadata>>,
    changes: Arc<ChangeLog>,
    /// The first long poll starts the task that sends the rounds.
    rounds: OnceLock<watch::Receiver<Arc<Metadata>>>,
    cache: Cache,
    /// Held while a large difference is encoded.
    encoding: Arc<tokio::sync::Mutex<()>>,
}

impl MapFeed {
    pub(crate) fn new(published: watch::Receiver<Arc<Metadata>>, changes: Arc<ChangeLog>) -> Self {
        Self {
            published,
            changes,
            rounds: OnceLock::new(),
            cache: Cache::default(),
            encoding: Arc::default(),
        }
    }

    /// Subscribes to the rounds, which end with `shutdown`.
    pub(crate) fn rounds(
        &self,
        coordinator: &Coordinator,
        shutdown: &CancellationToken,
    ) -> watch::Receiver<Arc<Metadata>> {
        let start = || {
            let (sender, receiver) = watch::channel(self.published.borrow().clone());
            let coordinator = coordinator.clone();
            let sending = send_rounds(self.published.clone(), sender, move || coordinator.is_overloaded());
            tokio::spawn(shutdown.clone().run_until_cancelled_owned(sending));
            receiver
        };
        self.rounds.get_or_init(start).clone()
    }

    /// Returns the difference between the map at `from` and that of `state`. If that is large, it may end at another revision.
    ///
    /// # Errors
    /// 410 if the changes after `from` are no longer retained.
    pub(crate) async fn difference(
        &self,
        from: Revision,
        state: Arc<Metadata>,
    ) -> Result<Encoded, HttpError> {
        if state.map_revision() <= from {
            return encode(&state, from, ChangedRows::default());
        }
        if let Some(cached) = self.cache.exactly(from, state.revision()) {
            return Ok(cached);
        }
        if let Some(rows) = changed_rows(&self.changes, from, &state, QUICK_CHANGES)? {
            return Ok(self.cache.add(encode(&state, from, rows)?));
        }
        if let Some(cached) = self.cache.covering(from) {
            return Ok(cached);
        }
        // A waiting request must not pin a state.
        drop(state);
        let encoding = self.encoding.clone().lock_owned().await;
        if let Some(cached) = self.cache.covering(from) {
            return Ok(cached);
        }
        let state = self.published.borrow().clone();
        let changes = self.changes.clone();
        let cache = self.cache.clone();
        // The work holds the lock and fills the cache, even if the request is dropped.
        let work = move || {
            let _encoding = encoding;
            let rows = changed_rows(&changes, from, &state, usize::MAX)?.unwrap_or_default();
            Ok(cache.add(encode(&state, from, rows)?))
        };
        run_blocking(work).await.map_err(failed)?
    }
}

async fn send_rounds(
    mut published: watch::Receiver<Arc<Metadata>>,
    rounds: watch::Sender<Arc<Metadata>>,
    is_overloaded: impl Fn() -> bool,
) {
    let pace = RateLimit::new(ALLOWANCE, MAX_PAUSE);
    // A client may wait for its map to reach the revision of any write. Such rounds must not delay those with changes.
    let pace_without_changes = RateLimit::new(ALLOWANCE, MAX_PAUSE);
    loop {
        let sent = rounds.borrow().revision();
        if published.wait_for(|state| state.revision() > sent).await.is_err() {
            return;
        }
        // One receiver is the feed's own.
        let routers = u32::try_from(rounds.receiver_count().saturating_sub(1)).unwrap_or(u32::MAX);
        let cost = COST_PER_ROUTER * routers * if is_overloaded() { OVERLOAD_FACTOR } else { 1 };
        let has_changes = |state: &Arc<Metadata>| state.map_revision() > sent;
        if !has_changes(&published.borrow()) {
            let delay = pace_without_changes.charge(cost);
            if !delay.is_zero() {
                drop(tokio::time::timeout(delay, published.wait_for(has_changes)).await);
            }
        }
        let state = published.borrow().clone();
        let is_charged = has_changes(&state);
        rounds.send_replace(state);
        if is_charged {
            pace.wait(cost).await;
        }
    }
}

fn changed_rows(
    changes: &ChangeLog,
    from: Revision,
    state: &Metadata,
    limit: usize,
) -> Result<Option<ChangedRows>, HttpError> {
    changes
        .changed_rows(from, state.revision(), limit)
        .map_err(|compacted| super::history::compacted(from, compacted))
}

fn encode(state: &Metadata, from: Revision, rows: ChangedRows) -> Result<Encoded, HttpError> {
    let json = serde_json::to_vec(&view::map_changes(state, from, rows)).map_err(failed)?;
    let is_gzipped = json.len() >= GZIP_FROM_BYTES;
    // Level 1 has no dynamic codes, and would leave twice as many bytes.
    let body = if is_gzipped { gzip(&json, 2)? } else { json.into() };
    Ok(Encoded { from, revision: state.revision(), body, is_gzipped })
}

fn failed(error: impl std::fmt::Display) -> HttpError {
    HttpError::new(ErrorCode::Internal, format!("cannot encode the changes of the map: {error}"))
}

#[cfg(test)]
mod tests;
