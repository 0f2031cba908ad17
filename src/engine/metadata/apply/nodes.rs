//! Applies the commands that edit a data node, set its intent, declare it down or alive, or delete it. Also applies the commands
//! that bootstrap the cluster and set the rebalance policy.

use std::collections::BTreeSet;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{CollectionId, Incarnation, NodeId, Revision, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{Intent, PatchNodeRequest, Phase, RebalancePolicy, Role};

use super::registration::{check_domain, check_labels};
use super::tx::{About, Tx};
use super::{check_match, reject};
use crate::engine::metadata::command::Wish;
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::location::{PLACE_CHANGED, describe_change};
use crate::engine::metadata::messages::{BroughtReason, Message, Reason};
use crate::engine::metadata::migration::MigrationRow;
use crate::engine::metadata::node::{NodeRow, Verdict};
use crate::engine::metadata::outcome::{Answer, Rejection, RejectionCode};
use crate::engine::metadata::removals::{MAX_REMOVED_STORES, RemovedStore};
use crate::engine::metadata::settings::Settings;
use crate::engine::metadata::shard::ShardRow;
use crate::engine::metadata::state::{Founded, Metadata};
use crate::engine::metadata::versions::{DRAIN_OUTLASTS_MAINTENANCE, RECORDS_LOCATIONS, REMEMBERS_REMOVALS};

/// Upper bound for the policy's limits on concurrent migrations, in total and per node.
const MAX_AT_ONCE: u32 = 100_000;

/// Upper bound for the balancing thresholds. Twice the mean is the worst possible imbalance of a two-node cluster.
const MAX_IMBALANCE: Thousandths = Thousandths(2_000);

/// Maximum duration of a maintenance. The node's copies are not rebuilt during it.
const MAX_MAINTENANCE_MS: u64 = 30 * 24 * 60 * 60 * 1_000;

/// Returns the rejection for putting a draining or drained node into maintenance.
fn end_the_drain(node: &NodeId) -> Rejection {
    let detail = format!(
        "{node} is drained or being drained, and would take copies again after a maintenance: a drained node can be away without \
         one, or end the drain first (DELETE /v1/nodes/{node}/drain)"
    );
    reject(RejectionCode::Conflict, detail)
}

impl Tx<'_> {
    /// Bootstraps the cluster and creates all shards, unassigned. This is the first command.
    pub(super) fn found(&mut self, cluster_id: &str, settings: &Settings) -> Result<(), Rejection> {
        if let Some(founded) = self.state.founded() {
            // A leader whose proposal timed out proposes it again.
            if founded.cluster_id == cluster_id && founded.settings == *settings {
                return Ok(());
            }
            let detail = format!("this is cluster {} already", founded.cluster_id);
            return Err(reject(RejectionCode::Founding, detail));
        }
        settings.check().map_err(|detail| reject(RejectionCode::Invalid, detail))?;
        if cluster_id.is_empty() || cluster_id.len() > 64 {
            return Err(reject(RejectionCode::Invalid, "a cluster id has 1 to 64 bytes"));
        }
        let revision = self.revision;
        let founded = Founded {
            cluster_id: cluster_id.to_owned(),
            generation: 1,
            settings: settings.clone(),
            revision,
        };
        self.state.add_unassigned_shards(&founded);
        self.state.founded = Some(Arc::new(founded));
        self.founded = true;
        self.default_settings();
        self.event("founded", About::default(), format!("cluster {cluster_id}"));
        Ok(())
    }

    /// Applies an operator's edit of a node.
    pub(super) fn patch_node(
        &mut self,
        id: &NodeId,
        if_match: Option<Revision>,
        patch: &PatchNodeRequest,
    ) -> Result<Answer, Rejection> {
        let record = self.node_record(id)?;
        let before = &record.row;
        check_match(if_match, before.revision)?;
        check_domain("zone", patch.zone.as_deref())?;
        check_domain("rack", patch.rack.as_deref())?;
        patch.labels.iter().try_for_each(check_labels)?;
        let domain = |new: &Option<String>, old: &Option<String>| match new {
            Some(name) => Some(name.clone()).filter(|name| !name.is_empty()),
            None => old.clone(),
        };
        let row = NodeRow {
            id: id.clone(),
            addr: before.addr.clone(),
            store_id: before.store_id.clone(),
            zone: domain(&patch.zone, &before.zone),
            rack: domain(&patch.rack, &before.rack),
            labels: patch.labels.as_ref().unwrap_or(&before.labels).clone(),
            capacity: patch.capacity.unwrap_or(before.capacity),
            ..*before
        };
        self.report_edit(before, &row);
        self.own_changed_labels(before, &row);
        // The event of a new location counts the copies that are too close, so it needs the new row in the state.
        let moved = ((&before.zone, &before.rack) != (&row.zone, &row.rack)).then(|| row.clone());
        let answer = if self.is_answer_read { Answer::Node { node: row.clone() } } else { Answer::Done };
        self.put_node(row);
        moved.iter().for_each(|row| self.record_location_change(before, row));
        Ok(answer)
    }

    /// Adds an event if the node's zone or rack changed.
    pub(super) fn record_location_change(&mut self, before: &NodeRow, now: &NodeRow) {
        if self.state.command_version() >= RECORDS_LOCATIONS
            && let Some(detail) = describe_change(self.state, before, now)
        {
            self.event(PLACE_CHANGED, About { node: Some(&now.id), ..About::default() }, detail);
            self.with_changes(Edit::of_location(before, now));
        }
    }

    /// Sets a node's intent. Ending a drain or maintenance that has not begun is a no-op.
    pub(super) fn set_intent(
        &mut self,
        id: &NodeId,
        if_match: Option<Revision>,
        wish: Wish,
    ) -> Result<Answer, Rejection> {
        let row = self.node(id)?;
        check_match(if_match, row.revision)?;
        self.state.check_wish(&row, wish)?;
        if let Wish::Maintain { duration_ms } = wish {
            self.queue_maintenance(&[id], duration_ms);
        }
        Ok(Answer::Node { node: self.change_intent(row, wish) })
    }

    /// Emits the event of an operator's edit.
    pub(super) fn report_edit(&mut self, before: &NodeRow, now: &NodeRow) {
        let about = About { node: Some(&now.id), ..About::default() };
        self.event("node_patched", about, [now.id.as_str(), " was edited"].concat());
        self.with_changes(Edit::of_node(before, now));
    }

    /// Writes the intent that a checked wish leads to, and returns the node's row.
    pub(super) fn change_intent(&mut self, row: NodeRow, wish: Wish) -> NodeRow {
        let id = &row.id.clone();
        let (intent, maintenance_until_ms, detail) = match (wish, row.intent) {
            (Wish::Drain, intent) => {
                // Draining a drained node again must not reopen its drain.
                let is_empty = intent == Intent::Drained;
                let intent = if is_empty { Intent::Drained } else { Intent::Draining };
                (intent, None, format!("{id} is to be emptied"))
            }
            (Wish::Maintain { duration_ms }, _) => {
                let until_ms = self.log_ms().saturating_add(duration_ms);
                (Intent::Maintenance, Some(until_ms), format!("{id} will be away for {duration_ms} ms"))
            }
            (Wish::EndDrain, Intent::Draining | Intent::Drained)
            | (Wish::EndMaintenance, Intent::Maintenance) => {
                (Intent::Schedulable, None, format!("{id} may take copies"))
            }
            (Wish::EndDrain, Intent::Schedulable | Intent::Maintenance)
            | (Wish::EndMaintenance, Intent::Schedulable | Intent::Draining | Intent::Drained) => {
                return row;
            }
        };
        let changed = Edit::of_intent(row.intent, intent);
        // Drain progress is measured against this initial number of copies.
        let copies = Edit::of("copies", Some(self.state.copies_of(id)), Some(0));
        let copies = copies.filter(|_| changed.is_some() && intent == Intent::Draining);
        let row = NodeRow { intent, maintenance_until_ms, ..row };
        // The operator has ended the drain, or confirmed it.
        self.edit_facts(id, |facts| facts.drain_notice = None);
        self.put_node(row.clone());
        self.event("node_intent", About { node: Some(id), ..About::default() }, detail);
        self.with_changes(changed.into_iter().chain(copies));
        row
    }

    /// Marks a draining node as drained, if it is empty.
    pub(super) fn drained(&mut self, id: &NodeId) -> Result<(), Rejection> {
        let row = self.node(id)?;
        match row.intent {
            Intent::Drained => return Ok(()),
            Intent::Draining => {}
            Intent::Schedulable | Intent::Maintenance => {
                return Err(reject(RejectionCode::Conflict, format!("{id} does not drain")));
            }
        }
        if !self.state.is_emptied(&row) {
            return Err(reject(RejectionCode::HoldsShards, format!("{id} still holds copies")));
        }
        self.put_node(NodeRow { intent: Intent::Drained, ..row });
        let about = About { node: Some(id), ..About::default() };
        self.event("node_drained", about, format!("{id} is empty"));
        self.with_changes(Edit::of_intent(Intent::Draining, Intent::Drained));
        Ok(())
    }

    /// Ends a maintenance that has expired in log time.
    pub(super) fn maintenance_over(&mut self, id: &NodeId) -> Result<(), Rejection> {
        let row = self.node(id)?;
        if row.intent != Intent::Maintenance {
            return Ok(());
        }
        // An operator has extended the window since the leader decided.
        if row.maintenance_until_ms.is_some_and(|until_ms| until_ms > self.log_ms()) {
            return Err(reject(RejectionCode::Conflict, format!("the maintenance of {id} lasts on")));
        }
        self.put_node(NodeRow { intent: Intent::Schedulable, maintenance_until_ms: None, ..row });
        let about = About { node: Some(id), ..About::default() };
        self.event("node_intent", about, format!("the maintenance of {id} is over"));
        self.with_changes(Edit::of_intent(Intent::Maintenance, Intent::Schedulable));
        Ok(())
    }

    /// Marks a node as down, after its lease has expired or was released. Rolls back hand-overs to the node,
    /// except those that wait for the primary's report (`awaits_primary_report`). Without a `cause`, the
    /// event says that the lease expired.
    pub(super) fn down(
        &mut self,
        id: &NodeId,
        run: Incarnation,
        cause: Option<Message>,
    ) -> Result<(), Rejection> {
        let row = self.node_at_incarnation(id, run)?;
        if row.is_down() {
            return Ok(());
        }
        self.put_node(NodeRow { verdict: Verdict::Down { since_ms: self.log_ms() }, ..row });
        let about = About { node: Some(id), ..About::default() };
        match cause {
            Some(cause) => self.emit(about, cause),
            None => self.event("node_down", about, format!("the lease of {id} ran out")),
        }
        // A verdict shrinks no in-sync set: the node's copy may turn out to be the last one.
        for shard in self.handed_over_to(id) {
            let mut shard = self.shard(shard)?;
            let migration = self.migration_of(&shard).filter(|m| m.to.as_ref() == Some(id));
            // If the target is the primary already, a failover follows.
            let migration = migration.filter(|m| {
                m.phase == Phase::HandingOver && !self.awaits_primary_report(m) && !m.has_arrived(&shard)
            });
            if let Some(migration) = migration {
                self.roll_back_hand_over(&mut shard, migration, "the target is down");
                self.put_shard(shard);
            }
        }
        Ok(())
    }

    /// Returns those of the node's shards whose primary role is being handed over to it, without reading the others.
    fn handed_over_to(&self, id: &NodeId) -> Vec<ShardId> {
        // The index of active migrations lacks those that this command has created.
        let written = self.before.migrations.keys().filter_map(|migration| self.state.migration(*migration));
        let migrations = self.state.active_migrations().chain(written);
        let hand_overs = migrations.filter(|m| m.phase == Phase::HandingOver && m.to.as_ref() == Some(id));
        let shards: BTreeSet<ShardId> = hand_overs.map(|m| m.shard).collect();
        self.state.shards_of(id).filter(|shard| shards.contains(shard)).take(shards.len()).collect()
    }

    /// Marks a node as alive. The leader has received a heartbeat from it that is not behind on assignments.
    pub(super) fn alive(&mut self, id: &NodeId, run: Incarnation) -> Result<(), Rejection> {
        let row = self.node_at_incarnation(id, run)?;
        if row.is_down() {
            self.put_node(NodeRow { verdict: Verdict::Alive, ..row });
            let about = About { node: Some(id), ..About::default() };
            self.event("node_alive", about, format!("{id} is heard again"));
        }
        Ok(())
    }

    /// Deletes a node that holds no copies. A down node may still hold out-of-sync and retiring copies, which are dropped with
    /// it.
    pub(super) fn delete_node(&mut self, id: &NodeId, if_match: Option<Revision>) -> Result<(), Rejection> {
        let row = self.node(id)?;
        check_match(if_match, row.revision)?;
        if let Some(shard) = self.claimed_shard(id).filter(|_| !row.is_down()) {
            return Err(BroughtReason::Awaited { node: id.clone(), shard }.into());
        }
        let held: Vec<(ShardId, Role)> = self.state.roles_of(id).collect();
        for (shard, _) in &held {
            let shard = self.shard(*shard)?;
            // An in-sync copy may be the last one with some writes, and a live node can be drained.
            if !row.is_down() || shard.is_in_sync(id) {
                let detail =
                    format!("{id} still holds a copy of shard {}: drain it", self.state.shard_name(shard.id));
                return Err(reject(RejectionCode::HoldsShards, detail));
            }
            if shard.relies_on(id) && shard.needs_complete_copy(|node| self.state.is_alive(node)) {
                return Err(Reason::CopyNeeded { node: id.clone(), shard: shard.id }.into());
            }
        }
        let parts = |m: &&MigrationRow| m.to.as_ref() == Some(id) || m.from.as_ref() == Some(id);
        let orphaned: Vec<MigrationRow> = self.state.active_migrations().filter(parts).cloned().collect();
        for migration in &orphaned {
            let shard = self.shard(migration.shard)?;
            // It is not known yet whether the source or the target will have the last copy.
            if self.awaits_primary_report(migration) && !migration.has_arrived(&shard) {
                let detail =
                    format!("{id} has part in migration {}, which waits for the primary", migration.id);
                return Err(reject(RejectionCode::HoldsShards, detail));
            }
        }
        for migration in orphaned {
            let mut shard = self.shard(migration.shard)?;
            // The check above leaves only moves whose target is the primary.
            if self.awaits_primary_report(&migration) {
                self.finish(&mut shard, migration);
            } else {
                self.abort(&mut shard, migration, "a node that has part in it was deleted");
            }
            self.put_shard(shard);
        }
        for (shard, _) in &held {
            let mut row = self.shard(*shard)?;
            row.remove_copy(id);
            self.put_shard(row);
            self.forget_retiring(*shard, id);
        }
        // A node that registers under this name later continues above this incarnation.
        let floor = &mut self.state.head.incarnation_floor;
        *floor = (*floor).max(row.incarnation);
        let has_brought = self.forget_store(id);
        let removed = RemovedStore { node: id.clone(), at_ms: self.log_ms(), has_brought };
        self.remove_node(id);
        self.event("node_deleted", About { node: Some(id), ..About::default() }, format!("{id} was deleted"));
        self.lock_out(id);
        self.remember_removal(&row, removed);
        Ok(())
    }

    /// Records the store of a deleted node. Forgets the expired records, or else the oldest if the table is full.
    fn remember_removal(&mut self, row: &NodeRow, removed: RemovedStore) {
        if self.state.command_version() < REMEMBERS_REMOVALS {
            return;
        }
        let state = &*self.state;
        let stores = &state.tables.removed_stores;
        let expired = stores.iter().filter(|(_, removed)| !state.is_recent(removed));
        let mut forgotten: Vec<String> = expired.map(|(store, _)| store.clone()).collect();
        if forgotten.is_empty() && stores.len() >= MAX_REMOVED_STORES {
            let oldest = stores.iter().min_by_key(|(_, removed)| removed.at_ms);
            forgotten.extend(oldest.map(|(store, _)| store.clone()));
        }
        let tables = &mut self.state.tables;
        self.rows.extend(forgotten.iter().filter_map(|store| tables.removed_stores.delete(store)));
        self.rows.insert(tables.removed_stores.put(row.store_id.clone(), removed));
    }

    /// Sets the rebalance policy.
    pub(super) fn set_policy(
        &mut self,
        policy: &RebalancePolicy,
        if_match: Option<Revision>,
    ) -> Result<Answer, Rejection> {
        check_match(if_match, self.state.policy_revision())?;
        check_policy(policy)?;
        if self.state.policy.policy != *policy {
            let changes = Edit::of_policy(&self.state.policy.policy, policy);
            Arc::make_mut(&mut self.state.policy).policy = policy.clone();
            self.policy_changed = true;
            self.event("policy_changed", About::default(), "the policy was set");
            self.with_changes(changes);
        }
        Ok(Answer::Policy { revision: self.state.policy_revision() })
    }

    /// Pauses or resumes the coordinator's automatic migrations.
    pub(super) fn set_paused(&mut self, paused: bool) {
        if self.state.policy.paused != paused {
            Arc::make_mut(&mut self.state.policy).paused = paused;
            self.policy_changed = true;
            let kind = if paused { "paused" } else { "resumed" };
            self.event(kind, About::default(), format!("automatic migrations are {kind}"));
        }
    }
}

impl Metadata {
    /// Validates a wish for one node.
    pub(super) fn check_wish(&self, row: &NodeRow, wish: Wish) -> Result<(), Rejection> {
        let Wish::Maintain { duration_ms } = wish else { return Ok(()) };
        let is_leaving = matches!(row.intent, Intent::Draining | Intent::Drained);
        if is_leaving && self.command_version() >= DRAIN_OUTLASTS_MAINTENANCE {
            return Err(end_the_drain(&row.id));
        }
        check_duration(duration_ms)
    }

    /// Validates a policy without applying it.
    pub(crate) fn check_policy(policy: &RebalancePolicy) -> Result<(), Rejection> {
        check_policy(policy)
    }
}

/// Validates a policy. Rejects values that would stop all transfers permanently or could never be met, as likely mistakes.
fn check_policy(policy: &RebalancePolicy) -> Result<(), Rejection> {
    const HOW_TO_STOP: &str = "to stop what moves by itself, POST /v1/rebalance/pause; to stop levelling alone, set enabled to false";
    let count = |value: u32| (1..=MAX_AT_ONCE).contains(&value);
    let share = |value: Thousandths| value <= Thousandths::ONE;
    let RebalancePolicy { start_imbalance: start, stop_imbalance: stop, hot_factor, disk_watermark, .. } =
        policy;
    let above = |value: &Thousandths| (Thousandths::ONE..=MAX_IMBALANCE).contains(value);
    let counted = |value: u32| format!("is from 1 to {MAX_AT_ONCE}, not {value}; {HOW_TO_STOP}");
    let shared = |value: Thousandths| format!("is a share, at most 1, not {value}");
    let imbalance_range =
        |value: &Thousandths| format!("is from 1 to {MAX_IMBALANCE}, not {value}; {HOW_TO_STOP}");
    let sound = [
        (count(policy.max_migrations), "max_migrations", counted(policy.max_migrations)),
        (count(policy.max_in_per_node), "max_in_per_node", counted(policy.max_in_per_node)),
        (count(policy.max_out_per_node), "max_out_per_node", counted(policy.max_out_per_node)),
        (above(stop), "stop_imbalance", imbalance_range(stop)),
        (above(start), "start_imbalance", imbalance_range(start)),
        (
            stop <= start,
            "stop_imbalance",
            format!(
                "is {stop}, above start_imbalance, {start}: levelling ends below where it starts; lower the one or raise the other"
            ),
        ),
        (
            share(policy.mass_failure_share),
            "mass_failure_share",
            format!(
                "{}; with 1 rebuilding is held back only when all nodes are gone",
                shared(policy.mass_failure_share)
            ),
        ),
        (
            share(*disk_watermark) && disk_watermark.0 > 0,
            "disk_watermark",
            format!(
                "is above 0 and at most 1, not {disk_watermark}; to fill no node any further, give nodes less capacity"
            ),
        ),
        (*hot_factor >= Thousandths::ONE, "hot_factor", format!("is at least 1, the mean, not {hot_factor}")),
        (
            policy.phase_timeout_ms > 0,
            "phase_timeout_ms",
            "is at least 1: with 0 every migration would be aborted at once".to_owned(),
        ),
    ];
    match sound.iter().find(|(is_sound, ..)| !is_sound) {
        Some((_, field, why)) => Err(reject(RejectionCode::Invalid, format!("field `{field}` {why}"))),
        None => Ok(()),
    }
}

/// Validates the duration of a maintenance.
fn check_duration(duration_ms: u64) -> Result<(), Rejection> {
    if (1..=MAX_MAINTENANCE_MS).contains(&duration_ms) {
        return Ok(());
    }
    let detail = format!(
        "field `duration_ms` is from 1 to {MAX_MAINTENANCE_MS} (30 days), not {duration_ms}; to end a maintenance, DELETE it; \
         a node that stays away for longer is drained"
    );
    Err(reject(RejectionCode::Invalid, detail))
}

impl crate::engine::metadata::state::Metadata {
    /// Creates the shards of a newly bootstrapped cluster.
    pub(in crate::engine::metadata) fn add_unassigned_shards(&mut self, founded: &Founded) {
        for id in (0..founded.settings.num_shards).map(ShardId) {
            self.add_shard(
                CollectionId::DEFAULT,
                ShardRow { revision: founded.revision, ..ShardRow::unassigned(id) },
            );
        }
    }
}
