//! Read-only queries of the replicated state. A query scans all shards only if its name says so. For example, the method `shards`
//! scans them.

use std::hint::black_box;

use ruvector_cluster_protocol::ids::{Epoch, MigrationId, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{Intent, Phase, RebalancePolicy, Role, ShardCounts, ShardStatus};

use super::events::{EventRow, StoredEvent};
use super::holdings::Holdings;
use super::migration::MigrationRow;
use super::node::NodeRow;
use super::security::{DeniedRow, SecurityState};
use super::shard::{RetiringRow, ShardRow};
use super::state::{Founded, Metadata, Restored};
use super::versions::{DEAD_ARE_DRAINED, FIRST_VERSION, KNOWS_EXTERNAL_CA, MIN_COMMAND_VERSION};
use super::wall_clock::DayOffset;

/// How many shards [`Metadata::shards_at`] loads at a time. They fit into a core's first-level cache.
const PREFETCH_SHARDS: usize = 32;

impl Metadata {
    /// Returns the tokens, the keys and whether they are enforced.
    pub fn security(&self) -> &SecurityState {
        &self.security
    }

    /// Iterates over the removed nodes whose certificates of an external CA are refused, such as `data/d1`, in ascending order.
    pub fn removed_names(&self) -> impl Iterator<Item = &str> {
        self.tables.removed_names.iter().map(|(name, _)| name.as_str())
    }

    /// Iterates over the denied certificates of an external CA. Some may have expired.
    pub fn denied_keys(&self) -> impl Iterator<Item = &DeniedRow> {
        self.tables.denied_keys.iter().map(|(_, row)| &**row)
    }

    /// Whether the command version allows a domain as the trust id.
    pub fn can_use_external_ca(&self) -> bool {
        self.command_version() >= KNOWS_EXTERNAL_CA
    }

    /// Converts log time to wall-clock time. Both are milliseconds since 1970.
    pub fn day_ms(&self, log_ms: u64) -> u64 {
        let held = self.day.iter().rev().find(|offset| offset.from_ms <= log_ms);
        held.map_or(log_ms, |offset| log_ms.saturating_add_signed(offset.ahead_ms.saturating_neg()))
    }

    /// Returns the wall-clock time of an event.
    pub(crate) fn event_day_ms(&self, event: &EventRow) -> u64 {
        // A restore has the timestamp of the backup's last entry, but belongs to the time after the outage.
        self.day_ms(event.at_ms.saturating_add(u64::from(event.kind == "restored")))
    }

    /// Returns the log time from which a timeout counts if it began at `log_ms`. After an outage of all control nodes, log time is
    /// behind for a few seconds, and then jumps by the length of the outage. That jump must not age a timeout that began after the
    /// outage.
    pub(crate) fn timeout_start_ms(&self, log_ms: u64) -> u64 {
        let (earlier, later) = self.day.split_at(self.day.partition_point(|offset| offset.from_ms <= log_ms));
        if !earlier.last().is_some_and(|offset| offset.uncounted) {
            return log_ms;
        }
        let caught_up_ms = || self.day_ms(log_ms).saturating_add_signed(self.day_ahead_ms());
        later.first().map_or_else(caught_up_ms, |jump| jump.from_ms).max(log_ms)
    }

    /// Returns the log time at which the node's maintenance window began, if that was after an outage of all control nodes that log
    /// time has yet to catch up with. The end of such a window is provisional. Scans the events only while log time is behind.
    pub(crate) fn provisional_maintenance_start_ms(&self, node: &NodeRow) -> Option<u64> {
        let outage =
            self.day_offset().filter(|offset| offset.uncounted && node.intent == Intent::Maintenance)?;
        let events = self.events(Revision(0), usize::MAX);
        let starts_window = |event: &&EventRow| matches!(&*event.kind, "node_intent" | "maintenance_granted");
        let began = events.filter(starts_window).filter(|event| event.node.as_ref() == Some(&node.id));
        // An offset that an earlier release has stored starts at the last entry before the outage.
        began.map(|event| event.at_ms).max().filter(|at_ms| *at_ms > outage.from_ms)
    }

    /// Returns the current offset between log time and wall-clock time, or `None` if there never was one.
    pub fn day_offset(&self) -> Option<DayOffset> {
        self.day.last().copied()
    }

    /// Returns how far log time is ahead of the wall clock, ignoring downtime that it has yet to catch up with.
    pub fn day_ahead_ms(&self) -> i64 {
        self.day.iter().rev().find(|offset| !offset.uncounted).map_or(0, |offset| offset.ahead_ms)
    }
}

impl Metadata {
    /// Creates the state before the first command.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the bootstrap record, or `None` before bootstrap.
    pub fn founded(&self) -> Option<&Founded> {
        self.founded.as_deref()
    }

    /// Returns the restore record, or `None` if the cluster was not restored from a backup.
    pub fn restored(&self) -> Option<&Restored> {
        self.restored.as_deref()
    }

    /// Returns whether the cluster was restored and not yet resumed. It then grants no leases, and assigns and decides nothing.
    pub fn is_suspended(&self) -> bool {
        self.restored().is_some_and(|restored| restored.suspended)
    }

    /// Returns the command version whose rules are in effect.
    pub fn command_version(&self) -> u32 {
        self.command_version.max(FIRST_VERSION)
    }

    /// Returns the epoch floor. Shards are assigned only at higher epochs.
    pub fn epoch_floor(&self) -> Epoch {
        self.restored().map_or(Epoch(0), |restored| restored.epoch_floor)
    }

    /// Returns the log index of the last change.
    pub fn revision(&self) -> Revision {
        self.head.revision
    }

    /// Returns an upper bound for the last revision that can affect decisions. Labels can't, unless a rule names any.
    pub fn decisive_revision(&self) -> Revision {
        self.decisive_revision
    }

    /// Returns an upper bound for the last revision that changed the shard map, apart from the map's own revision.
    pub(crate) fn map_revision(&self) -> Revision {
        self.map_revision
    }

    /// Returns an upper bound for the last revision that changed any node's assignments, or removed a node.
    pub(crate) fn assignments_revision(&self) -> Revision {
        self.assignments_revision
    }

    /// Returns the highest leader timestamp applied, in milliseconds since 1970.
    pub fn log_time_ms(&self) -> u64 {
        self.head.log_time_ms
    }

    /// Returns the policy for placing and moving copies.
    pub fn policy(&self) -> &RebalancePolicy {
        &self.policy.policy
    }

    /// Returns the revision at which the policy or the paused flag last changed.
    pub fn policy_revision(&self) -> Revision {
        self.policy.revision
    }

    /// Returns whether an operator has paused automatic migrations.
    pub fn paused(&self) -> bool {
        self.policy.paused
    }

    /// Iterates over all registered nodes in id order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRow> {
        self.node_records().map(|record| &record.row)
    }

    /// Iterates over the nodes in id order, starting at `id`.
    pub fn nodes_from(&self, id: &NodeId) -> impl Iterator<Item = &NodeRow> {
        self.nodes.from(id).map(|(_, record)| &record.row)
    }

    /// Returns the number of registered nodes.
    pub fn num_nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Looks up a node.
    pub fn node(&self, id: &NodeId) -> Option<&NodeRow> {
        self.nodes.get(id).map(|record| &record.row)
    }

    /// Returns whether the node is registered and not committed as down.
    pub fn is_alive(&self, id: &NodeId) -> bool {
        self.node(id).is_some_and(|row| !row.is_down())
    }

    /// Iterates over all shards in id order.
    pub fn shards(&self) -> impl Iterator<Item = &ShardRow> {
        self.shards.iter().map(|(_, entry)| &*entry.row)
    }

    /// Iterates over the status of each shard in id order.
    pub fn shard_statuses(&self) -> impl Iterator<Item = (ShardId, ShardStatus)> {
        self.statuses.iter().map(|(id, status)| (*id, *status))
    }

    /// Iterates in id order over the shards that are unassigned, unavailable or degraded. It costs nothing if there are none.
    pub(crate) fn incomplete_shards(&self) -> impl Iterator<Item = &ShardRow> {
        // Unlike `shard_counts`, these include the shards of an unused `default`.
        let counts = self.counts;
        let count = usize::try_from(counts.total - counts.active - counts.migrating).unwrap_or(usize::MAX);
        let is_complete = |status| matches!(status, ShardStatus::Active | ShardStatus::Migrating);
        let incomplete = self.shard_statuses().filter(move |(_, status)| !is_complete(*status));
        incomplete.take(count).filter_map(|(id, _)| self.shard(id))
    }

    /// Iterates over the shards in id order, starting at `id`.
    pub fn shards_from(&self, id: ShardId) -> impl Iterator<Item = &ShardRow> {
        self.shards.from(&id).map(|(_, entry)| &*entry.row)
    }

    /// Looks up a shard.
    pub fn shard(&self, id: ShardId) -> Option<&ShardRow> {
        self.shards.get(&id).map(|entry| &*entry.row)
    }

    /// Looks up many shards, and skips the unknown ones. In a large state, one lookup is a chain of cache misses. This
    /// loads the rows in groups, so that the processor overlaps their misses.
    pub(crate) fn shards_at<'a>(&'a self, ids: &[ShardId]) -> impl Iterator<Item = &'a ShardRow> {
        ids.chunks(PREFETCH_SHARDS).flat_map(move |ids| {
            let rows: Vec<&ShardRow> = self.shards.get_many(ids).map(|entry| &*entry.row).collect();
            // Safe Rust has no prefetch instruction, so these loops read values that nothing uses.
            for row in &rows {
                black_box((row.primary.is_some(), row.replicas.len(), row.in_sync.len(), row.founding));
            }
            for row in &rows {
                black_box(row.replicas.first().map(|node| node.as_str().len()));
                black_box(row.in_sync.last().map(|node| node.as_str().len()));
            }
            rows
        })
    }

    /// Returns the number of shards from bootstrap, or 0 before bootstrap.
    pub fn num_shards(&self) -> u32 {
        self.founded().map_or(0, |founded| founded.settings.num_shards)
    }

    /// Returns the wanted number of copies per shard of `default`, or 0 before bootstrap.
    pub fn replication_factor(&self) -> usize {
        self.replication_setting() as usize
    }

    /// Iterates in order over the shards for which the node is primary, replica or learner copy.
    pub fn shards_of(&self, node: &NodeId) -> impl Iterator<Item = ShardId> {
        self.holdings.get(node).into_iter().flat_map(|holdings| holdings.shards())
    }

    /// Iterates over the node's roles in shard order, including `retiring`.
    pub fn roles_of(&self, node: &NodeId) -> impl Iterator<Item = (ShardId, Role)> {
        self.holdings.get(node).into_iter().flat_map(|holdings| holdings.roles())
    }

    /// Returns the number of shards in which the node has a role, including `retiring`.
    pub fn num_roles_of(&self, node: &NodeId) -> usize {
        let gone = |holdings: &Holdings| usize::try_from(holdings.gone).unwrap_or(usize::MAX);
        self.holdings.get(node).map_or(0, |holdings| holdings.held.len().saturating_sub(gone(holdings)))
    }

    /// Returns whether a draining node is empty. A dead node's retiring copies don't count: it can't report their deletion, and
    /// is assigned to delete them if it returns.
    pub fn is_emptied(&self, row: &NodeRow) -> bool {
        let is_dead = row.is_down() && self.command_version() >= DEAD_ARE_DRAINED;
        !self.roles_of(&row.id).any(|(_, role)| role != Role::Retiring || !is_dead)
    }

    /// Returns whether the node has an assigned copy, or one that it has brought along. Its removal could then lose rows.
    pub(crate) fn holds_data(&self, node: &NodeId) -> bool {
        self.copies_of(node) > 0 || self.all_brought().any(|(_, copy)| copy.node == *node)
    }

    /// Returns whether the cluster is bootstrapped, and has reached the command version from which this build proposes commands.
    pub(crate) fn has_min_version(&self) -> bool {
        self.founded().is_some() && self.command_version() >= MIN_COMMAND_VERSION
    }

    /// Returns the number of primary, replica and learner copies assigned to the node.
    pub fn copies_of(&self, node: &NodeId) -> u64 {
        self.holdings.get(node).map_or(0, |holdings| holdings.copies)
    }

    /// Returns the number of shards for which the node is primary.
    pub fn primaries_of(&self, node: &NodeId) -> u64 {
        self.holdings.get(node).map_or(0, |holdings| holdings.primaries)
    }

    /// Iterates over the node's retiring copies in shard order.
    pub fn retiring_of(&self, node: &NodeId) -> impl Iterator<Item = &RetiringRow> {
        let retiring = self.roles_of(node).filter(|(_, role)| *role == Role::Retiring);
        let node = node.clone();
        retiring.filter_map(move |(shard, _)| self.retiring_row(shard, &node))
    }

    /// Iterates over all retiring copies, ordered by shard, then node.
    pub fn retiring(&self) -> impl Iterator<Item = &RetiringRow> {
        self.retiring.iter().map(|(_, row)| &**row)
    }

    /// Iterates over the retiring copies of `shard` in node order.
    pub fn retiring_in(&self, shard: ShardId) -> impl Iterator<Item = &RetiringRow> {
        // No node id is lower than this one.
        let lowest = (self.retiring.len() > 0).then(|| NodeId::new("-").ok()).flatten();
        let rows = lowest.into_iter().flat_map(move |lowest| self.retiring.from(&(shard, lowest)));
        rows.take_while(move |((of, _), _)| *of == shard).map(|(_, row)| &**row)
    }

    /// Looks up the retiring copy of `shard` on `node`.
    pub fn retiring_row(&self, shard: ShardId, node: &NodeId) -> Option<&RetiringRow> {
        self.retiring.get(&(shard, node.clone())).map(|row| &**row)
    }

    /// Returns the node's role in the shard.
    pub fn role_of(&self, shard: ShardId, node: &NodeId) -> Option<Role> {
        let role = self.shard(shard).and_then(|row| row.role_of(node));
        role.or_else(|| self.retiring_row(shard, node).map(|_| Role::Retiring))
    }

    /// Returns an upper bound for the revision at which the node's assignment of the shard last changed. Returns `None` if it
    /// never had one.
    pub fn assignment_changed_at(&self, node: &NodeId, shard: ShardId) -> Option<Revision> {
        self.holdings.get(node)?.changed_at(shard)
    }

    /// Returns in order at least the shards whose assignments of the node changed after `since`.
    pub(crate) fn reassigned_after(&self, node: &NodeId, since: Revision) -> Vec<ShardId> {
        match self.holdings.get(node) {
            Some(holdings) if since < holdings.known_since => holdings.shards().collect(),
            Some(holdings) if self.assignments_changed(node, since) => holdings.changed_after(since),
            Some(_) | None => Vec::new(),
        }
    }

    /// Returns a test for the shards whose primary is `node`. It reads only that node's index, and no shard's row.
    pub(crate) fn is_led_by(&self, node: &NodeId) -> impl Fn(ShardId) -> bool + use<'_> {
        let holdings = self.holdings.get(node);
        move |shard| holdings.and_then(|all| all.held.get(&shard)?.role) == Some(Role::Primary)
    }

    /// Returns whether the node's assignments changed after `since`. Returns `false` for an unknown node.
    pub fn assignments_changed(&self, node: &NodeId, since: Revision) -> bool {
        self.node(node).is_some_and(|row| row.assignments_revision > since)
    }

    /// Iterates over all retained migrations in id order.
    pub fn migrations(&self) -> impl Iterator<Item = &MigrationRow> {
        self.migrations.iter().map(|(_, row)| &**row)
    }

    /// Iterates over the migrations in id order, starting at `id`.
    pub fn migrations_from(&self, id: MigrationId) -> impl Iterator<Item = &MigrationRow> {
        self.migrations.from(&id).map(|(_, row)| &**row)
    }

    /// Iterates in id order over the migrations that have not ended.
    pub fn active_migrations(&self) -> impl Iterator<Item = &MigrationRow> {
        self.active.iter().filter_map(|(id, ())| self.migration(*id))
    }

    /// Iterates over the active migrations that can progress. This excludes a hand-over whose primary is down: it waits for a
    /// copy to return, transfers nothing, holds no slot and blocks no other migration.
    pub fn live_migrations(&self) -> impl Iterator<Item = &MigrationRow> {
        let leads =
            |row: &MigrationRow| self.shard(row.shard)?.primary.as_ref().map(|node| self.is_alive(node));
        self.active_migrations()
            .filter(move |row| row.phase != Phase::HandingOver || leads(row) == Some(true))
    }

    /// Looks up a migration.
    pub fn migration(&self, id: MigrationId) -> Option<&MigrationRow> {
        self.migrations.get(&id).map(|row| &**row)
    }

    /// Computes the shard's committed status. If several apply, returns the worst. Views show `Service::status`, which also knows
    /// whether the copies serve.
    pub fn shard_status(&self, shard: &ShardRow) -> ShardStatus {
        self.shard_status_with(shard, || shard.in_sync.iter().filter(|node| self.is_alive(node)).count())
    }

    /// Like [`Metadata::shard_status`]. `count_alive` returns the number of in-sync copies on live nodes.
    pub(super) fn shard_status_with(
        &self,
        shard: &ShardRow,
        count_alive: impl FnOnce() -> usize,
    ) -> ShardStatus {
        if shard.primary.is_none() || shard.founding {
            return ShardStatus::Unassigned;
        }
        let alive = count_alive();
        if alive == 0 || shard.lost {
            ShardStatus::Unavailable
        } else if alive < self.replication_factor_of(shard.id) {
            ShardStatus::Degraded
        } else if shard.migration.is_some() {
            ShardStatus::Migrating
        } else {
            ShardStatus::Active
        }
    }

    /// Returns the number of shards per status. Apply maintains the counts, so this takes constant time. The shards of
    /// `default` don't count while it is unused.
    pub fn shard_counts(&self) -> ShardCounts {
        let unused = if self.is_default_unused() { u64::from(self.num_shards()) } else { 0 };
        let ShardCounts { total, unassigned, .. } = self.counts;
        ShardCounts {
            total: total.saturating_sub(unused),
            unassigned: unassigned.saturating_sub(unused),
            ..self.counts
        }
    }

    /// Iterates in order over at most `limit` events after `since`.
    pub fn events(&self, since: Revision, limit: usize) -> impl Iterator<Item = &EventRow> {
        self.stored_events(since).take(limit).map(|event| &event.row)
    }

    /// Iterates in order over all events after `since`, with their field changes.
    pub(crate) fn stored_events(&self, since: Revision) -> impl Iterator<Item = &StoredEvent> {
        self.events.from(Revision(since.0.saturating_add(1)))
    }

    /// Evicts the events beyond the retention limits, and returns their revisions.
    pub(super) fn trim_events(&mut self) -> Vec<Revision> {
        let dropped = self.events.trim(self.command_version());
        let below = &mut self.head.events_compacted_below;
        *below = dropped.iter().copied().fold(*below, Ord::max);
        dropped
    }

    /// Returns the compaction revision. A query for events since an earlier revision misses some.
    pub fn events_compacted_below(&self) -> Revision {
        self.head.events_compacted_below
    }
}
