//! Identifies the attempts of a write to a data node, so that the write takes effect at most once, and only while its call runs
//! (docs/reference/write-ids.md).
//!
//! A *writer* is a random number that runs one *call* at a time, like a slot in NFSv4.1 (RFC 8881, section 2.10.6). So the start
//! of a call tells a primary that the writer's earlier calls have ended. A client needs as many writers as it has concurrent
//! calls, and keeps them in a pool, [`Writers`].
//!
//! A call's sequence number comes from the wall clock. Any increasing number would be safe. With the clock, a new writer usually
//! starts above all writers that a primary has forgotten, and so needs no round trip to find out where to start.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::chance;
use crate::clock::{Clock, SystemClock};
use crate::ids::CollectionId;
pub use crate::ids::WriteId;

/// The request header that carries a [`WriteId`].
pub const HEADER: &str = "x-write-id";

/// How far a sequence number may be ahead of a node's clock, in microseconds: 142 years. The limit rises with the clock, so no
/// client can use up the numbers.
const MAX_LEAD_US: u64 = 1 << 52;

impl WriteId {
    /// Returns the value of [`HEADER`] for an attempt that may take effect only in `collection`.
    #[must_use]
    pub fn header_in(self, collection: Option<CollectionId>) -> String {
        match collection {
            Some(collection) => format!("{self}-{collection}"),
            None => self.to_string(),
        }
    }

    /// Parses the value of [`HEADER`]. Returns the id, and the collection if the value names one.
    #[must_use]
    pub fn from_header(text: &str) -> Option<(Self, Option<CollectionId>)> {
        let (id, collection) = Self::parse_start(text)?;
        let collection = match collection {
            Some(number) => Some(CollectionId(number.parse().ok()?)),
            None => None,
        };
        let limit = now_us().saturating_add(MAX_LEAD_US);
        let is_valid = (1..=limit).contains(&id.sequence) && id.attempt > 0;
        is_valid.then_some((id, collection))
    }
}

/// A client's pool of writers. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Writers(Arc<Pool>);

#[derive(Debug, Default)]
struct Pool {
    /// The last id of each idle writer. The most recent one is reused first, so that the primaries have few writers to remember.
    idle: Mutex<Vec<WriteId>>,
    /// Added to the wall clock, in microseconds.
    offset_us: AtomicU64,
}

impl Writers {
    /// Starts a call. It occupies a writer until it is dropped.
    #[must_use]
    pub fn call(&self) -> Call {
        let idle = self.idle().pop();
        let last = idle.unwrap_or_else(new_writer);
        let mut call = Call { writers: self.clone(), last };
        call.begin();
        call
    }

    /// Makes later calls start at `next_sequence` or above. That number comes with the error `write_fenced`.
    pub fn raise_to(&self, next_sequence: u64) {
        self.0.offset_us.fetch_max(next_sequence.saturating_sub(now_us()), Ordering::Relaxed);
    }

    fn idle(&self) -> MutexGuard<'_, Vec<WriteId>> {
        self.0.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One write, with all its attempts.
#[derive(Debug)]
pub struct Call {
    writers: Writers,
    last: WriteId,
}

impl Call {
    /// Returns the id for the next attempt.
    pub fn next_attempt(&mut self) -> WriteId {
        self.last.attempt = self.last.attempt.saturating_add(1);
        self.last
    }

    /// Replaces a fenced call by a new one. That gets a new writer too, since the old one may be in use elsewhere, such as in a
    /// clone of this machine.
    pub fn replace(&mut self) {
        self.last = new_writer();
        self.begin();
    }

    fn begin(&mut self) {
        let by_clock = now_us().saturating_add(self.writers.0.offset_us.load(Ordering::Relaxed));
        self.last.sequence = by_clock.max(self.last.sequence.saturating_add(1));
        self.last.attempt = 0;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.writers.idle().push(self.last);
    }
}

fn new_writer() -> WriteId {
    WriteId::new(chance::in_range(0..=u64::MAX), 0, 0)
}

fn now_us() -> u64 {
    SystemClock.wall_ms().saturating_mul(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_has_three_numbers_and_an_optional_collection() {
        let id = WriteId::new(0xab, 17, 2);
        assert_eq!(id.to_string(), "00000000000000ab-17-2");
        for collection in [None, Some(CollectionId(64))] {
            assert_eq!(WriteId::from_header(&id.header_in(collection)), Some((id, collection)));
        }
        for end in ["", "-17", "-0-1", "-17-0", "-17-1-docs", "-17-1-64-1", "-18446744073709551615-1"] {
            assert_eq!(WriteId::from_header(&format!("00000000000000ab{end}")), None, "{end}");
        }
        assert_eq!(WriteId::from_header("ab-17-1"), None);
    }

    #[test]
    fn damaged_id_is_not_decoded() {
        let id = WriteId::new(0xab, 17, 2);
        let json = serde_json::to_string(&id).unwrap();
        assert_eq!(serde_json::from_str::<WriteId>(&json).unwrap(), id);
        assert!(serde_json::from_str::<WriteId>(&json.replace("-17-", "-97-")).is_err());
    }

    #[test]
    fn only_concurrent_calls_have_different_writers() {
        let writers = Writers::default();
        let mut first = writers.call();
        let id = first.next_attempt();
        assert_eq!(first.next_attempt(), WriteId { attempt: 2, ..id });
        assert_ne!(writers.call().next_attempt().writer, id.writer);
        drop(first);
        let next = writers.call().next_attempt();
        assert_eq!((next.writer, next.attempt), (id.writer, 1));
        assert!(next.sequence > id.sequence);
    }

    #[test]
    fn slow_clock_is_corrected_for_all_writers() {
        let writers = Writers::default();
        let next_sequence = 2 * now_us();
        writers.raise_to(next_sequence);
        assert!(writers.call().next_attempt().sequence >= next_sequence);
    }
}
