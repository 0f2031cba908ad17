//! Applies an operator's change of the run-time settings, and gives a new cluster its defaults.

use std::sync::Arc;

use ruvector_cluster_protocol::wire::WithoutQuorum;

use super::check_match;
use super::tx::{About, Tx};
use crate::metadata::events::Edit;
use crate::metadata::outcome::{Answer, Rejection};
use crate::metadata::rows::RowKey;
use crate::metadata::runtime_settings::{KNOWS_SETTINGS, SettingsCommand, SettingsRow};

impl Tx<'_> {
    pub(super) fn change_settings(&mut self, command: &SettingsCommand) -> Result<Answer, Rejection> {
        let SettingsCommand::SetWithoutQuorum { value, if_match } = *command;
        check_match(if_match, self.state.settings_revision())?;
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
        Ok(Answer::Policy { revision: self.state.settings_revision() })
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
