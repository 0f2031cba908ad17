//! Opens an index, and decides what follows from a failure: when to try again, and whether to delete its files.
//!
//! A crash fails every call in flight, and any of them may be its cause. So it counts against an index's files only if the program
//! had no other call, and the indexes that it has interrupted are then opened one at a time. A timeout never counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use ruvector_cluster_data_node::node::{SearchFault, Stamp};
use ruvector_cluster_server::http::MAX_KEY_BYTES;
use tokio::sync::SemaphorePermit;

use super::collection::Crashes;
use super::host::MAX_OPENS;
use super::queue::{Kind, Queue};
use super::session::Session;
use super::suspects::Harm;
use super::{Index, POLL, directory};
use crate::now_ms;
use crate::program::{CallError, Connection, Failure, Link};
use crate::protocol::{Done, Request, Stamps, stamp_of};

/// After this many consecutive failures of its own, an index's directory is emptied.
const MAX_OPEN_FAILURES: u32 = 3;
/// An index may list this many more keys than twice the rows. A longer list is taken for an endless one.
const SURPLUS_STAMPS: usize = 1_000_000;
/// The maximum wait while no other collection is at risk. A repaired program should not stay idle for long.
const MAX_OPEN_WAIT_MS: u64 = 60_000;

/// The consecutive failures to open an index.
#[derive(Default)]
pub(super) struct Attempts {
    failures: u32,
    crashes: u32,
    /// The failures that suggest corrupt files.
    own_failures: u32,
    /// One of the attempts began with an empty directory, so its files are not the cause.
    was_empty: bool,
    pub(super) retry_at_ms: u64,
}

impl Index {
    /// Tries to open the index. Returns whether it is open.
    pub(super) fn try_open(&self, link: &Arc<Link>, attempts: &mut Attempts) -> bool {
        attempts.was_empty |= directory::is_empty(&self.dir);
        let _in_collection = block_on(self.collection.opens.acquire());
        if self.shares_backoff(attempts) {
            return false;
        }
        let shared = if attempts.was_empty { self.collection.crashes.lock().count } else { 0 };
        let _on_node = self.wait_for_turn(link, attempts.crashes.max(shared));
        match self.open(link, attempts) {
            Ok(()) => {
                if std::mem::take(attempts).was_empty {
                    *self.collection.crashes.lock() = Crashes::default();
                }
                return true;
            }
            Err(CallError::Unsent(_)) => {}
            Err(error) => self.note_failure(&error, link, attempts),
        }
        false
    }

    /// Whether the index has to wait, because another empty one of its collection has crashed the program.
    fn shares_backoff(&self, attempts: &mut Attempts) -> bool {
        let crashes = self.collection.crashes.lock();
        let must_wait = attempts.was_empty && crashes.retry_at_ms > now_ms();
        if must_wait {
            attempts.retry_at_ms = crashes.retry_at_ms;
            self.backlog.lock().failure = Some(SearchFault::Failed(crashes.why.clone()));
        }
        must_wait
    }

    fn may_open(&self, link: &Link) -> bool {
        self.is_wanted() && !self.collection.is_dropped() && link.failure().is_none()
    }

    /// After crashes, waits until no other index is being opened. That one may hang, so the wait has a limit, which grows.
    fn wait_for_turn(&self, link: &Link, crashes: u32) -> Option<SemaphorePermit<'_>> {
        let until_ms = now_ms() + Harm::Crash.wait_ms(crashes.saturating_add(2));
        while crashes > 0 && now_ms() < until_ms && self.may_open(link) {
            if let Ok(mut all) = self.host.opens.try_acquire_many(MAX_OPENS) {
                return all.split(1);
            }
            std::thread::sleep(POLL);
        }
        block_on(self.host.opens.acquire()).ok()
    }

    /// Opens the index, and queues the keys in which it differs from the rows.
    fn open(&self, link: &Arc<Link>, attempts: &mut Attempts) -> Result<(), CallError> {
        let mut connection = loop {
            if !self.may_open(link) {
                return Err(CallError::Unsent(Failure::Closed));
            }
            match link.connect() {
                Err(CallError::Late(_)) => {}
                connected => break connected?,
            }
        };
        self.prepare_dir(link, attempts)
            .map_err(|error| CallError::Refused(format!("cannot prepare its directory: {error}")))?;
        let opened =
            connection.call::<Done>(&Request::Open { dir: &self.dir, config: &self.collection.config });
        let (max_keys, timeout) =
            (2 * self.rows.count() + SURPLUS_STAMPS, self.host.program.flags.open_timeout);
        let listed = match opened.and_then(|_| list_stamps(&mut connection, max_keys, timeout)) {
            Ok(listed) => listed,
            Err(error) => {
                connection.close_or_fail();
                return Err(error);
            }
        };
        self.backlog.lock().begin_comparison();
        let different = differences(self.rows.stamps(), listed);
        tracing::debug!(dir = %self.dir.display(), keys = different.len(), "opened an index, and sending what it lacks");
        let mut calls = self.calls.lock();
        calls.session = Some(Session::new(connection));
        self.backlog.lock().end_comparison(different, now_ms());
        Ok(())
    }

    fn prepare_dir(&self, link: &Link, attempts: &mut Attempts) -> std::io::Result<()> {
        let failures = attempts.own_failures;
        if failures >= MAX_OPEN_FAILURES && !directory::is_empty(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), failures, "emptying the directory of an index that can't be opened");
            std::fs::remove_dir_all(&self.dir)?;
        }
        directory::prepare(&self.dir, &link.index_version())?;
        attempts.was_empty |= directory::is_empty(&self.dir);
        Ok(())
    }

    fn note_failure(&self, error: &CallError, link: &Arc<Link>, attempts: &mut Attempts) {
        let is_crash = matches!(error, CallError::Failed(_));
        let is_slow = matches!(error, CallError::Late(_) | CallError::Failed(Failure::Hung(_)));
        attempts.failures = attempts.failures.saturating_add(1);
        attempts.crashes += u32::from(is_crash);
        attempts.own_failures += u32::from(!is_slow && (!is_crash || link.failed_in_one_call()));

        let why = format!("cannot open the index: {error}");
        let limit_ms =
            if is_crash && self.host.serves_others(&self.collection) { u64::MAX } else { MAX_OPEN_WAIT_MS };
        let harm = if is_crash { Harm::Crash } else { Harm::Error };
        let mut retry_in_ms = harm.wait_ms(attempts.failures).min(limit_ms);
        if is_crash && attempts.was_empty {
            let (harm, run) = (self.harm_of_crash(link), Arc::downgrade(link));
            let mut crashes = self.collection.crashes.lock();
            let count = crashes.count + u32::from(!crashes.run.ptr_eq(&run));
            retry_in_ms = retry_in_ms.max(harm.wait_ms(count).min(limit_ms));
            *crashes = Crashes { count, run, retry_at_ms: now_ms() + retry_in_ms, why: why.clone() };
        }
        attempts.retry_at_ms = now_ms() + retry_in_ms;
        if self.is_wanted() && (is_crash || self.errors.came(now_ms()).is_some()) {
            tracing::error!(dir = %self.dir.display(), why = error.to_string(), retry_in_ms, "cannot open an index");
        }
        self.backlog.lock().failure = Some(SearchFault::Failed(why));
    }
}

/// Reads all pages of an index's stamps.
pub(crate) fn list_stamps(
    connection: &mut Connection,
    max_keys: usize,
    timeout: Duration,
) -> Result<BTreeMap<String, String>, CallError> {
    let (mut listed, mut cursor, mut count) = (BTreeMap::new(), None, 0);
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        let page: Stamps = connection.call(&Request::Stamps { cursor: cursor.as_deref() })?;
        let rows = page.rows.unwrap_or_default();
        if rows.iter().any(|(key, stamp)| key.len().max(stamp.len()) > MAX_KEY_BYTES) {
            return Err(CallError::Refused(format!(
                "`stamps` lists a key or a stamp of more than {MAX_KEY_BYTES} bytes"
            )));
        }
        count += rows.len().max(1);
        listed.extend(rows);
        if page.cursor.is_none() {
            return Ok(listed);
        } else if count > max_keys {
            return Err(CallError::Refused(
                "`stamps` does not end: its last page must have no `cursor`".to_owned(),
            ));
        } else if tokio::time::Instant::now() >= deadline {
            return Err(CallError::Late(format!("`stamps` did not reach its last page within {timeout:?}")));
        }
        cursor = page.cursor;
    }
}

/// Returns the keys whose stamps differ, or that only one side has.
fn differences(rows: Vec<Stamp>, mut listed: BTreeMap<String, String>) -> Queue {
    let differs = |row: &Stamp| listed.remove(&*row.key).is_none_or(|stamp| stamp != stamp_of(row.position));
    let mut queue: Queue = rows.into_iter().filter(differs).map(|row| (row.key, Kind::Put)).collect();
    listed.into_keys().for_each(|key| queue.push(key.into(), Kind::Removal));
    queue
}
