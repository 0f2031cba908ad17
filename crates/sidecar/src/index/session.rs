//! Sends changes to an open index, and remembers where the index differs from the row file.
//!
//! Invariant: the index has the file's state of every key that is neither in the backlog nor *unsettled*. A key is unsettled if a
//! query has put its unflushed state into the index, or if sending it has not succeeded.

use std::collections::BTreeMap;

use ruvector_cluster_data_node::node::{Row, SearchFault, StoreFault};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_server::json::JsonText;
use tokio::time::Instant;

use super::Index;
use super::pace::BATCH_TIME;
use super::queue::Kind;
use super::suspects::{Harm, Suspects};
use crate::now_ms;
use crate::program::{CallError, Connection};
use crate::protocol::{Applied, BATCH_BYTES, Done, Put, Request, encoded_bytes, stamp_of};

/// How long after a failed query its unflushed row is checked against the file. Until then, health shows the failure.
const RECHECK_UNFLUSHED_MS: u64 = 3_000;
/// How long after a failed read of a row it is read again.
const REREAD_MS: u64 = 1_000;
/// How many keys a log line lists.
const LOGGED_KEYS: usize = 16;

/// The state that the index should have for a key.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) key: Key,
    /// `None` to remove the key.
    pub(super) row: Option<Row>,
    /// The state is from the file, and not from a query's view.
    pub(super) is_flushed: bool,
}

impl Change {
    fn position(&self) -> Option<Position> {
        self.row.as_ref().map(|row| row.position)
    }

    fn bytes(&self) -> usize {
        let value = self.row.as_ref().and_then(|row| str::from_utf8(&row.value).ok());
        self.key.len() + value.map_or(0, encoded_bytes)
    }
}

/// What the index has for an unsettled key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Held {
    /// This version, or no row.
    Version(Option<Position>),
    /// Anything. The background thread sends the file's state from this time on.
    Unknown { retry_at_ms: u64 },
    /// Like `Unknown`, because the row can't be read. That is not the index's fault, so it doesn't count as backlog.
    Unreadable { retry_at_ms: u64 },
}

/// What is needed to process the response to an `apply`, besides its changes.
struct Sent {
    began: Instant,
    puts: usize,
    /// The keys whose values are not JSON.
    rejected: Vec<String>,
}

pub(super) struct Session {
    pub(super) connection: Connection,
    unsettled: BTreeMap<Key, Held>,
    /// The connection's late call, if that is an `apply`. Its response counts, or a slow row would be sent for ever.
    late_batch: Option<(Vec<Change>, Sent)>,
}

/// The right to call an index's program.
pub(super) struct Caller<'a> {
    pub(super) index: &'a Index,
    pub(super) session: &'a mut Session,
    pub(super) suspects: &'a mut Suspects,
    /// Lets other searches use the core of a query that waits for the program.
    pub(super) yield_now: &'a dyn Fn(),
}

impl Session {
    pub(super) fn new(connection: Connection) -> Self {
        Self { connection, unsettled: BTreeMap::new(), late_batch: None }
    }

    pub(super) fn unsettled_keys(&self) -> impl Iterator<Item = &Key> {
        self.unsettled.keys()
    }

    /// Iterates over the keys that should be sent again.
    pub(super) fn due_keys(&self, now_ms: u64) -> impl Iterator<Item = &Key> {
        let is_due = move |held: &Held| matches!(held, Held::Unknown { retry_at_ms } | Held::Unreadable { retry_at_ms } if *retry_at_ms <= now_ms);
        self.unsettled.iter().filter(move |(_, held)| is_due(held)).map(|(key, _)| key)
    }

    fn settle(&mut self, change: &Change) {
        match change.is_flushed {
            true => self.unsettled.remove(&change.key),
            false => self.unsettled.insert(change.key.clone(), Held::Version(change.position())),
        };
    }
}

impl Caller<'_> {
    /// Reads the file's state of `key`. After an error, the key is unsettled.
    pub(super) fn read(&mut self, key: Key) -> Result<Change, StoreFault> {
        let unreadable = Held::Unreadable { retry_at_ms: now_ms() + REREAD_MS };
        let row = self
            .index
            .rows
            .row(&key)
            .inspect_err(|_| _ = self.session.unsettled.insert(key.clone(), unreadable))?;
        Ok(Change { key, row, is_flushed: true })
    }

    /// Sends one batch of the keys that `next` returns. Returns whether there were any. A row that can't be read fails the next
    /// query, so that the data node library repairs it.
    pub(super) fn refresh(&mut self, mut next: impl FnMut() -> Option<Key>) -> Result<bool, SearchFault> {
        let (mut changes, mut bytes, mut taken) = (Vec::new(), 0, 0);
        let limit = self.index.backlog.lock().next_batch_keys();
        while taken < limit
            && bytes < BATCH_BYTES
            && let Some(key) = next()
        {
            taken += 1;
            changes.extend(self.read(key).ok().inspect(|change| bytes += change.bytes()));
        }
        // Suspects take a call each, so the rest of them waits for the next turn.
        match self.apply(changes, now_ms() + BATCH_TIME.as_millis() as u64) {
            Ok(()) | Err(SearchFault::Behind(_)) => Ok(taken > 0),
            Err(fault) => Err(fault),
        }
    }

    /// Makes the changes, at most one for each key. Stops at the first failure, and at `until_ms`.
    pub(super) fn apply(&mut self, changes: Vec<Change>, until_ms: u64) -> Result<(), SearchFault> {
        let applied = self.apply_all(changes, until_ms);
        self.publish_failure();
        applied?;
        self.session.connection.link().note_indexed();
        self.index.backlog.lock().end_batch();
        Ok(())
    }

    /// Waits for the response to the connection's late call.
    pub(super) fn finish_late(&mut self) {
        if let Some((batch, sent)) = self.session.late_batch.take() {
            let applied = self.session.connection.finish();
            self.conclude(&batch, sent, applied).ok();
            self.publish_failure();
        } else {
            // The query's client has got an error already.
            self.session.connection.finish::<Done>().ok();
        }
        self.index.backlog.lock().late_call = None;
    }

    fn publish_failure(&self) {
        let is_unknown = |key: &Key| matches!(self.session.unsettled.get(key), Some(Held::Unknown { .. }));
        self.index.backlog.lock().failure = self.suspects.describe_first(|key, _| is_unknown(key));
        self.publish_unsent();
    }

    fn publish_unsent(&self) {
        let unknown =
            self.session.unsettled.values().filter(|held| matches!(held, Held::Unknown { .. })).count();
        self.index.backlog.lock().set_unsent(unknown, now_ms());
    }

    fn apply_all(&mut self, changes: Vec<Change>, until_ms: u64) -> Result<(), SearchFault> {
        let (mut usual, mut alone, mut blocked) = (Vec::new(), Vec::new(), Ok(()));
        for change in changes {
            if self.session.unsettled.get(&change.key) == Some(&Held::Version(change.position())) {
                if change.is_flushed {
                    self.session.settle(&change);
                }
                continue;
            }
            let (now_ms, suspect) = (now_ms(), self.suspects.get(&change.key, change.position()));
            let waiting = suspect.filter(|suspect| suspect.retry_at_ms > now_ms);
            let retry_at_ms = match change.is_flushed {
                true => waiting.map_or(0, |suspect| suspect.retry_at_ms),
                false => now_ms + RECHECK_UNFLUSHED_MS,
            };
            self.session.unsettled.insert(change.key.clone(), Held::Unknown { retry_at_ms });
            match (suspect, waiting) {
                (None, _) => usual.push(change),
                (Some(_), None) => alone.push(change),
                (Some(_), Some(_)) => blocked = Err(SearchFault::Failed("a row can't be indexed".to_owned())),
            }
        }
        let mut rest = &usual[..];
        while !rest.is_empty() {
            let kind = if rest.iter().any(|change| change.row.is_some()) { Kind::Put } else { Kind::Removal };
            let (limit, mut bytes) = (self.index.backlog.lock().batch_keys(kind), 0);
            let fits = |change: &&Change| {
                let fits = bytes < BATCH_BYTES;
                bytes += change.bytes();
                fits
            };
            let batch;
            (batch, rest) = rest.split_at(rest.iter().take(limit).take_while(fits).count());
            self.send(batch, until_ms)?;
        }
        alone.chunks(1).try_for_each(|batch| self.send(batch, until_ms))?;
        blocked
    }

    fn send(&mut self, batch: &[Change], until_ms: u64) -> Result<(), SearchFault> {
        if now_ms() >= until_ms {
            return Err(SearchFault::Behind("the index is catching up".to_owned()));
        }
        self.publish_unsent();
        let (mut put, mut remove, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
        for Change { key, row, .. } in batch {
            match row.as_ref().map(|row| (row.position, serde_json::from_slice::<JsonText<&str>>(&row.value)))
            {
                Some((position, Ok(value))) => put.push(Put { key, stamp: stamp_of(position), value }),
                None => remove.push(&**key),
                // Another kind of data node has written it.
                Some((_, Err(_))) => {
                    remove.push(&**key);
                    rejected.push(key.to_string());
                }
            }
        }
        let sent = Sent { began: Instant::now(), puts: put.len(), rejected };
        match self.session.connection.call_yielding(&Request::Apply { put, remove }, self.yield_now) {
            Err(CallError::Late(why)) => {
                self.session.late_batch = Some((batch.to_vec(), sent));
                self.index.note_late(&why);
                Err(SearchFault::Behind(why))
            }
            applied => self.conclude(batch, sent, applied),
        }
    }

    /// Records the outcome of an `apply`.
    fn conclude(
        &mut self,
        batch: &[Change],
        sent: Sent,
        applied: Result<Applied, CallError>,
    ) -> Result<(), SearchFault> {
        let Sent { began, puts, mut rejected } = sent;
        let removals = batch.len() - puts;
        // A batch that has timed out shows that the index is slow, but a quick failure shows nothing.
        if applied.is_ok() || began.elapsed() > BATCH_TIME {
            self.index.backlog.lock().observe_batch(puts, removals, began.elapsed(), now_ms());
        }
        let applied = applied.map_err(|error| self.blame(batch, &error))?;
        rejected.extend(applied.rejected.into_iter().flatten().take(puts));
        self.index.host.count_rejected(
            &self.index.dir,
            &rejected[..rejected.len().min(LOGGED_KEYS)],
            rejected.len(),
        );
        for change in batch {
            self.suspects.clear(&change.key, change.position());
            self.session.settle(change);
        }
        Ok(())
    }

    fn blame(&mut self, batch: &[Change], error: &CallError) -> SearchFault {
        let why = error.to_string();
        let harm = match error {
            CallError::Refused(_) => Harm::Error,
            CallError::Failed(_) => self.index.harm_of_crash(self.session.connection.link()),
            CallError::Unsent(_) | CallError::Late(_) => return SearchFault::Failed(why),
        };
        let versions: Vec<_> = batch.iter().map(|change| (&change.key, change.position())).collect();
        self.suspects.blame(&versions, harm, &why, now_ms());
        let is_logged = harm != Harm::Error || self.index.errors.came(now_ms()).is_some();
        if is_logged {
            let keys: Vec<_> = versions.iter().take(LOGGED_KEYS).map(|(key, _)| key).collect();
            let (dir, count) = (self.index.dir.display(), batch.len());
            tracing::error!(%dir, count, ?keys, why, "`apply` failed; each of these rows is sent again on its own");
        }
        SearchFault::Failed(why)
    }
}
