//! Compares the changes that watches delivered with the committed ones.
//!
//! 1. From its start or its last snapshot up to the last revision that it reported, a watch delivers exactly the committed
//!    changes, once each and in order. A bookmark asserts that all changes up to its revision were delivered.
//! 2. A new connection resumes exactly after the requested revision.
//! 3. After a `compacted` response, a watch delivers nothing until the whole state has been read again.
//!
//! Caveat: the list of committed changes must be complete from the lowest revision at which any watch started.

use ruvector_cluster_protocol::ids::Revision;

use super::Violation;
use super::history::{Change, WatchItem, WatchRecord};

/// A committed change was not delivered.
pub const GAP: &str = "a watch has no gap";
/// A revision was delivered again, or after a later one.
pub const ORDER: &str = "a watch delivers each change once, in ascending order";
/// A delivered change differs from the committed one.
pub const UNTRUE: &str = "a watch delivers changes as they were committed";
/// An item was delivered before the watch had a starting revision.
pub const NO_START: &str = "a watch delivers nothing before it has a starting point";

/// Checks each watch of this `generation` against its `committed` changes, which must be sorted by revision.
#[must_use]
pub fn check(records: &[WatchRecord], generation: u64, committed: &[Change]) -> Vec<Violation> {
    let mut found = Vec::new();
    for pair in committed.windows(2) {
        if pair[0].revision >= pair[1].revision {
            found.push(Violation::new(ORDER, format!("of the committed changes: {pair:?}")));
        }
    }
    for record in records.iter().filter(|record| record.generation == generation) {
        let mut stream = Stream { record, committed, delivered: None, found: &mut found };
        for item in &record.items {
            stream.take(item);
        }
    }
    found
}

/// Builds the list of committed changes for [`check`]: every change that any watch delivered, plus one at each revision in
/// `others`.
#[must_use]
pub fn expected_changes(records: &[WatchRecord], others: impl IntoIterator<Item = Revision>) -> Vec<Change> {
    let items = records.iter().flat_map(|record| &record.items);
    let mut changes: Vec<Change> = items
        .filter_map(|item| match item {
            WatchItem::Change(change) => Some(change.clone()),
            WatchItem::From(_) | WatchItem::Snapshot(_) | WatchItem::Bookmark(_) | WatchItem::Compacted => {
                None
            }
        })
        .collect();
    changes.extend(others.into_iter().map(|revision| Change { revision, digests: Vec::new() }));
    // Sorting is stable, so of equal revisions the change that a watch delivered stays.
    changes.sort_by_key(|change| change.revision);
    changes.dedup_by_key(|change| change.revision);
    changes
}

struct Stream<'a> {
    record: &'a WatchRecord,
    committed: &'a [Change],
    /// Everything up to this revision was delivered, or lies before the watch's beginning.
    delivered: Option<Revision>,
    found: &'a mut Vec<Violation>,
}

impl Stream<'_> {
    fn take(&mut self, item: &WatchItem) {
        match item {
            WatchItem::From(revision) => self.delivered = Some(*revision),
            WatchItem::Compacted => self.delivered = None,
            WatchItem::Snapshot(revision) => {
                // A snapshot may arrive in the middle of a watch, but must not move it backward.
                if self.delivered.is_some_and(|delivered| delivered > *revision) {
                    self.wrong(ORDER, item);
                }
                self.delivered = Some(*revision);
            }
            WatchItem::Bookmark(revision) => {
                let Some(delivered) = self.delivered else { return self.wrong(NO_START, item) };
                if *revision < delivered {
                    return self.wrong(ORDER, item);
                }
                self.check_gap(delivered, *revision, true, item);
                self.delivered = Some(*revision);
            }
            WatchItem::Change(change) => {
                let Some(delivered) = self.delivered else { return self.wrong(NO_START, item) };
                if change.revision <= delivered {
                    return self.wrong(ORDER, item);
                }
                self.check_gap(delivered, change.revision, false, item);
                self.delivered = Some(change.revision);
                let at = self.committed.binary_search_by_key(&change.revision, |change| change.revision);
                if !at.is_ok_and(|at| self.committed[at] == *change) {
                    self.wrong(UNTRUE, item);
                }
            }
        }
    }

    /// Checks that nothing was committed between `delivered` and `now`, including `now` if `inclusive` is set.
    fn check_gap(&mut self, delivered: Revision, now: Revision, inclusive: bool, item: &WatchItem) {
        let next = self.committed.partition_point(|change| change.revision <= delivered);
        let Some(missed) = self.committed.get(next) else { return };
        if missed.revision < now || inclusive && missed.revision == now {
            let stream = self.record.stream;
            let detail = format!("stream {stream}: {missed:?} is missing before {item:?}");
            self.found.push(Violation::new(GAP, detail));
        }
    }

    fn wrong(&mut self, rule: &'static str, item: &WatchItem) {
        let (stream, delivered) = (self.record.stream, self.delivered);
        self.found
            .push(Violation::new(rule, format!("stream {stream}, delivered up to {delivered:?}: {item:?}")));
    }
}
