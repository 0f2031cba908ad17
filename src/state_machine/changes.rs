//! Retains recent changes of the replicated state, so that a watch can resume from an earlier revision.
//!
//! At most `N = max(100,000, 4 * num_shards)` changes are retained. Together they use at most `N` times [`BYTES_EACH`] bytes. If
//! a watcher needs a change that is no longer retained, the watcher must read the whole map again. Such a watcher has missed so
//! many changes that the map is the smaller download.
//!
//! To enforce the byte limit, this module estimates each change's memory use. A change keeps the changed records in memory even
//! after the replicated state has replaced them. So the estimate includes the full size of those records, as well as the change's
//! JSON.
//!
//! A change of a data node also holds the list of that node's shard copies. The list is a copy-on-write tree, so its versions
//! share most of their memory. The estimate therefore counts only the unshared part: the path from the tree's root to the changed
//! entry.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use ruvector_cluster_protocol::ids::Revision;
use smallvec::SmallVec;

use crate::engine::metadata::view::{ChangedRows, Noted};
use crate::engine::metadata::{Metadata, Modified, NodeRow};

/// Lower bound for the capacity, in changes.
const MIN_RETAINED: usize = 100_000;

/// The average memory budget per change: twice the size of a shard change.
const BYTES_EACH: usize = 2 << 10;

/// The fixed size of a change: its row, its slot in the log, and the field names in its JSON.
const ROW_BYTES: usize = 704;
/// The overhead of a string.
const TEXT_BYTES: usize = 48;
/// The size of a shard number in JSON.
const NUMBER_BYTES: usize = 6;
/// The memory that a change of a node's copies pins in its index: one tree path.
const PATH_BYTES: usize = 4 << 10;

/// The changes of one log entry. They are serialized when the first watcher requests them.
#[derive(Debug)]
pub(crate) struct Logged {
    revision: Revision,
    /// Most entries have one change, which then needs no allocation of its own.
    changes: SmallVec<Noted, 1>,
    /// Whether any of them shows in the shard map.
    changes_map: bool,
    bytes: usize,
    frame: OnceLock<Frame>,
}

/// A server-sent event, which all watchers share.
#[derive(Debug)]
struct Frame {
    bytes: Bytes,
    /// Where its JSON is.
    data: Range<usize>,
}

/// Serializes as a `WatchEvent`.
#[derive(serde::Serialize)]
struct Event<'a> {
    revision: Revision,
    changes: &'a [Noted],
}

impl Logged {
    /// The entry's log index.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the approximate memory use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the data of a `change` event. It would be empty if serialization failed, which can't happen for plain data.
    pub(crate) fn json(&self) -> &str {
        let Frame { bytes, data } = self.frame();
        std::str::from_utf8(&bytes[data.clone()]).unwrap_or_default()
    }

    /// Returns the whole `change` event of a watch stream, without copying it.
    pub(crate) fn stream_event(&self) -> Bytes {
        self.frame().bytes.clone()
    }

    fn frame(&self) -> &Frame {
        self.frame.get_or_init(|| {
            let json = serde_json::to_string(&Event { revision: self.revision, changes: &self.changes });
            let (head, json) =
                (format!("event: change\nid: {}\ndata: ", self.revision), json.unwrap_or_default());
            // Compact JSON has no line break, so it fits one `data` line.
            let bytes = [head.as_str(), &json, "\n\n"].concat().into();
            Frame { bytes, data: head.len()..head.len() + json.len() }
        })
    }
}

/// Estimates the memory that retaining `changed` pins, including its JSON.
fn bytes_of(state: &Metadata, changed: &Modified) -> usize {
    let texts = match changed {
        Modified::Node(id) => state.node(id).map_or(0, |row| node_bytes(state, row)),
        Modified::Shard(id) => state.shard(*id).map_or(0, |row| {
            let names = row.copies().chain(&row.in_sync).map(|name| text_bytes(name.as_str()));
            names.sum()
        }),
        Modified::Migration(id) => state
            .migration(*id)
            .map_or(0, |row| text_bytes(&row.reason) + row.error.as_deref().map_or(0, text_bytes)),
        Modified::Collection(id) => state.collection(*id).map_or(0, |row| {
            let texts = row.names().chain([&row.config]).map(|text| text_bytes(text));
            texts.sum::<usize>() + text_bytes(&row.placement.to_string())
        }),
        Modified::NodeRemoved(_)
        | Modified::CollectionRemoved(_)
        | Modified::Policy
        | Modified::Founded
        | Modified::Assignments(_)
        | Modified::Event(..) => 0,
    };
    ROW_BYTES + texts
}

fn node_bytes(state: &Metadata, row: &NodeRow) -> usize {
    let labels = row.labels.iter().map(|(key, value)| text_bytes(key) + text_bytes(value));
    let place = row.zone.iter().chain(&row.rack).map(|text| text_bytes(text));
    let numbers = usize::try_from(state.copies_of(&row.id)).unwrap_or(0).saturating_mul(NUMBER_BYTES);
    let moved = if row.assignments_revision == state.revision() { PATH_BYTES } else { 0 };
    labels.chain(place).sum::<usize>() + text_bytes(&row.addr) + text_bytes(&row.store_id) + numbers + moved
}

/// Counts a string twice: in the row and in the JSON.
fn text_bytes(text: &str) -> usize {
    TEXT_BYTES + 2 * text.len()
}

/// The requested changes are no longer retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Compacted {
    /// The oldest revision from which a watch can resume.
    pub known_since: Revision,
}

#[derive(Debug, Default)]
struct Retained {
    events: VecDeque<Arc<Logged>>,
    changes: usize,
    bytes: usize,
    /// Every change above this revision is in `events`.
    known_since: Revision,
}

/// The recent changes. The apply task writes them. Watches hold the read lock only to copy pointers.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog(RwLock<Retained>);

impl ChangeLog {
    /// Returns at most `limit` events after `since` and up to `until`, in order.
    ///
    /// # Errors
    /// [`Compacted`] if some of them were evicted.
    pub(crate) fn after(
        &self,
        since: Revision,
        until: Revision,
        limit: usize,
    ) -> Result<Vec<Arc<Logged>>, Compacted> {
        let retained = self.0.read().unwrap_or_else(PoisonError::into_inner);
        if since < retained.known_since {
            return Err(Compacted { known_since: retained.known_since });
        }
        let behind = retained.events.back().is_some_and(|newest| newest.revision().0 > since.0 + 3);
        let skipped = u64::from(behind && mutants::is_on(mutants::Mutant::WatchSkips));
        let start = retained.events.partition_point(|e| e.revision().0 <= since.0 + skipped);
        let events = retained.events.range(start..).take_while(|e| e.revision() <= until);
        Ok(events.take(limit).cloned().collect())
    }

    /// Returns the rows of the shard map that changed after `since` and up to `until`, or `None` if that takes reading more than
    /// `limit` changes.
    ///
    /// # Errors
    /// [`Compacted`] if some of the changes were evicted.
    pub(crate) fn changed_rows(
        &self,
        since: Revision,
        until: Revision,
        limit: usize,
    ) -> Result<Option<ChangedRows>, Compacted> {
        let events = self.after(since, until, limit.saturating_add(1))?;
        if events.iter().map(|event| event.changes.len()).sum::<usize>() > limit {
            return Ok(None);
        }
        let mut rows = ChangedRows::default();
        for event in events.iter().filter(|event| event.changes_map) {
            event.changes.iter().for_each(|change| change.add_to(&mut rows));
        }
        Ok(Some(rows))
    }

    /// Records an entry's changes. `state` is the state after that entry.
    pub(super) fn note(&self, state: &Metadata, changed: &[Modified]) {
        // No type of change carries the replication factor, or the shard statuses that follow from it. So watchers read the map again.
        if changed.contains(&Modified::Founded) || state.replication_changed_at() == Some(state.revision()) {
            self.forget_before(state);
            return;
        }
        let mut bytes = 0_usize;
        let captured = changed.iter().filter_map(|change| {
            let noted = Noted::capture(state, change)?;
            bytes = bytes.saturating_add(bytes_of(state, change));
            Some(noted)
        });
        let changes: SmallVec<_, _> = captured.collect();
        if changes.is_empty() {
            return;
        }
        let capacity =
            MIN_RETAINED.max(usize::try_from(state.shard_counts().total).unwrap_or(0).saturating_mul(4));
        let mut retained = self.0.write().unwrap_or_else(PoisonError::into_inner);
        retained.changes = retained.changes.saturating_add(changes.len());
        retained.bytes = retained.bytes.saturating_add(bytes);
        let changes_map = state.map_revision() == state.revision();
        let logged =
            Logged { revision: state.revision(), changes, changes_map, bytes, frame: OnceLock::new() };
        retained.events.push_back(Arc::new(logged));
        let max_bytes = capacity.saturating_mul(BYTES_EACH);
        while retained.events.len() > 1 && (retained.changes > capacity || retained.bytes > max_bytes) {
            let Some(oldest) = retained.events.pop_front() else { break };
            retained.changes = retained.changes.saturating_sub(oldest.changes.len());
            retained.bytes = retained.bytes.saturating_sub(oldest.bytes);
            retained.known_since = oldest.revision();
        }
    }

    /// Moves the changes of `earlier` to the front, if this log starts at `end`, the revision that `earlier` has reached. The next
    /// change evicts any excess.
    pub(crate) fn prepend(&self, earlier: &Self, end: Revision) {
        let mut retained = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if retained.known_since != end {
            return;
        }
        let mut joined = std::mem::take(&mut *earlier.0.write().unwrap_or_else(PoisonError::into_inner));
        joined.events.append(&mut retained.events);
        joined.changes = joined.changes.saturating_add(retained.changes);
        joined.bytes = joined.bytes.saturating_add(retained.bytes);
        *retained = joined;
    }

    /// Clears the log, because the state was replaced and its history is unknown.
    pub(super) fn forget_before(&self, state: &Metadata) {
        let mut retained = self.0.write().unwrap_or_else(PoisonError::into_inner);
        *retained = Retained { known_since: state.revision(), ..Retained::default() };
    }
}
