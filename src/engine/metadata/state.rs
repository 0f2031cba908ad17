//! The data structure of the replicated state, and the lookup indexes that are derived from it.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::{
    CollectionId, Epoch, Incarnation, MigrationId, NodeId, Revision, ShardId,
};
use ruvector_cluster_protocol::wire::{RebalancePolicy, ShardCounts, ShardStatus};
use serde::{Deserialize, Serialize};

use super::cow::CowMap;
use super::events::Events;
use super::holdings::Holdings;
use super::migration::MigrationRow;
use super::node_index::NodeIndex;
use super::node_record::NodeRecord;
use super::outcome::Outcome;
use super::recovery::Recovery;
use super::runtime_settings::ClusterSettings;
use super::security::SecurityState;
use super::settings::Settings;
use super::shard::{RetiringRow, ShardRow};
use super::stored::logged;
use super::tables::Tables;
use super::wall_clock::DayOffset;

/// The replicated state. Cloning copies a few pointers, so readers hold clones while apply continues.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub(super) founded: Option<Arc<Founded>>,
    pub(super) head: Head,
    /// The highest command version applied, recorded from version 2 on. Its rules are in effect.
    pub(super) command_version: u32,
    pub(super) restored: Option<Arc<Restored>>,
    /// Stored in the row of `restored`.
    pub(super) recovery: Arc<Recovery>,
    pub(super) policy: Arc<PolicyRow>,
    pub(super) settings: Arc<ClusterSettings>,
    /// Wall-clock offsets, sorted by log time. Empty if log time has always matched the wall clock.
    pub(super) day: Arc<Vec<DayOffset>>,
    pub(super) security: SecurityState,
    pub(super) nodes: CowMap<NodeId, Arc<NodeRecord>>,
    pub(super) shards: CowMap<ShardId, ShardEntry>,
    pub(super) retiring: CowMap<(ShardId, NodeId), Arc<RetiringRow>>,
    pub(super) migrations: CowMap<MigrationId, Arc<MigrationRow>>,
    pub(super) remembered: CowMap<Revision, Arc<Remembered>>,
    pub(super) events: Events,
    pub(super) tables: Tables,
    // Derived from the above.
    /// An upper bound for the last revision that can affect the leader's decisions.
    pub(super) decisive_revision: Revision,
    /// An upper bound for the last revision that changed the shard map.
    pub(super) map_revision: Revision,
    /// An upper bound for the last revision that changed any node's assignments.
    pub(super) assignments_revision: Revision,
    /// An upper bound for the last revision that changed `day`.
    pub(super) day_revision: Revision,
    /// Each shard's status, which follows from its row and its nodes' liveness. It has the same keys as `shards`. It is
    /// separate, because a verdict changes statuses all over the map, and a leaf without pointers is cheap to copy.
    pub(super) statuses: CowMap<ShardId, ShardStatus>,
    pub(super) counts: ShardCounts,
    pub(super) active: CowMap<MigrationId, ()>,
    /// The shards with a split in progress.
    pub(super) splitting: CowMap<ShardId, ()>,
    /// The shards of each named collection.
    pub(super) named_shards: CowMap<(CollectionId, ShardId), ()>,
    pub(super) ended: CowMap<(Revision, MigrationId), ()>,
    pub(super) keys: CowMap<Arc<str>, Revision>,
    pub(super) node_index: NodeIndex,
    pub(super) holdings: CowMap<NodeId, Arc<Holdings>>,
}

/// The bootstrap record of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founded {
    /// Random and immutable.
    pub cluster_id: String,
    /// From 1; raised by a restore from a backup.
    pub generation: u64,
    /// Agreed at bootstrap.
    pub settings: Settings,
    /// The revision of the bootstrap command, and of all shards that were never assigned.
    pub revision: Revision,
}

/// The restore record of a cluster that began from a backup. It has its own row, so that a build without restore support rejects
/// the state instead of serving from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restored {
    /// Nothing is granted, assigned or decided until an operator resumes.
    pub suspended: bool,
    /// Shards are assigned only above this epoch. No epoch from before the restore exceeds it.
    pub epoch_floor: Epoch,
    /// The id of the cluster that was backed up.
    pub backup_cluster_id: String,
    /// The revision of the backup.
    pub backup_revision: Revision,
}

/// Counters, the revision and log time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Head {
    /// Log index of the last change.
    pub(super) revision: Revision,
    /// The highest leader timestamp applied, in milliseconds since 1970.
    pub(super) log_time_ms: u64,
    /// The id of the newest migration.
    pub(super) last_migration: MigrationId,
    /// The highest incarnation of any deleted node. A node id that is registered again continues from here.
    pub(super) incarnation_floor: Incarnation,
    /// Events of this revision and below may be gone.
    pub(super) events_compacted_below: Revision,
}

/// The policy's row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct PolicyRow {
    #[serde(with = "logged::Policy")]
    pub(super) policy: RebalancePolicy,
    pub(super) paused: bool,
    pub(super) revision: Revision,
}

/// A shard's row and its collection.
#[derive(Clone, Debug)]
pub(super) struct ShardEntry {
    pub(super) row: Arc<ShardRow>,
    /// Derived from the shard's cuts and the collections' ids.
    pub(super) collection: CollectionId,
}

impl Metadata {
    /// Adds a shard, and counts it as unassigned.
    pub(super) fn add_shard(&mut self, collection: CollectionId, row: ShardRow) {
        if !collection.is_default() {
            self.named_shards.insert((collection, row.id), ());
        }
        self.statuses.insert(row.id, ShardStatus::Unassigned);
        self.shards.insert(row.id, ShardEntry { row: Arc::new(row), collection });
        self.counts.total += 1;
        self.counts.unassigned += 1;
    }

    /// Sets a shard's status, and updates the counts. Copies nothing if the status stays the same.
    pub(super) fn set_status(&mut self, id: ShardId, status: ShardStatus) {
        let Some(before) = self.statuses.get(&id).copied().filter(|before| *before != status) else { return };
        self.statuses.insert(id, status);
        *counts_of(&mut self.counts, before) = counts_of(&mut self.counts, before).saturating_sub(1);
        *counts_of(&mut self.counts, status) += 1;
    }
}

/// The cached outcome of a request with an Idempotency-Key, stored under its log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Remembered {
    pub(super) key: Arc<str>,
    pub(super) fingerprint: String,
    pub(super) at_ms: u64,
    pub(super) outcome: Outcome,
}

/// Returns the counter for `status`.
pub(crate) fn counts_of(counts: &mut ShardCounts, status: ShardStatus) -> &mut u64 {
    match status {
        ShardStatus::Unassigned => &mut counts.unassigned,
        ShardStatus::Active => &mut counts.active,
        ShardStatus::Degraded => &mut counts.degraded,
        ShardStatus::Migrating => &mut counts.migrating,
        ShardStatus::Unavailable => &mut counts.unavailable,
    }
}
