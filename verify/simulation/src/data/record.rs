//! Records the operations of data clients and their replies, for the checkers.
//!
//! Each call and each return takes a number from the run's counter, so all events of a run are totally ordered. A written value
//! is unique within a run, so it identifies its write.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};

use super::keys::PlacedKey;

/// A run's counter of calls and returns. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Events(Arc<AtomicU64>);

impl Events {
    /// Returns the next event number, starting at 1.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// One operation, from its call to its return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The client. It has at most one operation in flight.
    pub client: u32,
    /// The event of its call.
    pub call: u64,
    /// The event of its return.
    pub returned: u64,
    /// The key.
    pub key: PlacedKey,
    /// The stamp that a conditional write expects.
    pub if_stamp: Option<Position>,
    /// The writer or gateway whose later writes fence this one, once it is given up.
    pub writer: Option<u64>,
    /// The operation and its outcome.
    pub act: Recorded,
}

/// An operation on a key, with its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recorded {
    /// A put, or a delete of one of the client's own keys.
    Write {
        /// The new value, or `None` for a delete.
        value: Option<String>,
        /// The outcome.
        outcome: WriteOutcome,
    },
    /// A read with its result, or `None` if it failed.
    Read(Option<Found>),
}

/// The outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write is on every in-sync copy.
    Acknowledged {
        /// The primary that acknowledged it.
        by: NodeId,
        /// The write's epoch and sequence number.
        position: Position,
    },
    /// The write may have taken effect or may still do so, at most once.
    Unknown,
    /// The write had no effect, and never will.
    NotDone,
    /// The write had no effect, because its key did not have the expected stamp.
    ConditionFailed,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The node that served the read.
    pub by: NodeId,
    /// The epoch under which it served the read.
    pub epoch: Epoch,
    /// The position of the key's last write, if there is one.
    pub position: Option<Position>,
    /// Its value.
    pub value: Option<String>,
}

/// Number of operations by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// Writes and deletes that were acknowledged.
    pub acknowledged: u64,
    /// Writes and deletes with an unknown outcome.
    pub unknown: u64,
    /// Writes and deletes that were not done.
    pub not_done: u64,
    /// Successful reads.
    pub read: u64,
    /// Failed reads.
    pub unread: u64,
}

/// Records operations. Clones share the records.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    events: Events,
    all: Arc<Mutex<Vec<Record>>>,
    stale_reads: Arc<Mutex<Vec<Record>>>,
}

impl Recorder {
    /// Creates an empty recorder that takes its event numbers from `events`.
    #[must_use]
    pub fn new(events: Events) -> Self {
        Self { events, ..Self::default() }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Record>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the event number for a call, or for a return.
    pub(crate) fn call(&self) -> u64 {
        self.events.next()
    }

    /// Records the return of the operation that was called at event `call`.
    pub(crate) fn returned(
        &self,
        client: u32,
        call: u64,
        key: &PlacedKey,
        if_stamp: Option<Position>,
        act: Recorded,
    ) {
        let returned = self.events.next();
        self.add(Record { client, call, returned, key: key.clone(), if_stamp, writer: None, act });
    }

    /// Records an operation that has just returned.
    pub(crate) fn add(&self, record: Record) {
        self.all().push(record);
    }

    /// Records the return of a successful stale read that was called at event `call`.
    pub(crate) fn stale_read_returned(&self, client: u32, call: u64, key: &PlacedKey, found: Found) {
        let (returned, act) = (self.events.next(), Recorded::Read(Some(found)));
        let record = Record { client, call, returned, key: key.clone(), if_stamp: None, writer: None, act };
        self.stale_reads.lock().unwrap_or_else(PoisonError::into_inner).push(record);
    }

    /// Returns the successful stale reads.
    #[must_use]
    pub fn stale_reads(&self) -> Vec<Record> {
        self.stale_reads.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns all completed operations except stale reads, in the order of their returns. In-flight operations are missing, so
    /// stop the clients first: see [`super::client::DataClient::stop`].
    #[must_use]
    pub fn records(&self) -> Vec<Record> {
        self.all().clone()
    }

    /// Counts the operations by outcome.
    #[must_use]
    pub fn counts(&self) -> RecordCounts {
        let mut counts = RecordCounts::default();
        for record in self.all().iter() {
            let count = match &record.act {
                Recorded::Write { outcome: WriteOutcome::Acknowledged { .. }, .. } => {
                    &mut counts.acknowledged
                }
                Recorded::Write { outcome: WriteOutcome::Unknown, .. } => &mut counts.unknown,
                Recorded::Write {
                    outcome: WriteOutcome::NotDone | WriteOutcome::ConditionFailed, ..
                } => &mut counts.not_done,
                Recorded::Read(Some(_)) => &mut counts.read,
                Recorded::Read(None) => &mut counts.unread,
            };
            *count += 1;
        }
        counts
    }
}

/// Describes each invalid read of a client's own key. A read must return the owner's last acknowledged write before it, a write
/// with an unknown outcome, or a concurrent write. These keys have a single writer, so no search for an order is needed.
#[must_use]
pub fn wrong_reads_of_own_keys(records: &[Record]) -> Vec<String> {
    let mut by_key: BTreeMap<&PlacedKey, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.key.owner.is_some()) {
        by_key.entry(&record.key).or_default().push(record);
    }
    let mut wrong = Vec::new();
    for of_key in by_key.values_mut() {
        of_key.sort_by_key(|record| record.call);
        let reads = of_key.iter().filter_map(|record| match &record.act {
            Recorded::Read(Some(found)) => Some((*record, found)),
            Recorded::Read(None) | Recorded::Write { .. } => None,
        });
        for (read, found) in reads {
            if !may_be_found(of_key, read, found.value.as_ref()) {
                wrong.push(format!(
                    "{} answered client {} for {:?}: {found:?}",
                    found.by, read.client, read.key
                ));
            }
        }
    }
    wrong
}

fn may_be_found(of_key: &[&Record], read: &Record, value: Option<&String>) -> bool {
    let mut settled: Option<&String> = None;
    let mut may = false;
    for record in of_key.iter().filter(|record| record.call < read.returned) {
        let Recorded::Write { value: written, outcome } = &record.act else { continue };
        match outcome {
            WriteOutcome::NotDone | WriteOutcome::ConditionFailed => {}
            WriteOutcome::Acknowledged { .. } if record.returned < read.call => settled = written.as_ref(),
            // A write with an unknown outcome may take effect at any time, even after later writes.
            WriteOutcome::Acknowledged { .. } | WriteOutcome::Unknown => may |= written.as_ref() == value,
        }
    }
    may || settled == value
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::ShardId;

    use super::*;

    fn record(call: u64, returned: u64, act: Recorded) -> Record {
        let key = PlacedKey { shard: ShardId(0), key: "own1-0".into(), owner: Some(1) };
        Record { client: 1, call, returned, key, if_stamp: None, writer: None, act }
    }

    fn write(call: u64, value: Option<&str>, outcome: WriteOutcome) -> Record {
        record(call, call + 1, Recorded::Write { value: value.map(str::to_owned), outcome })
    }

    fn found(call: u64, value: Option<&str>) -> Record {
        let by = NodeId::new("d1").unwrap();
        let value = value.map(str::to_owned);
        record(call, call + 1, Recorded::Read(Some(Found { by, epoch: Epoch(1), position: None, value })))
    }

    #[test]
    fn lost_write_stale_read_and_undone_delete_are_detected() {
        let position = Position { epoch: Epoch(1), n: 1 };
        let done = || WriteOutcome::Acknowledged { by: NodeId::new("d1").unwrap(), position };
        let writes = [
            write(1, Some("a"), done()),
            write(3, Some("b"), WriteOutcome::Unknown),
            write(5, Some("c"), WriteOutcome::NotDone),
            write(7, None, done()),
        ];
        let wrong = |read: Record| !wrong_reads_of_own_keys(&[&writes[..], &[read]].concat()).is_empty();
        assert!(!wrong(found(9, None)));
        assert!(!wrong(found(9, Some("b"))), "an unknown write may come late");
        assert!(wrong(found(9, Some("a"))), "a delete undone");
        assert!(wrong(found(9, Some("c"))));
        let early = record(2, 4, Recorded::Read(None));
        assert!(!wrong(Record { act: found(0, Some("b")).act, ..early.clone() }), "one in flight");
        assert!(wrong(Record { act: found(0, Some("x")).act, ..early }));
        let lost = [&writes[..1], &[found(9, None)]].concat();
        assert_eq!(wrong_reads_of_own_keys(&lost).len(), 1);
    }
}
