//! Checks the conditional writes of a history. The other checkers see them as ordinary writes, or as writes
//! without effect.
//!
//! 1. A conditional write that took effect directly follows the write that it expected. So two writes with the
//!    same condition never both take effect.
//! 2. Suppose that a condition fails, although its stamp was acknowledged or read before the call. Then another
//!    write must have replaced that stamp: one that was called before the failure returned.
//! 3. Such a failure is a read, so no operation that is called later finds the stamp again.
//!
//! Only shared keys get conditional writes. They are never deleted, so a value identifies its write.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_check::Violation;
use ruvector_cluster_protocol::ids::Position;

use super::record::{Found, Record, Recorded, WriteOutcome};

const HELD: &str = "a conditional write directly follows the write that it expected";
const JUSTIFIED: &str = "a condition fails only if its key has another stamp";

/// Returns every violation of the module's rules.
#[must_use]
pub fn check(records: &[Record]) -> Vec<Violation> {
    let mut by_key: BTreeMap<_, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.key.owner.is_none()) {
        by_key.entry(&record.key).or_default().push(record);
    }
    let mut violations = Vec::new();
    for history in by_key.into_values().map(KeyHistory::new) {
        for record in &history.records {
            let (Some(expected), Recorded::Write { outcome, .. }) = (record.if_stamp, &record.act) else {
                continue;
            };
            let (rule, problem) = match outcome {
                WriteOutcome::ConditionFailed => (JUSTIFIED, history.check_failure(record, expected)),
                _ => (HELD, history.check_effect(record, expected)),
            };
            violations.extend(problem.map(|why| Violation { rule, detail: format!("{why}: {record:?}") }));
        }
    }
    violations
}

/// The operations on one key.
struct KeyHistory<'a> {
    records: Vec<&'a Record>,
    /// The position of each value that was acknowledged or read.
    positions: BTreeMap<&'a str, Position>,
    stamps: BTreeSet<Position>,
}

/// Returns the value and the stamp that an operation has shown to be committed.
fn observed(record: &Record) -> Option<(&str, Position)> {
    match &record.act {
        Recorded::Write { value, outcome: WriteOutcome::Acknowledged { position, .. } } => {
            Some((value.as_deref()?, *position))
        }
        Recorded::Read(Some(Found { value, position, .. })) => value.as_deref().zip(*position),
        Recorded::Write { .. } | Recorded::Read(None) => None,
    }
}

impl<'a> KeyHistory<'a> {
    fn new(records: Vec<&'a Record>) -> Self {
        let positions: BTreeMap<_, _> = records.iter().copied().filter_map(observed).collect();
        Self { stamps: positions.values().copied().collect(), positions, records }
    }

    /// Returns the position of a write, if it is known to have taken effect.
    fn position_of(&self, record: &Record) -> Option<Position> {
        let Recorded::Write { value, .. } = &record.act else { return None };
        self.positions.get(value.as_deref()?).copied()
    }

    /// Rule 1. The expected write may be unknown here, if only a stale read has returned it.
    fn check_effect(&self, write: &Record, expected: Position) -> Option<String> {
        let position = self.position_of(write)?;
        let previous = self.stamps.range(..position).next_back();
        let is_wrong = position <= expected || previous.is_some_and(|previous| *previous > expected);
        is_wrong.then(|| format!("it has {position:?}, after {previous:?}"))
    }

    /// Rules 2 and 3.
    fn check_failure(&self, failure: &Record, expected: Position) -> Option<String> {
        let has_stamp = |record: &Record| observed(record).is_some_and(|(_, stamp)| stamp == expected);
        // A stamp from a stale read may be committed only later, or never.
        if !self.records.iter().any(|record| record.returned < failure.call && has_stamp(record)) {
            return None;
        }
        let may_replace = |record: &Record| match (&record.act, self.position_of(record)) {
            (_, Some(position)) => position > expected,
            (Recorded::Write { outcome, .. }, None) => *outcome == WriteOutcome::Unknown,
            (Recorded::Read(_), None) => false,
        };
        if !self.records.iter().any(|record| record.call < failure.returned && may_replace(record)) {
            return Some("no write can have replaced the stamp".to_owned());
        }
        let finds_stamp = |record: &Record| {
            has_stamp(record) || (record.if_stamp == Some(expected) && self.position_of(record).is_some())
        };
        let later =
            self.records.iter().find(|record| record.call > failure.returned && finds_stamp(record))?;
        Some(format!("{later:?} finds the stamp afterwards"))
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};

    use super::*;
    use crate::data::keys::PlacedKey;

    fn at(n: u64) -> Position {
        Position { epoch: Epoch(1), n }
    }

    fn record(call: u64, if_stamp: Option<u64>, act: Recorded) -> Record {
        let key = PlacedKey { shard: ShardId(0), key: "k".into(), owner: None };
        Record { client: 1, call, returned: call + 1, key, if_stamp: if_stamp.map(at), writer: None, act }
    }

    fn write(call: u64, if_stamp: Option<u64>, outcome: WriteOutcome) -> Record {
        record(call, if_stamp, Recorded::Write { value: Some(call.to_string()), outcome })
    }

    fn acknowledged(n: u64) -> WriteOutcome {
        WriteOutcome::Acknowledged { by: NodeId::new("d1").unwrap(), position: at(n) }
    }

    /// A read of the value that was written at the event `written`.
    fn read(call: u64, written: u64, n: u64) -> Record {
        let (by, value) = (NodeId::new("d1").unwrap(), Some(written.to_string()));
        record(call, None, Recorded::Read(Some(Found { by, epoch: Epoch(1), position: Some(at(n)), value })))
    }

    /// Returns the violated rules of a history that begins with a write at position 1.
    fn violated(later: &[Record]) -> Vec<&'static str> {
        let records = [&[write(1, None, acknowledged(1))], later].concat();
        check(&records).into_iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn second_effect_with_the_same_condition_is_detected() {
        let first = write(3, Some(1), acknowledged(2));
        assert!(violated(&[first.clone(), write(5, Some(2), acknowledged(3))]).is_empty());
        assert_eq!(violated(&[first.clone(), write(5, Some(1), acknowledged(3))]), [HELD]);
        assert_eq!(violated(&[first, write(5, Some(1), WriteOutcome::Unknown), read(7, 5, 3)]), [HELD]);
    }

    #[test]
    fn unjustified_failure_is_detected() {
        let failure = || write(5, Some(1), WriteOutcome::ConditionFailed);
        let unknown = || write(3, None, WriteOutcome::Unknown);
        assert!(violated(&[write(3, None, acknowledged(2)), failure()]).is_empty());
        assert!(violated(&[unknown(), failure()]).is_empty());
        assert_eq!(violated(&[failure(), write(7, None, acknowledged(2))]), [JUSTIFIED]);
        assert_eq!(violated(&[unknown(), failure(), read(7, 1, 1)]), [JUSTIFIED]);
    }
}
