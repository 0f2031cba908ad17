//! The reference state machine: applies each entry once more, independently of all nodes, when the first control node applies it.
//!
//! The states that nodes publish and the changes that watches deliver are compared with it. Entries reach it in order, since the
//! first node to apply an entry has applied all earlier ones, or has a snapshot from a node that did.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster::unstable::metadata::{EventRow, Metadata};
use ruvector_cluster::unstable::state_machine::decode;
use ruvector_cluster::unstable::{LogEntry, Modified, apply_log_entry};
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Revision, ShardId};

use ruvector_cluster_witness::hash_of;

/// A callback that receives each state, in order of revision.
pub type Onlooker = Arc<dyn Fn(&Metadata) + Send + Sync>;

/// The reference state. Clones share it.
#[derive(Clone, Default)]
pub struct Reference(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    metadata: Metadata,
    index: u64,
    watchable: Vec<Revision>,
    failovers: Failovers,
    cuts: u64,
    restored_cuts: u64,
    onlooker: Option<Onlooker>,
}

/// Counts of committed failovers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Failovers {
    /// All failovers.
    pub all: u64,
    /// Those that replaced a primary whose node was not declared down yet.
    pub prompt: u64,
}

impl Reference {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies an entry that a control node has applied. If the entry is new and changes the state, returns the new revision and
    /// state hash.
    pub fn take(&self, index: u64, time_ms: u64, command: &[u8]) -> Option<(u64, u64)> {
        let mut state = self.state();
        let entry: LogEntry = decode(command).ok()?;
        if index <= state.index {
            return None;
        }
        state.index = index;
        let before = state.metadata.revision();
        let applied = apply_log_entry(&mut state.metadata, index, time_ms, &entry);
        let State { metadata, failovers, cuts, restored_cuts, .. } = &mut *state;
        let count = if metadata.is_suspended() { restored_cuts } else { cuts };
        *count += metadata.events(before, usize::MAX).filter(|event| event.kind == "split").count() as u64;
        for event in metadata.events(before, usize::MAX).filter(|event| event.kind == "failover") {
            failovers.all += 1;
            failovers.prompt += u64::from(is_prompt(event));
        }
        let is_watched = |changed: &Modified| match changed {
            Modified::Node(_)
            | Modified::NodeRemoved(_)
            | Modified::Shard(_)
            | Modified::Migration(_)
            | Modified::Collection(_)
            | Modified::CollectionRemoved(_)
            | Modified::Policy => true,
            Modified::Founded | Modified::Assignments(_) | Modified::Event(..) => false,
        };
        let revision = state.metadata.revision();
        let founds = applied.changes.contains(&Modified::Founded);
        if !founds && applied.changes.iter().any(is_watched) {
            state.watchable.push(revision);
        }
        if let Some(onlooker) = state.onlooker.clone().filter(|_| revision > before) {
            onlooker(&state.metadata);
        }
        (revision > before).then(|| (revision.0, hash_of_state(&state.metadata)))
    }

    /// Registers a callback for each new state. It runs when the first control node applies the entry that produces the state.
    pub fn show(&self, onlooker: Onlooker) {
        self.state().onlooker = Some(onlooker);
    }

    /// Resets the state to `metadata`, for a restored cluster.
    pub fn restart(&self, metadata: Metadata) {
        let mut state = self.state();
        state.index = metadata.revision().0;
        state.metadata = metadata;
    }

    /// Returns the revisions that every watch must deliver.
    #[must_use]
    pub fn watchable(&self) -> Vec<Revision> {
        self.state().watchable.clone()
    }

    /// Counts the failovers so far.
    #[must_use]
    pub fn failovers(&self) -> Failovers {
        self.state().failovers
    }

    /// Counts the splits that have ended with a cut.
    #[must_use]
    pub fn cut_count(&self) -> u64 {
        self.state().cuts
    }

    /// Counts the cuts that restored clusters took from their data nodes.
    #[must_use]
    pub fn restored_cut_count(&self) -> u64 {
        self.state().restored_cuts
    }

    /// Returns the current cuts of each shard.
    #[must_use]
    pub fn cuts(&self) -> BTreeMap<ShardId, Cuts> {
        let metadata = &self.state().metadata;
        metadata.shards().map(|row| (row.id, metadata.cuts_of(row.id))).collect()
    }

    /// Returns the hash of all rows after the last entry, including the stored idempotency keys and the log time.
    #[must_use]
    pub fn rows(&self) -> u64 {
        hash_of_rows(&self.state().metadata)
    }
}

/// Whether the event is the failover of a primary whose node was not declared down yet.
pub(crate) fn is_prompt(event: &EventRow) -> bool {
    event.kind == "failover" && event.detail.contains("does not respond")
}

/// Hashes the revisioned part of the state. The hash is equal on all nodes at the same revision.
#[must_use]
pub fn hash_of_state(state: &Metadata) -> u64 {
    let rows =
        state.without_checkpoints().to_rows().filter(|(key, _)| key != b"head" && !key.starts_with(b"k/"));
    rows.fold(0, |hash: u64, (key, value)| hash_of(&[&hash.to_le_bytes(), &key, &value]))
}

/// Hashes all rows. The hash is equal on all nodes that applied the same entries.
#[must_use]
pub fn hash_of_rows(state: &Metadata) -> u64 {
    state.to_rows().fold(0, |hash: u64, (key, value)| hash_of(&[&hash.to_le_bytes(), &key, &value]))
}
