//! Derives the state of a restored cluster from the state in a backup.
//!
//! After the backup was taken, the original cluster or an earlier restore may have issued further revisions, epochs, incarnations
//! and migration ids. The restored cluster must not reuse those numbers, but the backup has no record of them. So each of these
//! counters restarts from a timestamp: the time of the restore, in microseconds since 1970. If the clocks are correct, that value
//! is above every number issued so far, because a cluster increments each counter at most once per microsecond.
//!
//! The generation starts at the backup's generation plus one. Reports from data nodes can raise the generation further. If a
//! wrong clock made the epochs start too low, those reports raise the epochs too (`recovery.rs`).
//!
//! The rest of the backup may be outdated too, so the restore makes these changes:
//!
//! - Every shard that had finished initializing is marked `lost`, as if its last in-sync copy were gone. The shard is unavailable
//!   until the data nodes have reported which copies they have (`apply/resume.rs`).
//! - Active migrations are aborted, and splits in progress are dropped.
//! - Pending deletions of copies are cancelled, because such a copy may now be the last one of its shard.
//! - No dropped collection has a time for its purge, since it may have been undropped. No id counts as purged.
//! - The outcomes cached under idempotency keys are dropped, because the restore may have undone the effects of the original
//!   requests.

use std::sync::Arc;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, MigrationId, Revision};
use ruvector_cluster_protocol::wire::{Lineage, Phase};

use super::bounds::MAX_HISTORY;
use super::collections::CollectionRow;
use super::events::{EventRow, StoredEvent};
use super::migration::MigrationRow;
use super::node::NodeRow;
use super::node_record::NodeRecord;
use super::recovery::Recovery;
use super::rows::RowsError;
use super::shard::ShardRow;
use super::splits::SplitRow;
use super::state::{Founded, Head, Metadata, PolicyRow, Restored};
use super::tables::Tables;
use super::versions::KNOWS_RECOVERY;

/// An upper bound for how far a cluster's counters advance after its backup.
pub const RESTORE_STEP: u64 = 1 << 32;

/// How the backup's counters are raised.
#[derive(Clone, Copy)]
struct Raise {
    /// Where epochs, incarnations and migration ids begin. `None` for an id without a lineage: each rises by [`RESTORE_STEP`].
    start: Option<u64>,
    /// Revisions keep their order, and all rise by this much.
    revisions_by: u64,
    /// The revision of the restore.
    now: Revision,
}

impl Raise {
    fn new(backup: &Metadata, cluster_id: &str) -> Self {
        let start = Some(Lineage::of(cluster_id).start).filter(|start| *start > backup.highest_counter());
        let revision = backup.head.revision.0;
        let revisions_by = start.map_or(RESTORE_STEP, |start| start - revision);
        Self { start, revisions_by, now: Revision(revision.saturating_add(revisions_by).saturating_add(1)) }
    }

    fn revision(self, revision: Revision) -> Revision {
        // Revision 0 means "never", and is preserved.
        if revision.0 == 0 { revision } else { Revision(revision.0.saturating_add(self.revisions_by)) }
    }

    fn counter(self, number: u64) -> u64 {
        self.start.unwrap_or(number.saturating_add(RESTORE_STEP))
    }
}

impl Metadata {
    /// Returns the state of a new cluster restored from this one. It is suspended until an operator resumes it. Returns `None`
    /// before bootstrap.
    ///
    /// `cluster_id` should come from [`Metadata::restored_id`]. With any other id, the backup can be restored only once.
    ///
    /// # Errors
    /// [`RowsError`] if the generated rows are inconsistent, which is a bug.
    pub fn restored_as(&self, cluster_id: &str) -> Result<Option<Self>, RowsError> {
        let Some(founded) = self.founded() else { return Ok(None) };
        let raise = Raise::new(self, cluster_id);
        let now = raise.now;
        let mut state = Self::new();
        state.head = Head {
            revision: now,
            log_time_ms: self.head.log_time_ms,
            last_migration: MigrationId(raise.counter(self.head.last_migration.0)),
            incarnation_floor: Incarnation(raise.counter(self.head.incarnation_floor.0)),
            events_compacted_below: raise.revision(self.head.events_compacted_below),
        };
        state.founded = Some(Arc::new(Founded {
            cluster_id: cluster_id.to_owned(),
            generation: founded.generation.saturating_add(1),
            settings: founded.settings.clone(),
            revision: raise.revision(founded.revision),
        }));
        state.restored = Some(Arc::new(Restored {
            suspended: true,
            epoch_floor: Epoch(raise.counter(self.epoch_floor().0)),
            backup_cluster_id: founded.cluster_id.clone(),
            backup_revision: self.head.revision,
        }));
        state.command_version = self.command_version;
        if raise.start.is_some() {
            // The restored cluster's only member runs this build.
            state.command_version = self.command_version.max(KNOWS_RECOVERY);
            state.recovery = Arc::new(self.recovery_as(cluster_id));
        }
        state.security = self.security.restored(now);
        state.day = self.day.clone();
        let revision = raise.revision(self.policy.revision);
        state.policy = Arc::new(PolicyRow { revision, ..self.policy.as_ref().clone() });
        state.settings = Arc::new(self.settings.restored(|revision| raise.revision(revision)));
        state.tables = restored_tables(&self.tables);
        for record in self.node_records() {
            state.nodes.insert(record.row.id.clone(), Arc::new(restored_node(record, raise)));
        }
        for row in self.shards() {
            state.add_shard(self.collection_of(row.id), restored_shard(row, raise));
        }
        state.take_migrations(self, raise);
        state.take_events(self, founded, raise);
        // Reloading from rows recomputes all derived state.
        Self::from_rows(state.to_rows()).map(Some)
    }

    /// Returns the recovery state that the restored cluster `cluster_id` inherits from earlier restores.
    fn recovery_as(&self, cluster_id: &str) -> Recovery {
        let lagging =
            self.shards().flat_map(|row| row.replicas.iter().filter(|node| !row.in_sync.contains(node)));
        let (lagging, predecessors) = (lagging.cloned().collect(), self.recovery.predecessors.clone());
        let mut recovery = Recovery { predecessors, lagging, ..Recovery::default() };
        let Some(restored) = self.restored() else { return recovery };
        if !Lineage::of(cluster_id).follows(Lineage::of(&restored.backup_cluster_id)) {
            recovery.predecessors.insert(restored.backup_cluster_id.clone());
        }
        if restored.suspended {
            recovery.known_until = self.recovery.known_until.or(Some(restored.backup_revision));
            recovery.awaited.clone_from(&self.recovery.awaited);
            recovery.joined.clone_from(&self.recovery.joined);
            recovery.kept_stores.clone_from(&self.recovery.kept_stores);
            recovery.lagging.clone_from(&self.recovery.lagging);
            recovery.displaced.clone_from(&self.recovery.displaced);
        }
        recovery
    }

    fn highest_counter(&self) -> u64 {
        let Head { revision, last_migration, incarnation_floor, .. } = self.head;
        let incarnations = self.nodes().map(|row| row.incarnation.0);
        let floors = [revision.0, last_migration.0, incarnation_floor.0, self.highest_epoch().0];
        incarnations.chain(floors).max().unwrap_or(0)
    }

    /// Returns the cluster id for a restore of this state at `now_us`, in microseconds since 1970. The id records the value at
    /// which the counters restart. That value is always above the backup's counters, even if `now_us` is not. Returns `None`
    /// before bootstrap.
    pub fn restored_id(&self, now_us: u64, random: u32) -> Option<String> {
        let (lineage, highest) = (Lineage::of(&self.founded()?.cluster_id), self.highest_counter());
        // The counters of a restored cluster trail the clock, unless a clock is wrong.
        let trails_clock = lineage.start > 0 && now_us > highest;
        let start = if trails_clock { now_us } else { now_us.max(highest.saturating_add(RESTORE_STEP)) };
        Some(lineage.restored_id(start, random))
    }

    fn take_migrations(&mut self, backup: &Self, raise: Raise) {
        let mut rows: Vec<MigrationRow> =
            backup.migrations().map(|row| restored_migration(row, backup, raise)).collect();
        // The usual retention limit applies: keep the newest.
        rows.sort_by_key(|row| (row.revision, row.id));
        let surplus = rows.len().saturating_sub(MAX_HISTORY);
        for row in rows.into_iter().skip(surplus) {
            self.migrations.insert(row.id, Arc::new(row));
        }
    }

    fn take_events(&mut self, backup: &Self, founded: &Founded, raise: Raise) {
        for mut event in backup.stored_events(Revision(0)).cloned() {
            event.row.revision = raise.revision(event.row.revision);
            self.events.add(event);
        }
        let detail = format!(
            "from a backup of cluster {} at revision {}, generation {}",
            founded.cluster_id, backup.head.revision, founded.generation
        );
        let row = EventRow {
            revision: raise.now,
            seq: 0,
            at_ms: backup.head.log_time_ms,
            kind: "restored".to_owned(),
            node: None,
            shard: None,
            shard_name: None,
            migration: None,
            detail,
            actor: "client".to_owned(),
        };
        self.events.add(StoredEvent { row, changes: Vec::new(), message: None });
        self.trim_events();
    }
}

/// Names every table, so that a new one does not compile until it has a rule for restores.
fn restored_tables(backup: &Tables) -> Tables {
    Tables {
        members: backup.members.map(|row| Arc::new(row.restored())),
        integrity: backup.integrity.emptied(),
        last_shard: backup.last_shard.clone(),
        splits: backup.splits.map(|row| Arc::new(SplitRow { active: None, ..SplitRow::clone(row) })),
        checkpoints: backup.checkpoints.clone(),
        // Their revisions stay, since the data nodes' records are compared with them.
        collections: backup.collections.map(|row| {
            let purge_at_ms = row.purge_at_ms.filter(|_| is_on(Mutant::RestoreKeepsDeadlines));
            Arc::new(CollectionRow { purge_at_ms, ..CollectionRow::clone(row) })
        }),
        last_collection_shard: backup.last_collection_shard.clone(),
        // Later backups of the data are forgotten, so these times can only be too early.
        backups: backup.backups.clone(),
        // One may have ended since. Repeating it is harmless, and forgetting it is not.
        data_restores: backup.data_restores.clone(),
        purged: backup.purged.emptied(),
        purged_epoch: backup.purged_epoch.clone(),
        token_scopes: backup.token_scopes.clone(),
        removed_stores: backup.removed_stores.clone(),
        brought: backup.brought.clone(),
        // Their revisions only order the removals, and all later ones are higher.
        removed_names: backup.removed_names.clone(),
        denied_keys: backup.denied_keys.clone(),
    }
}

fn restored_node(record: &NodeRecord, raise: Raise) -> NodeRecord {
    let NodeRecord { row, facts } = record;
    let row = NodeRow {
        incarnation: Incarnation(raise.counter(row.incarnation.0)),
        assigned_revision: raise.revision(row.assigned_revision),
        assignments_revision: raise.now,
        revision: raise.now,
        ..row.clone()
    };
    NodeRecord { row, facts: Arc::new(facts.restored(|revision| raise.revision(revision))) }
}

fn restored_shard(row: &ShardRow, raise: Raise) -> ShardRow {
    let Some(primary) = &row.primary else {
        return ShardRow { revision: raise.revision(row.revision), ..row.clone() };
    };
    // A hand-over's target that is already in sync becomes a regular replica.
    let arrived = row.learners.iter().filter(|learner| row.in_sync.contains(learner));
    let replicas = row.replicas.iter().chain(arrived).cloned().collect();
    let in_sync = if row.founding { row.in_sync.clone() } else { vec![primary.clone()] };
    ShardRow {
        epoch: Epoch(raise.counter(row.epoch.0)),
        replicas,
        learners: Vec::new(),
        in_sync,
        in_sync_version: row.in_sync_version.saturating_add(1),
        complete: None,
        // It may have been written to after the backup.
        is_unwritten: false,
        lost: !row.founding,
        migration: None,
        revision: raise.now,
        ..row.clone()
    }
}

fn restored_migration(row: &MigrationRow, backup: &Metadata, raise: Raise) -> MigrationRow {
    let ended = MigrationRow {
        epoch: Epoch(raise.counter(row.epoch.0)),
        target_incarnation: row.target_incarnation.map(|run| Incarnation(raise.counter(run.0))),
        taken_revision: row.taken_revision.map(|revision| raise.revision(revision)),
        revision: raise.revision(row.revision),
        ..row.clone()
    };
    if row.phase.is_ended() {
        return ended;
    }
    MigrationRow {
        phase: Phase::Aborted,
        error: Some("the cluster was restored from a backup".to_owned()),
        updated_ms: backup.head.log_time_ms,
        revision: raise.now,
        ..ended
    }
}
