//! Decides *conditional* writes, which apply only if their key still has an expected stamp, or is still absent.
//!
//! The primary compares the condition with the key's last write in its own log. That is a write in flight if
//! there is one. Otherwise the primary reads the key's stamp from the store. Later writes of the key wait for
//! that read in the queue of `clients.rs`, and writes of other keys go on.
//!
//! - If the condition holds, the write gets the next position in the same step, and is an ordinary write from
//!   then on. A log that contains it also contains the write that it expected (invariant 2 of the replica).
//!   So the other copies never see a condition, and a new primary has nothing to check again.
//! - If the condition fails, the reply reveals the key's state, so it is a read. It waits until the other
//!   copies have confirmed the primary's epoch. If a write in flight was the reason, the reply also waits
//!   until that write is acknowledged, since a failover could still discard it.
//!
//! Invariants:
//! 1. A stamp is read only while its key has no write in flight, and is forgotten when the key gets one.
//! 2. Stamps and failed conditions are forgotten when the primary steps down, as it does for each new epoch
//!    and each cut. A write that is still queued is then decided again, or refused.

use std::collections::{BTreeMap, BTreeSet};

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::Position;

use super::lead::Lead;
use super::output::Output;
use super::{Key, OpId, Out};

/// The result of checking a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// The key's stamp is being read.
    Undecided,
    /// The store can't be read.
    Unreadable,
    Holds,
    /// The condition fails, provided that the writes up to this position are acknowledged.
    Fails(Position),
}

/// The progress of reading one key's stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Lookup {
    Wanted,
    /// The key is part of the read in flight.
    Reading,
    Found(Option<Position>),
    Unreadable,
}

/// The stamps that a primary needs for its queued conditional writes. The queue's limit bounds their number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stamps {
    lookups: BTreeMap<Key, Lookup>,
    /// The read in flight. There is at most one, so that a batch of writes needs few reads.
    read: Option<(OpId, Vec<Key>)>,
}

impl Stamps {
    pub(super) fn is_reading(&self) -> bool {
        self.read.is_some()
    }

    /// Forgets the stamp of a key that is being written, including one that is still being read.
    pub(super) fn forget(&mut self, key: &Key) {
        self.lookups.remove(key);
    }

    /// Drops all stamps but those of the `undecided` keys, and starts to read the ones that are missing.
    pub(super) fn read_missing(&mut self, undecided: &BTreeSet<Key>, out: &mut Out) {
        self.lookups.retain(|key, _| undecided.contains(key));
        if self.read.is_some() {
            return;
        }
        let mut keys = Vec::new();
        for (key, lookup) in self.lookups.iter_mut().filter(|(_, lookup)| **lookup == Lookup::Wanted) {
            *lookup = Lookup::Reading;
            keys.push(key.clone());
        }
        if !keys.is_empty() {
            let op = OpId(out.next());
            self.read = Some((op, keys.clone()));
            out.push(Output::ReadStamps { op, keys });
        }
    }

    /// Records the result of a read. Ignores a read from an earlier epoch.
    pub(super) fn on_read(&mut self, op: OpId, stamps: Option<Vec<Option<Position>>>) {
        let Some((_, keys)) = self.read.take_if(|(awaited, _)| *awaited == op) else { return };
        let mut stamps = stamps.into_iter().flatten();
        for key in keys {
            let result = stamps.next().map_or(Lookup::Unreadable, Lookup::Found);
            // A key in any other state was forgotten during the read, so the result may be outdated.
            if let Some(lookup @ Lookup::Reading) = self.lookups.get_mut(&key) {
                *lookup = result;
            }
        }
    }
}

impl Lead {
    /// Asks for the stamp of a key whose conditional write is still waiting for its turn. Otherwise later
    /// writes would take the window's free slots during the read, each time.
    pub(super) fn prefetch_stamp(&mut self, key: &Key) {
        if !self.stamps.lookups.contains_key(key) && self.pending.iter().all(|pending| pending.key != *key) {
            self.stamps.lookups.insert(key.clone(), Lookup::Wanted);
        }
    }

    /// Checks whether `key` has the stamp `expected` at the end of this primary's log. `None` expects it to be absent.
    pub(super) fn check_condition(&mut self, key: &Key, expected: Option<Position>) -> Check {
        match self.stamps.lookups.get(key) {
            Some(Lookup::Wanted | Lookup::Reading) => return Check::Undecided,
            Some(Lookup::Unreadable) => return Check::Unreadable,
            Some(Lookup::Found(stamp)) if *stamp == expected => return Check::Holds,
            // The primary stores a write last, so what its store has is on every required copy already.
            Some(Lookup::Found(_)) => return Check::Fails(Position::default()),
            None => {}
        }
        let in_flight = self.pending.iter().rfind(|pending| pending.key == *key);
        match in_flight.filter(|_| !is_on(Mutant::ConditionIgnoresPending)) {
            // A client can know the stamp of a write in flight, from a stale read at another copy.
            Some(last) if (!last.is_delete).then_some(last.position) == expected => Check::Holds,
            Some(last) => Check::Fails(last.position),
            None => {
                self.stamps.lookups.insert(key.clone(), Lookup::Wanted);
                Check::Undecided
            }
        }
    }
}
