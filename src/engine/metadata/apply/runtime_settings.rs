//! Applies an operator's change of the run-time settings, and gives a new cluster its defaults.

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Thousandths};
use ruvector_cluster_protocol::wire::{MigrationKind, MinInSync, WithoutQuorum};

use super::restarts::check_restart_settings;
use super::tx::{About, Tx};
use super::{check_match, reject};
use crate::engine::metadata::balance_window::{BalanceWindow, WindowChange};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::messages::{Message, Reason};
use crate::engine::metadata::migration::MigrationRow;
use crate::engine::metadata::min_in_sync::stored_setting;
use crate::engine::metadata::outcome::{Answer, Rejection, RejectionCode};
use crate::engine::metadata::runtime_settings::{LimitsRow, QuorumRow, ReplicationRow, SettingsCommand};
use crate::engine::metadata::settings::Settings;
use crate::engine::metadata::shard::ShardRow;
use crate::engine::metadata::versions::{KNOWS_SETTINGS, KNOWS_SHARD_MINIMUMS};

impl Tx<'_> {
    pub(super) fn change_settings(&mut self, command: &SettingsCommand) -> Result<Answer, Rejection> {
        let SettingsCommand::Set {
            without_quorum,
            failure_timeout_ms,
            set_aside_slow_nodes,
            restarts,
            replication_factor,
            min_in_sync,
            memory_watermark,
            splits,
            ref balance_window,
            if_match,
        } = *command;
        check_match(if_match, self.state.settings_revision())?;
        check_restart_settings(restarts)?;
        check_window(balance_window.as_ref().and_then(WindowChange::window))?;
        self.check_attached_settings(replication_factor, min_in_sync, splits)?;
        failure_timeout_ms.map_or(Ok(()), |timeout_ms| self.check_timeout(timeout_ms))?;
        let factor = replication_factor.filter(|factor| *factor != self.state.replication_setting());
        let min_in_sync = min_in_sync.unwrap_or(self.state.min_in_sync_setting());
        let limits = LimitsRow {
            min_in_sync: min_in_sync.lowest(),
            is_fixed_at_one: self.state.fixes_at_one(min_in_sync),
            memory_watermark: memory_watermark.unwrap_or(self.state.memory_watermark()),
            revision: self.revision,
        };
        factor.map_or(Ok(()), |factor| self.check_replication_factor(factor))?;
        check_limits(limits, factor.unwrap_or(self.state.replication_setting()))?;
        if let Some(factor) = factor {
            self.set_replication_factor(factor);
        }
        if let Some(value) = without_quorum {
            self.set_without_quorum(value);
        }
        if let Some(timeout_ms) = failure_timeout_ms {
            self.set_timeout(timeout_ms);
        }
        if let Some(is_on) = set_aside_slow_nodes {
            self.allow_setting_aside(is_on);
        }
        if let Some(change) = balance_window {
            self.set_balance_window(change.window());
        }
        self.set_split_policy(splits);
        self.set_limits(limits);
        self.set_restart_settings(restarts);
        self.mirror_default_settings();
        Ok(Answer::Policy { revision: self.state.settings_revision() })
    }

    fn set_balance_window(&mut self, new: Option<&BalanceWindow>) {
        let shown = |window: Option<&BalanceWindow>| {
            window.map_or_else(|| "off".to_owned(), BalanceWindow::to_string)
        };
        let old = shown(self.state.balance_window());
        let Some(edit) = Edit::of("balance_window", Some(old), Some(shown(new))) else { return };
        let revision = self.revision;
        self.edit_settings(|settings| settings.balance_window = Some((new.cloned(), revision)));
        self.emit(About::default(), Message::SettingsChanged);
        self.with_changes([edit]);
    }

    fn set_limits(&mut self, new: LimitsRow) {
        let old = self.shown_minimum(self.state.min_in_sync_setting());
        let minimum = self.shown_minimum(stored_setting(new.min_in_sync, new.is_fixed_at_one));
        let edits = [
            Edit::of("min_in_sync", Some(old), Some(minimum)),
            Edit::of("memory_watermark", Some(self.state.memory_watermark()), Some(new.memory_watermark)),
        ];
        if edits.iter().any(Option::is_some) {
            self.edit_settings(|settings| settings.limits = Some(new));
            self.is_decisive = true;
            self.emit(About::default(), Message::SettingsChanged);
            self.with_changes(edits.into_iter().flatten());
        }
    }

    /// Returns a `min_in_sync` as events store it.
    pub(super) fn shown_minimum(&self, setting: MinInSync) -> MinInSync {
        if self.state.command_version() >= KNOWS_SHARD_MINIMUMS { setting } else { setting.lowest().into() }
    }

    /// Returns whether this command changed `min_in_sync` or `memory_watermark`.
    pub(super) fn changes_limits(&self) -> bool {
        self.state.settings.limits.is_some_and(|row| row.revision == self.revision)
    }

    /// Returns whether `shard` needs its copy on `node` to reach `min_in_sync`, or to survive its primary. A minimum of 1
    /// keeps the rules of earlier command versions.
    pub(super) fn is_needed_for_writes(&self, shard: &ShardRow, node: &NodeId) -> bool {
        let minimum = self.state.min_in_sync_of(shard.id) as usize;
        let live = || shard.in_sync.iter().filter(|member| self.state.is_alive(member));
        shard.relies_on(node)
            || (minimum > 1 && live().any(|member| member == node) && live().count() <= minimum)
    }

    /// Only a higher factor needs enough nodes, so a cluster that has lost nodes can always lower it.
    fn check_replication_factor(&self, factor: u32) -> Result<(), Rejection> {
        // A resume keeps only as many copies as the factor, so a restored cluster may raise it first. Its nodes may be missing.
        let is_higher = factor > self.state.replication_setting();
        if !is_higher {
            self.require_serving()?;
        }
        if let Some(founded) = self.state.founded() {
            let settings = Settings { replication_factor: factor, ..founded.settings.clone() };
            settings.check().map_err(|why| reject(RejectionCode::Invalid, why))?;
        }
        let rules = self.state.collection(CollectionId::DEFAULT).map(|row| row.placement.clone());
        let nodes = self.count_for_factor(CollectionId::DEFAULT, &rules.unwrap_or_default());
        if is_higher && !self.state.is_suspended() && factor as usize > nodes {
            let detail = format!(
                "replication_factor {factor} needs {factor} data nodes that are up, not draining or drained, and have a capacity \
                 above 0, but the cluster has {nodes}"
            );
            return Err(reject(RejectionCode::Invalid, detail));
        }
        Ok(())
    }

    fn set_replication_factor(&mut self, factor: u32) {
        let old = self.state.replication_setting();
        let new = ReplicationRow { factor, revision: self.revision };
        self.edit_settings(|settings| settings.replication = Some(new));
        self.is_decisive = true;
        self.event("settings_changed", About::default(), "the replication factor was changed");
        self.with_changes(Edit::of("replication_factor", Some(old), Some(factor)));
    }

    /// Returns whether this command changed the replication factor.
    pub(super) fn changes_replication(&self) -> bool {
        self.state.replication_changed_at() == Some(self.revision)
    }

    /// Returns whether a queued removal stems from a lower replication factor, and would delete a copy that is wanted again. The
    /// leader may have planned it before the change, and queued it afterwards.
    pub(super) fn is_outdated_removal(&self, shard: &ShardRow, migration: &MigrationRow) -> bool {
        let may_be_older = |changed_at| !migration.by_operator || migration.revision < changed_at;
        let named = self.state.named_collection_of(shard.id);
        migration.kind == MigrationKind::Remove
            && named
                .map_or_else(|| self.state.replication_changed_at(), |row| row.factor_revision)
                .is_some_and(may_be_older)
            && shard.full_copies().any(|node| Some(node) == migration.from.as_ref())
            && shard.full_copies().count() <= self.state.replication_factor_of(shard.id)
    }

    pub(super) fn set_without_quorum(&mut self, value: WithoutQuorum) {
        let old = self.state.without_quorum();
        if value != old || !self.state.is_without_quorum_set() {
            self.store_without_quorum(value);
            // The event's list of changes has the values, but only if they differ.
            let detail = if value == old {
                format!("without_quorum was confirmed as {value}")
            } else {
                "the cluster settings were changed".to_owned()
            };
            self.event("settings_changed", About::default(), detail);
            self.with_changes(Edit::of("without_quorum", Some(old), Some(value)));
        }
    }

    /// Sets `without_quorum` to `serve` if the cluster is new: it has never assigned a shard, and is not restored from a backup.
    /// Runs at bootstrap, and when the command version rises.
    pub(super) fn default_settings(&mut self) {
        let state = &*self.state;
        let is_due = state.command_version() >= KNOWS_SETTINGS && !state.is_without_quorum_set();
        let is_original = state.founded().is_some() && state.restored().is_none();
        if is_due && is_original && state.shards().all(|row| row.primary.is_none()) {
            self.store_without_quorum(WithoutQuorum::Serve);
        }
    }

    fn store_without_quorum(&mut self, without_quorum: WithoutQuorum) {
        let serve_ended_ms = (self.state.without_quorum() == WithoutQuorum::Serve).then(|| self.log_ms());
        let row = QuorumRow { without_quorum, serve_ended_ms, revision: self.revision };
        self.edit_settings(|settings| settings.quorum = Some(row));
    }
}

/// Only the proposer checks that the time zone exists.
fn check_window(window: Option<&BalanceWindow>) -> Result<(), Rejection> {
    if window.is_none_or(BalanceWindow::is_well_formed) {
        return Ok(());
    }
    Err(Reason::MalformedWindow.into())
}

/// `factor` is the replication factor after the command.
fn check_limits(limits: LimitsRow, factor: u32) -> Result<(), Rejection> {
    let LimitsRow { min_in_sync, memory_watermark, .. } = limits;
    let reason = if min_in_sync == 0 {
        Reason::MinInSyncZero { factor }
    } else if min_in_sync > factor {
        Reason::MinInSyncAboveFactor { min_in_sync, factor }
    } else if memory_watermark.0 == 0 || memory_watermark > Thousandths::ONE {
        Reason::MemoryWatermarkOutOfRange { value: memory_watermark }
    } else {
        return Ok(());
    };
    Err(reason.into())
}
