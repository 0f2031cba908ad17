//! Runs the background thread of one index. It opens the index whenever the program has started, and then sends the backlog.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::park_timeout;
use std::time::Duration;

use futures::executor::block_on;
use ruvector_cluster_data_node::node::Stamp;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_server::http::MAX_KEY_BYTES;

use super::queue::{Kind, Queue};
use super::session::Session;
use super::suspects::{Harm, Suspects};
use super::{Index, POLL};
use crate::now_ms;
use crate::program::{CallError, Connection, Failure, GRACE, Link};
use crate::protocol::{Done, MAX_BATCH_KEYS, Request, Stamps, stamp_of};

/// How often an idle thread checks its connection, and the keys that wait for a retry.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The initial pause after a failed `apply`. It doubles up to [`IDLE_TICK`].
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// After this many consecutive failures to open an index, its directory is emptied.
const MAX_OPEN_FAILURES: u32 = 3;
/// An index may list this many more keys than twice the rows. A longer list is taken for an endless one.
const SURPLUS_STAMPS: usize = 1_000_000;
/// The maximum wait before an index is opened again. A repaired program should not stay idle for long.
const MAX_OPEN_WAIT_MS: u64 = 60_000;

/// The consecutive failures to open an index.
#[derive(Default)]
struct Attempts {
    failures: u32,
    /// The crashes that another request may have caused.
    excused: u32,
    /// The program's run, if the last failure was a crash.
    crashed: Option<Arc<Link>>,
    retry_at_ms: u64,
}

impl Attempts {
    /// Returns the wait before the next attempt.
    fn fail(&mut self, error: &CallError, link: Arc<Link>) -> u64 {
        let harm = if matches!(error, CallError::Refused(_)) { Harm::Error } else { Harm::Crash };
        self.failures = self.failures.saturating_add(1);
        let wait_ms = harm.wait_ms(self.failures).min(MAX_OPEN_WAIT_MS);
        (self.crashed, self.retry_at_ms) = ((harm == Harm::Crash).then_some(link), now_ms() + wait_ms);
        wait_ms
    }

    /// Returns how many failures suggest that the index's files are corrupt. Call it after the restart, when the crashed
    /// program's other calls have ended.
    fn own_failures(&mut self) -> u32 {
        self.excused +=
            u32::from(self.crashed.take().is_some_and(|link| link.was_serving.load(Ordering::SeqCst)));
        self.failures - self.excused
    }
}

impl Index {
    pub(super) fn work(&self) {
        let _claim = self.host.program.claim(&self.dir);
        let mut attempts = Attempts::default();
        while self.is_wanted() {
            if self.is_quarantined(&self.calls.lock().suspects) {
                park_timeout(IDLE_TICK);
                continue;
            }
            let wait = Duration::from_millis(attempts.retry_at_ms.saturating_sub(now_ms()));
            let Some(link) = self.host.program.link().ok().filter(|_| wait.is_zero()) else {
                park_timeout(if wait.is_zero() { IDLE_TICK } else { wait });
                continue;
            };
            match self.open(&link, attempts.own_failures()) {
                Ok(()) => {
                    attempts = Attempts::default();
                    self.keep_up();
                    self.close(&link);
                }
                Err(CallError::Unsent(_)) => {}
                Err(error) => self.note_open_failure(&error, attempts.fail(&error, link)),
            }
        }
        // While the program closed the index, it may have created the directory of a deleted copy again.
        if matches!(self.dir.with_extension("").try_exists(), Ok(false)) {
            std::fs::remove_dir_all(&self.dir).ok();
        }
    }

    fn is_wanted(&self) -> bool {
        !self.is_closed.load(Ordering::SeqCst) && !self.host.program.is_stopping()
    }

    /// Whether the copy still has a row that crashes the program, and its retry is not due. The index then stays closed. It
    /// couldn't answer anyway, and each further row of that kind would cost the node's other indexes another crash.
    fn is_quarantined(&self, suspects: &Suspects) -> bool {
        let why = suspects.describe_first(|key, suspect| {
            suspect.harm == Harm::Crash
                && suspect.retry_at_ms > now_ms()
                && self.rows.position(key) == suspect.position
        });
        why.map(|why| self.backlog.lock().failure = Some(why)).is_some()
    }

    /// Opens the index, and queues the keys in which it differs from the rows.
    fn open(&self, link: &Arc<Link>, failures: u32) -> Result<(), CallError> {
        let _opening = block_on(self.host.opens.acquire());
        if !self.is_wanted() {
            return Err(CallError::Unsent(Failure::Closed));
        }
        self.prepare_dir(failures)
            .map_err(|error| CallError::Refused(format!("cannot prepare its directory: {error}")))?;
        let mut connection = link.connect()?;
        let opened = connection.call::<Done>(&Request::Open { dir: &self.dir, config: &self.config });
        let max_keys = 2 * self.rows.count() + SURPLUS_STAMPS;
        let listed = match opened
            .and_then(|_| list_stamps(&mut connection, max_keys, self.host.program.flags.open_timeout))
        {
            Ok(listed) => listed,
            Err(error) => {
                close(connection, link);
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

    fn prepare_dir(&self, failures: u32) -> std::io::Result<()> {
        if failures >= MAX_OPEN_FAILURES
            && std::fs::read_dir(&self.dir).is_ok_and(|mut files| files.next().is_some())
        {
            tracing::warn!(dir = %self.dir.display(), failures, "emptying the directory of an index that can't be opened");
            std::fs::remove_dir_all(&self.dir)?;
        }
        // Its parent is missing only if the copy was deleted, and must not return then.
        match std::fs::create_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created,
        }
    }

    fn note_open_failure(&self, error: &CallError, retry_in_ms: u64) {
        let why = error.to_string();
        if self.is_wanted() && (matches!(error, CallError::Failed(_)) || self.errors.came(now_ms()).is_some())
        {
            tracing::error!(dir = %self.dir.display(), why, retry_in_ms, "cannot open an index");
        }
        self.backlog.lock().failure = Some(format!("cannot open the index: {why}"));
    }

    /// Sends changes until the index has to be closed.
    fn keep_up(&self) {
        let mut pause = FIRST_PAUSE;
        while self.is_wanted() && self.backlog.lock().is_open() {
            // No query waits for the permit, and no other index for a query.
            let permit = block_on(self.host.batches.acquire());
            let Some(mut calls) = self.calls.try_lock() else {
                drop(permit);
                std::thread::sleep(POLL);
                continue;
            };
            if self.is_quarantined(&calls.suspects) {
                return;
            }
            let Some(mut caller) =
                calls.caller(self).filter(|caller| caller.session.connection.check_idle().is_ok())
            else {
                return;
            };
            let due: Vec<Key> = caller.session.due_keys(now_ms()).take(MAX_BATCH_KEYS).cloned().collect();
            let mut due = due.into_iter();
            let sent = match due.len() {
                0 => caller.refresh(|| self.backlog.lock().pop()),
                _ => caller.refresh(|| due.next()),
            };
            drop((calls, permit));
            match sent {
                Ok(true) => pause = FIRST_PAUSE,
                Ok(false) => park_timeout(IDLE_TICK),
                Err(_) => {
                    park_timeout(pause);
                    pause = IDLE_TICK.min(2 * pause);
                }
            }
        }
    }

    fn close(&self, link: &Link) {
        let mut calls = self.calls.lock();
        let session = calls.session.take();
        let queue = self.backlog.lock().close(now_ms());
        drop((calls, queue));
        session.into_iter().for_each(|session| close(session.connection, link));
    }
}

/// Closes an index. A program that keeps it open is killed, since its directory may be opened again or deleted next.
fn close(connection: Connection, link: &Link) {
    if link.failure().is_none() && !connection.close(GRACE) {
        link.fail(Failure::Broke(format!(
            "the program did not close an index's connection within {GRACE:?}"
        )));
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
        } else if count > max_keys || tokio::time::Instant::now() >= deadline {
            return Err(CallError::Refused(
                "`stamps` does not end: its last page must have no `cursor`".to_owned(),
            ));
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
