//! Applies entries, and checks after each one that:
//!
//! - The invariants hold, and the revision rises exactly if the state changes. A rejection changes nothing.
//! - A data node that follows the deltas has its full assignments. A router that follows the changes has the whole map.
//! - Storage that gets only the rows reported as changed holds the whole state. So does a snapshot.
//! - A follower that has restarted from that storage computes the same as the leader.
//! - Applying the entry again changes nothing.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{AssignedSplits, Assignment, AssignmentsResponse, ShardStatus};

use super::routers::Routers;
use crate::engine::metadata::brought::BroughtCommand;
use crate::engine::metadata::check::{check, check_step};
use crate::engine::metadata::collections::CollectionCommand;
use crate::engine::metadata::integrity::IntegrityChange;
use crate::engine::metadata::*;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
pub(super) struct Checked {
    pub(super) state: Metadata,
    index: u64,
    /// What a control node would have in sled.
    stored: Rows,
    /// The state as loaded from `stored`.
    restarted: Metadata,
    routers: Routers,
}

impl Checked {
    pub(super) fn restore(&mut self, cluster_id: &str) {
        self.state = self.state.restored_as(cluster_id).unwrap().unwrap();
        assert_eq!(check(&self.state), [], "after a restore");
        (self.index, self.stored) = (self.state.revision().0, self.state.local_rows().collect());
        self.reload("after a restore");
        self.routers.reload(&self.state);
    }

    pub(super) fn apply(&mut self, entry: &LogEntry) {
        let (before, json) = (self.state.clone(), serde_json::to_string(entry).unwrap());
        assert_eq!(&serde_json::from_str::<LogEntry>(&json).unwrap(), entry);
        self.index += 1;
        let (at, time_ms) = (format!("after entry {}, {json}", self.index), before.log_time_ms() + 10);
        let effects = apply_log_entry(&mut self.state, self.index, time_ms, entry);
        assert_eq!(check(&self.state), [], "{at}");
        assert_eq!(check_step(&before, &self.state, &entry.command), [], "{at}");
        check_assignments(&before, &self.state, &entry.command, &at);
        let is_complete = |status| matches!(status, ShardStatus::Active | ShardStatus::Migrating);
        let incomplete = self.state.shards().filter(|row| !is_complete(self.state.shard_status(row)));
        assert!(self.state.incomplete_shards().eq(incomplete), "{at}");
        self.routers.follow(&self.state, self.index, &effects.changes, &at);

        let followed = apply_for(Reader::Nobody, &mut self.restarted, self.index, time_ms, entry);
        assert_eq!((&followed.rows, &followed.changes), (&effects.rows, &effects.changes), "{at}");
        let has_changed = self.store(&effects.rows, &at);
        let has_new_revision = self.state.revision() != before.revision();
        assert_eq!(effects.outcome.revision, self.state.revision(), "{at}");
        assert_eq!(has_new_revision, !effects.changes.is_empty(), "{at}");
        let is_upgrade = self.state.command_version() > before.command_version();
        // A primary that is found to obey minimums may get one, which it must be told.
        let raises_minimum = matches!(&entry.command, Command::RaiseCheckpoints(raise) if !raise.shard_minimums.is_empty())
            && !before.shards().eq(self.state.shards());
        // Checkpoints, start reports and first lists have no revision, so that they wake no watcher.
        let is_versioned = is_upgrade
            || raises_minimum
            || !matches!(
                entry.command,
                Command::RaiseCheckpoints(_)
                    | Command::RecordStart(_)
                    | Command::Brought(BroughtCommand::Listed(_))
            );
        assert_eq!(has_new_revision, has_changed && is_versioned, "{at}");
        if has_changed && !has_new_revision {
            assert!(hashed_rows(&self.state) == hashed_rows(&before), "one revision has two hashes {at}");
        }
        assert!(effects.outcome.result.is_ok() || is_upgrade || !has_changed, "rejected with an effect {at}");

        assert_same_rows(self.state.local_rows(), &self.stored, &at);
        if has_changed || entry.key.is_some() {
            self.reload(&at);
        }
        if entry.key.is_some() || is_idempotent(&entry.command) {
            let mut again = self.state.clone();
            let repeated = apply_log_entry(&mut again, self.index + 1, time_ms, entry);
            assert_same_rows(again.local_rows(), &self.stored, &format!("repeated {at}"));
            assert!(entry.key.is_none() || repeated.outcome == effects.outcome, "repeated {at}");
        }
    }

    /// Stores the rows. Returns whether any differs, other than the head and the cached outcomes.
    fn store(&mut self, rows: &[RowId], at: &str) -> bool {
        let mut has_changed = false;
        for id in rows {
            let (key, value) = (id.bytes(), self.state.local_row(&id.bytes()));
            assert!(self.restarted.local_row(&key) == value, "the follower has another {id:?} {at}");
            has_changed |=
                self.stored.remove(&key) != value && !matches!(id, RowId::Head | RowId::Request(_));
            self.stored.extend(value.map(|value| (key, value)));
        }
        has_changed
    }

    fn reload(&mut self, at: &str) {
        let snapshot: Rows = self.state.to_rows().collect();
        let installed = Metadata::from_rows(&snapshot).expect(at);
        self.restarted = Metadata::from_rows(&self.stored).expect(at);
        assert_same_rows(self.restarted.to_rows(), &snapshot, at);
        for loaded in [&self.restarted, &installed] {
            assert_eq!(check(loaded), [], "loaded {at}");
            assert_same_rows(loaded.local_rows(), &self.stored, at);
            assert_same_in_memory(loaded, &self.state, at);
        }
    }
}

#[track_caller]
fn assert_same_rows(found: impl Iterator<Item = (Vec<u8>, Vec<u8>)>, expected: &Rows, at: &str) {
    let found: Rows = found.collect();
    if found != *expected {
        let key =
            found.keys().chain(expected.keys()).find(|key| found.get(*key) != expected.get(*key)).unwrap();
        let [found, expected] =
            [&found, expected].map(|rows| rows.get(key).map(|row| String::from_utf8_lossy(row)));
        panic!("{at}: row {} is {found:?}, expected {expected:?}", key.escape_ascii());
    }
}

/// Equal rows don't prove this: a part of the state may be in no row, and the indexes are derived.
fn assert_same_in_memory(loaded: &Metadata, state: &Metadata, at: &str) {
    assert!(loaded.node_records().eq(state.node_records()), "{at}");
    assert!(loaded.shards().eq(state.shards()), "{at}");
    assert!(loaded.migrations().eq(state.migrations()), "{at}");
    assert!(loaded.retiring().eq(state.retiring()), "{at}");
    assert!(loaded.active_splits().eq(state.active_splits()), "{at}");
    assert!(loaded.shard_summaries_from(ShardId(0)).eq(state.shard_summaries_from(ShardId(0))), "{at}");
    assert!(loaded.stored_events(Revision(0)).eq(state.stored_events(Revision(0))), "{at}");
    assert!(loaded.remembered.iter().eq(state.remembered.iter()), "{at}");
    assert_eq!((&loaded.recovery, &loaded.policy), (&state.recovery, &state.policy), "{at}");
    assert_eq!(loaded.settings, state.settings, "{at}");
    assert_eq!(loaded.shard_counts(), state.shard_counts(), "{at}");
    for (loaded, table) in loaded.tables.all().zip(state.tables.all()) {
        assert_same_rows(loaded.encode_all(), &table.encode_all().collect(), at);
    }
    for node in state.nodes() {
        assert_eq!(view::full_assignments(loaded, &node.id), view::full_assignments(state, &node.id), "{at}");
    }
}

/// Returns the rows that `state_hash` covers.
fn hashed_rows(state: &Metadata) -> Rows {
    let versioned = state.without_checkpoints();
    versioned.to_rows().filter(|(key, _)| key != b"head" && !key.starts_with(b"k/")).collect()
}

/// Returns whether a repetition without an idempotency key must change nothing. That is the rule for a new command.
fn is_idempotent(command: &Command) -> bool {
    match command {
        // Each starts another incarnation or verification.
        Command::RegisterNode(_)
        | Command::Replayed(
            Replayed::Register(_)
            | Replayed::RegisterCollections { .. }
            | Replayed::RegisterKind { .. }
            | Replayed::RegisterPartitions { .. },
        )
        | Command::Integrity(
            IntegrityChange::Verify { .. }
            | IntegrityChange::Compact { .. }
            | IntegrityChange::Resolve { .. },
        ) => false,
        // Each request replaces the key.
        Command::Secure { change: SecurityChange::ReplaceGossipKey } => false,
        // A second drop restarts the grace period.
        Command::Collection(CollectionCommand::Drop { grace_ms, .. }) => *grace_ms == 0,
        // Each request of an operator is an event.
        Command::RecordMembers(command) => command.requested.is_empty(),
        // In a batch, a later change may make an earlier, rejected one succeed.
        _ => command.changes().is_none_or(|changes| changes.len() == 1),
    }
}

fn by_shard(all: &AssignmentsResponse) -> BTreeMap<ShardId, (&Assignment, Option<&AssignedSplits>)> {
    let splits = |shard| all.splits.iter().find(|splits| splits.shard == shard);
    all.assignments.iter().map(|one| (one.shard, (one, splits(one.shard)))).collect()
}

/// Checks that each node's assignment revision and delta match the actual change.
fn check_assignments(before: &Metadata, after: &Metadata, command: &Command, at: &str) {
    let is_resume = before.is_suspended() && !after.is_suspended();
    // These may notify a node of a change that its assignments don't show.
    let is_exact = !before.is_suspended()
        && !matches!(command, Command::Split(_) | Command::Settings(_) | Command::Collection(_));
    let nodes: Vec<&NodeId> =
        after.nodes().map(|row| &row.id).filter(|id| before.node(id).is_some()).collect();
    for id in nodes {
        let [was, now] = [before, after].map(|state| {
            let mut all = view::full_assignments(state, id).unwrap();
            // `SetDay` shifts this wall-clock time without a notification. Data nodes don't act on it.
            all.collections.iter_mut().for_each(|collection| collection.record.purge_at = None);
            all
        });
        let [old, new] = [&was, &now].map(|all| {
            (all.incarnation, by_shard(all), all.min_in_sync, all.min_in_sync_mode, &all.collections)
        });
        let (is_notified, differs) = (after.assignments_changed(id, before.revision()), old != new);
        assert!(is_notified == differs || (is_notified && !is_exact), "{id} {at}: {was:?} became {now:?}");

        let delta = view::changed_assignments(after, id, before.revision());
        assert_eq!(delta.is_err(), is_resume, "only a resume requires the full assignments: {id} {at}");
        if let Ok(Some(delta)) = &delta {
            let mut patched = by_shard(&was);
            patched.retain(|shard, _| !delta.removed.contains(shard));
            patched.extend(by_shard(delta));
            assert_eq!(patched, by_shard(&now), "the delta of {id} {at}");
        }
    }
}
