//! Remembers the latest call of each writer, so that a primary applies a write at most once, and never after its call has ended.
//! [`write_id`](ruvector_cluster_protocol::write_id) defines the terms.
//!
//! The table is a function of the log, whose entries carry their ids. A copy's [`Tail`](super::tail::Tail) has the table as of its
//! floor, so the table survives whatever the tail survives: a restart, an alignment and a split. A fill starts with the primary's
//! table.
//!
//! The table is bounded, so it must forget writers. As in SCMP (Liskov, Shrira and Wroclawski, 1991), it keeps the highest sequence
//! number that it has forgotten, the *horizon*. A call of an unknown writer is new only if its number is above the horizon. That
//! also stops a first attempt that arrives after its writer was forgotten.
//!
//! Invariants:
//! 1. Each call in the log is at or below its writer's call in the table, or at or below the horizon if the writer is absent.
//! 2. A call's keys are either all those that the log has for it, up to `MAX_KEYS_OF_CALL`, or marked as forgotten.
//!
//! Caveats:
//! - A node of 0.1.17 drops the ids. The table then lacks calls, but never has one that the log lacks.
//! - Keys are compared by a 64-bit hash. Two of a batch's 10,000 keys collide with a probability below 2^-38.

mod encoding;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::ids::{Position, WriteId};

use super::Key;

/// The number of writers that a table retains. It exceeds the number of requests that a node serves at once.
pub(super) const MAX_WRITERS: usize = 4_096;
/// The number of keys that a table retains for all its calls. Their hashes take 512 KiB.
const MAX_KEYS: usize = 65_536;
/// The number of keys that are recorded for one call. A batch has at most 10,000. Only a request with a filter writes more, and
/// each of its attempts selects the further rows again.
const MAX_KEYS_OF_CALL: usize = 16_384;

/// The key of a *marker*: a log entry that only records an attempt, and so fences the earlier attempts of its call. To a store,
/// it is the delete of an absent key. The key is longer than the 512 bytes that the data nodes accept from clients.
pub(crate) static MARKER_KEY: LazyLock<Key> = LazyLock::new(|| format!("{:~<513}", "~write marker").into());

/// The latest calls of a shard's writers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WriterTable {
    calls: BTreeMap<u64, LastCall>,
    /// The highest sequence number of a forgotten writer.
    horizon: u64,
    /// The number of keys in all calls.
    key_count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LastCall {
    sequence: u64,
    attempt: u32,
    /// The position of the call's last write, or of its first marker if it has no write.
    position: Position,
    /// The sorted hashes of the keys that the call has written. `None` once they are forgotten.
    keys: Option<Vec<u64>>,
}

impl LastCall {
    fn key_count(&self) -> usize {
        self.keys.as_ref().map_or(0, Vec::len)
    }
}

/// What a table says about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The write is not in the log, and may be applied.
    New,
    /// The write is in the log, at this position or before it.
    Repeat(Position),
    /// The write's attempt has been superseded, or the table can't tell whether the write is in the log.
    Fenced,
    /// The write is of its call's first attempt, and no other attempt has written. The table has forgotten the call's keys, so the
    /// write is new unless that attempt was sent twice.
    OnlyAttempt,
}

impl WriterTable {
    /// Whether the table has never recorded a call.
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty() && self.horizon == 0
    }

    /// Decides whether the attempt `id` may write `key`.
    pub(super) fn check(&self, id: WriteId, key: &str) -> Verdict {
        if is_on(Mutant::WriteIdIgnored) {
            return Verdict::New;
        }
        let Some(call) = self.calls.get(&id.writer) else {
            let is_new = id.sequence > self.horizon || is_on(Mutant::ForgottenWriterIsNew);
            return if is_new { Verdict::New } else { Verdict::Fenced };
        };
        if id.sequence > call.sequence {
            return Verdict::New;
        }
        if id.sequence < call.sequence
            || (id.attempt < call.attempt && !is_on(Mutant::EarlierAttemptAccepted))
        {
            return Verdict::Fenced;
        }
        match &call.keys {
            Some(keys) if keys.binary_search(&hash_of_key(key)).is_ok() => Verdict::Repeat(call.position),
            Some(_) => Verdict::New,
            None if id.attempt == 1 => Verdict::OnlyAttempt,
            None => Verdict::Fenced,
        }
    }

    /// Returns a sequence number for a new writer whose clock is behind. It is above the median, so that the horizon doesn't pass
    /// the writer again soon. The highest number would spread one client's fast clock to all others.
    pub(super) fn next_sequence(&self) -> u64 {
        let mut sequences: Vec<u64> = self.calls.values().map(|call| call.sequence).collect();
        let middle = sequences.len() / 2;
        let median = if sequences.is_empty() { 0 } else { *sequences.select_nth_unstable(middle).1 };
        median.max(self.horizon).saturating_add(1)
    }

    /// Records the next entry of the log. `max_writers` is [`MAX_WRITERS`], except in tests.
    pub(super) fn record(&mut self, id: WriteId, key: &str, position: Position, max_writers: usize) {
        // The primary that accepted this entry may have remembered more than this table. Its call's earlier keys are then missing
        // here, so the call has to stay forgotten.
        if id.sequence <= self.horizon && !self.calls.contains_key(&id.writer) {
            return;
        }
        let new_call = || LastCall { sequence: id.sequence, attempt: 0, position, keys: Some(Vec::new()) };
        let call = self.calls.entry(id.writer).or_insert_with(new_call);
        if id.sequence < call.sequence {
            return;
        }
        if id.sequence > call.sequence {
            self.key_count -= call.key_count();
            *call = new_call();
        }
        call.attempt = call.attempt.max(id.attempt);
        if key != &**MARKER_KEY {
            call.position = position;
            let hash = hash_of_key(key);
            if let Some(keys) = &mut call.keys
                && keys.len() < MAX_KEYS_OF_CALL
                && let Err(index) = keys.binary_search(&hash)
            {
                keys.insert(index, hash);
                self.key_count += 1;
            }
        }
        if self.key_count > MAX_KEYS {
            self.forget_keys();
        }
        if self.calls.len() > max_writers {
            self.forget_writers();
        }
    }

    /// Forgets the keys of the calls that wrote least recently. It frees an eighth of the limit, so that sorting is rare. Their
    /// writers stay, so large batches don't raise the horizon for other clients.
    fn forget_keys(&mut self) {
        let mut calls: Vec<&mut LastCall> = self.calls.values_mut().collect();
        calls.sort_by_key(|call| call.position);
        // A small call frees little, and is as likely to be repeated as a large one.
        let share = MAX_KEYS / MAX_WRITERS / 2;
        for call in calls.into_iter().filter(|call| call.key_count() > share) {
            if self.key_count <= MAX_KEYS - MAX_KEYS / 8 {
                break;
            }
            self.key_count -= call.key_count();
            call.keys = None;
        }
    }

    /// Forgets an eighth of the writers. The half that wrote most recently is spared, since their calls may still run. Among the
    /// others, those with the lowest sequence numbers go, since that raises the horizon least.
    fn forget_writers(&mut self) {
        let mut writers: Vec<(&u64, &LastCall)> = self.calls.iter().collect();
        writers.sort_by_key(|(_, call)| call.position);
        writers.truncate(self.calls.len().div_ceil(2));
        writers.sort_by_key(|(_, call)| call.sequence);
        writers.truncate(self.calls.len().div_ceil(8));
        let forgotten: Vec<u64> = writers.into_iter().map(|(writer, _)| *writer).collect();
        for call in forgotten.iter().filter_map(|writer| self.calls.remove(writer)) {
            self.horizon = self.horizon.max(call.sequence);
            self.key_count -= call.key_count();
        }
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::Epoch;

    use super::*;

    /// A table, and the length of its log.
    #[derive(Default)]
    struct Log {
        table: WriterTable,
        n: u64,
    }

    impl Log {
        /// Applies a write, as a primary would.
        fn write(&mut self, id: WriteId, key: &str) -> Verdict {
            let verdict = self.table.check(id, key);
            if verdict == Verdict::New {
                self.n += 1;
                self.table.record(id, key, at(self.n), MAX_WRITERS);
            }
            verdict
        }
    }

    fn at(n: u64) -> Position {
        Position { epoch: Epoch(1), n }
    }

    #[test]
    fn each_key_of_a_call_is_applied_once() {
        let mut log = Log::default();
        assert_eq!(log.write(WriteId::new(1, 10, 1), "a"), Verdict::New);
        assert_eq!(log.write(WriteId::new(1, 10, 2), "a"), Verdict::Repeat(at(1)));
        assert_eq!(log.write(WriteId::new(1, 10, 2), "b"), Verdict::New);
        assert_eq!(log.write(WriteId::new(1, 10, 1), "c"), Verdict::Fenced, "a later attempt has written");
        assert_eq!(log.write(WriteId::new(1, 11, 1), "a"), Verdict::New);
        assert_eq!(log.write(WriteId::new(1, 10, 3), "c"), Verdict::Fenced, "the call has ended");
    }

    #[test]
    fn short_lived_writers_are_forgotten_but_their_attempts_stay_fenced() {
        let mut log = Log::default();
        let id = |writer, attempt| WriteId::new(writer, 1_000 + writer, attempt);
        for writer in 0..100_000 {
            assert_eq!(log.write(id(writer, 2), "k"), Verdict::New);
            assert!(log.table.calls.len() <= MAX_WRITERS);
        }
        assert_eq!(log.table.key_count, log.table.calls.len());
        assert!((0..100_000).all(|writer| log.table.check(id(writer, 1), "k") == Verdict::Fenced));
        assert_eq!(log.table.check(id(0, 3), "k"), Verdict::Fenced);
        assert_eq!(log.table.check(id(99_000, 3), "k"), Verdict::Repeat(at(99_001)));
    }

    #[test]
    fn writers_with_fast_clocks_do_not_interrupt_a_batch() {
        let mut log = Log::default();
        for writer in 1..=MAX_WRITERS as u64 {
            log.write(WriteId::new(writer, 1_000_000 + writer, 1), "k");
        }
        for key in 0..100 {
            assert_eq!(log.write(WriteId::new(0, 5, 1), &key.to_string()), Verdict::New);
        }
        assert_eq!(log.write(WriteId::new(u64::MAX, 6, 1), "k"), Verdict::Fenced);
        assert_eq!(log.write(WriteId::new(u64::MAX, log.table.next_sequence(), 1), "k"), Verdict::New);
    }

    #[test]
    fn large_batches_displace_only_the_keys_of_large_batches() {
        let mut log = Log::default();
        log.write(WriteId::new(100, 1, 1), "small");
        for writer in 0..8 {
            for key in 0..10_000 {
                assert_eq!(log.write(WriteId::new(writer, 10, 1), &key.to_string()), Verdict::New);
            }
        }
        assert!(log.table.key_count <= MAX_KEYS);
        assert_eq!(log.table.horizon, 0);
        assert_eq!(log.table.check(WriteId::new(100, 1, 2), "small"), Verdict::Repeat(at(1)));
        assert_eq!(log.table.check(WriteId::new(0, 10, 2), "0"), Verdict::Fenced);
        assert_eq!(log.table.check(WriteId::new(0, 10, 1), "next"), Verdict::OnlyAttempt);
        assert_eq!(log.table.check(WriteId::new(7, 10, 2), "0"), Verdict::Repeat(at(log.n)));
    }

    #[test]
    fn request_with_a_filter_does_not_displace_itself() {
        let mut log = Log::default();
        for key in 0..2 * MAX_KEYS {
            assert_eq!(log.write(WriteId::new(1, 10, 1), &key.to_string()), Verdict::New);
        }
        assert_eq!(log.table.key_count, MAX_KEYS_OF_CALL);
    }

    #[test]
    fn forgotten_call_does_not_return_with_some_of_its_keys() {
        let mut table = WriterTable::default();
        let id = WriteId::new(1, 10, 1);
        table.record(id, "a", at(1), 1);
        table.record(WriteId::new(2, 11, 1), "a", at(2), 1);
        table.record(id, "b", at(3), MAX_WRITERS);
        assert_eq!(table.check(id, "a"), Verdict::Fenced);
    }

    #[test]
    fn table_survives_its_encoding_unless_it_is_damaged() {
        let mut table = WriterTable::default();
        for n in 1..=20 {
            table.record(WriteId::new(n / 3, n / 3 + 1, 2), &n.to_string(), at(n), 4);
        }
        table.key_count -= table.calls.get_mut(&6).unwrap().keys.take().unwrap().len();
        let json = serde_json::to_string(&table).unwrap();
        assert_eq!(serde_json::from_str::<WriterTable>(&json).unwrap(), table);
        assert!(serde_json::from_str::<WriterTable>(&json.replacen("AAA", "ABA", 1)).is_err());
    }
}
