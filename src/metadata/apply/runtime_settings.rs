//! Applies an operator's change of the run-time settings, and gives a new cluster its defaults.

use std::sync::Arc;

use ruvector_cluster_protocol::wire::{Intent, MigrationKind, WithoutQuorum};

use super::tx::{About, Tx};
use super::{check_match, reject};
use crate::metadata::events::Edit;
use crate::metadata::migration::MigrationRow;
use crate::metadata::node::NodeRow;
use crate::metadata::outcome::{Answer, Rejection, RejectionCode};
use crate::metadata::rows::RowKey;
use crate::metadata::runtime_settings::{KNOWS_SETTINGS, ReplicationRow, SettingsCommand, SettingsRow};
use crate::metadata::settings::Settings;
use crate::metadata::shard::ShardRow;

impl Tx<'_> {
    pub(super) fn change_settings(&mut self, command: &SettingsCommand) -> Result<Answer, Rejection> {
        let (without_quorum, factor, splits, if_match) = match *command {
            SettingsCommand::SetWithoutQuorum { value, if_match } => {
                (Some(value), None, Default::default(), if_match)
            }
            SettingsCommand::Set { without_quorum, replication_factor, splits, if_match } => {
                (without_quorum, replication_factor, splits, if_match)
            }
        };
        check_match(if_match, self.state.settings_revision())?;
        if let Some(factor) = factor.filter(|factor| *factor != self.state.replication_setting()) {
            self.check_replication_factor(factor)?;
            self.set_replication_factor(factor);
        }
        if let Some(value) = without_quorum {
            self.set_without_quorum(value);
        }
        self.set_split_policy(splits);
        Ok(Answer::Policy { revision: self.state.settings_revision() })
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
        let keeps_copies = |node: &&NodeRow| {
            !node.is_down()
                && node.capacity.0 > 0
                && matches!(node.intent, Intent::Schedulable | Intent::Maintenance)
        };
        let nodes = self.state.nodes().filter(keeps_copies).count();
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
        Arc::make_mut(&mut self.state.policy).replication =
            Some(ReplicationRow { factor, revision: self.revision });
        self.secured.insert(RowKey::Policy);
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
        migration.kind == MigrationKind::Remove
            && self.state.replication_changed_at().is_some_and(may_be_older)
            && shard.full_copies().any(|node| Some(node) == migration.from.as_ref())
            && shard.full_copies().count() <= self.state.replication_factor()
    }

    fn set_without_quorum(&mut self, value: WithoutQuorum) {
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
        let serve_ended_ms = (self.state.without_quorum() == WithoutQuorum::Serve).then(|| self.now_ms());
        let row = SettingsRow { without_quorum, serve_ended_ms, revision: self.revision };
        Arc::make_mut(&mut self.state.policy).settings = Some(row);
        // The policy in the same row keeps its revision, and the planner does not run again.
        self.secured.insert(RowKey::Policy);
    }
}
