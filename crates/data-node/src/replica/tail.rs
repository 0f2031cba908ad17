//! Maintains a copy's *tail*, the recent part of the copy's log. The tail records which keys were written at which positions.
//!
//! The tail holds no values. The primary uses tails to make another copy equal to the primary's copy. The primary finds the last
//! position that the tails of both copies contain. Every key that either copy has written after that position is then set to the
//! primary's value. Earlier writes need no repair: as in Raft, two logs that contain the same position are equal up to that
//! position. That holds because a copy accepts a write only if the copy's log ends with the preceding write.

use std::collections::VecDeque;

use ruvector_cluster_protocol::ids::{Position, WriteId};
use serde::{Deserialize, Serialize};

use super::Key;
use super::writers::{MAX_WRITERS, WriterTable};

/// The number of writes that a tail retains. Two in-sync copies differ by at most one window of unacknowledged writes on either
/// side ([`Limits::window`](super::Limits)), so reconciliation needs only part of the tail.
pub const TAIL_ENTRIES: usize = 1_024;

/// A write in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TailEntry {
    /// Its position.
    pub position: Position,
    /// The key that was written.
    pub key: Key,
    /// The attempt that it came from, if its client sent an id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<WriteId>,
}

/// The last writes of a copy, gapless.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tail {
    /// The position before the first entry; (0, 0) if the tail holds the whole log.
    pub floor: Position,
    /// The entries, with consecutive ascending numbers.
    pub entries: VecDeque<TailEntry>,
    /// The writers of the log up to the floor. It excludes the entries, since those can still be truncated.
    #[serde(default, skip_serializing_if = "WriterTable::is_empty")]
    pub writers: WriterTable,
}

impl Tail {
    /// Creates an empty tail after `floor`, of a log that has no writers so far.
    pub fn after(floor: Position) -> Self {
        Self::with_writers(floor, WriterTable::default())
    }

    /// Creates an empty tail after `floor`, of a log that has these `writers` so far.
    pub(crate) fn with_writers(floor: Position, writers: WriterTable) -> Self {
        Self { floor, entries: VecDeque::new(), writers }
    }

    /// Returns the writers of the whole log.
    pub(super) fn all_writers(&self, max_writers: usize) -> WriterTable {
        let mut writers = self.writers.clone();
        for entry in &self.entries {
            if let Some(id) = entry.id {
                writers.record(id, &entry.key, entry.position, max_writers);
            }
        }
        writers
    }

    /// Returns the last position.
    pub fn last(&self) -> Position {
        self.entries.back().map_or(self.floor, |entry| entry.position)
    }

    /// Appends a write, and drops the oldest entries beyond `keep`.
    pub fn push(&mut self, entry: TailEntry, keep: usize) {
        self.entries.push_back(entry);
        while self.entries.len() > keep {
            if let Some(forgotten) = self.entries.pop_front() {
                self.floor = forgotten.position;
                if let Some(id) = forgotten.id {
                    self.writers.record(id, &forgotten.key, forgotten.position, MAX_WRITERS);
                }
            }
        }
    }

    /// Drops all entries after `position`, which must be in the tail.
    pub fn truncate_after(&mut self, position: Position) {
        while self.entries.back().is_some_and(|entry| entry.position.n > position.n) {
            self.entries.pop_back();
        }
    }

    /// Returns the entries after `position`.
    pub(crate) fn entries_after(&self, position: Position) -> impl Iterator<Item = &TailEntry> {
        let known = self.entries.partition_point(|entry| entry.position.n <= position.n);
        self.entries.range(known..)
    }

    /// Returns a summary of the tail: its floor, then the last position of each epoch in it.
    pub fn marks(&self) -> Vec<Position> {
        let mut marks = vec![self.floor];
        for entry in &self.entries {
            match marks.last_mut() {
                Some(mark) if marks_one_run(*mark, self.floor, entry.position) => *mark = entry.position,
                _ => marks.push(entry.position),
            }
        }
        marks
    }

    /// Returns the last position shared with the log that has these marks, if both tails still retain it.
    pub(crate) fn common_with(&self, marks: &[Position]) -> Option<Position> {
        let ours = self.entries.iter().rev().map(|entry| entry.position).chain([self.floor]);
        ours.into_iter().find(|position| is_marked(marks, *position))
    }
}

fn marks_one_run(mark: Position, floor: Position, next: Position) -> bool {
    mark != floor && mark.epoch == next.epoch
}

/// Whether the log with these marks has `position`.
fn is_marked(marks: &[Position], position: Position) -> bool {
    let covered = marks.first().is_some_and(|floor| floor.n <= position.n);
    let run = marks.iter().find(|mark| mark.n >= position.n);
    covered && run.is_some_and(|mark| mark.epoch == position.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ruvector_cluster_protocol::ids::Epoch;

    fn at(epoch: u64, n: u64) -> Position {
        Position { epoch: Epoch(epoch), n }
    }

    fn tail(floor: Position, positions: &[Position]) -> Tail {
        let mut tail = Tail::after(floor);
        for position in positions {
            tail.push(TailEntry { position: *position, key: "k".into(), id: None }, 100);
        }
        tail
    }

    #[test]
    fn marks_name_the_last_position_of_each_epoch() {
        let log = tail(at(3, 100), &[at(3, 101), at(3, 102), at(5, 103)]);
        assert_eq!(log.marks(), [at(3, 100), at(3, 102), at(5, 103)]);
        assert_eq!(tail(at(0, 0), &[]).marks(), [at(0, 0)]);
    }

    #[test]
    fn the_common_position_is_the_last_with_equal_epochs() {
        let primary = tail(at(3, 100), &[at(3, 101), at(3, 102), at(5, 103)]);
        let marks = primary.marks();
        for (copy, common) in [
            (tail(at(3, 100), &[at(3, 101), at(3, 102), at(4, 103), at(4, 104)]), Some(at(3, 102))),
            (tail(at(2, 90), &[at(3, 91), at(3, 92)]), None),
            (tail(at(3, 102), &[]), Some(at(3, 102))),
            (tail(at(3, 99), &[at(3, 100)]), Some(at(3, 100))),
            (tail(at(3, 100), &[at(3, 101), at(3, 102), at(3, 103)]), Some(at(3, 102))),
            (tail(at(4, 102), &[]), None),
        ] {
            assert_eq!(copy.common_with(&marks), common, "{copy:?}");
        }
    }

    #[test]
    fn dropping_old_entries_raises_the_floor() {
        let mut log = Tail::default();
        for n in 1..=5 {
            log.push(TailEntry { position: at(1, n), key: "k".into(), id: None }, 3);
        }
        assert_eq!((log.floor, log.last(), log.entries.len()), (at(1, 2), at(1, 5), 3));
        log.truncate_after(at(1, 3));
        assert_eq!(log.last(), at(1, 3));
        assert_eq!(log.entries_after(at(1, 2)).count(), 1);
    }
}
