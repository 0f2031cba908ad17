//! Gives the operator the label keys that an edit changes, releases them, and recovers them from a data node after a restore.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;

use super::collections::check_range;
use super::registration::{MAX_NAME_BYTES, check_labels};
use super::tx::{About, Tx};
use super::{MAX_BATCH, bounded, check_match};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::labels::{INHERITED, LabelEdits, Labels, MAX_OWNED, OwnedKeys, set_label};
use crate::engine::metadata::messages::Message;
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::versions::{OWNS_LABELS, RELEASES_LABELS};

impl Tx<'_> {
    pub(super) fn edit_labels(&mut self, all: &BTreeMap<NodeId, LabelEdits>) -> Result<(), Rejection> {
        bounded(all.len(), MAX_BATCH, "nodes")?;
        let mut rows = Vec::with_capacity(all.len());
        for (node, edits) in all {
            rows.push(self.with_edited_labels(node, edits)?);
        }
        for (row, edits) in rows.into_iter().zip(all.values()) {
            let before = self.node_record(&row.id)?;
            let mut owned = self.state.owned_keys(&row.id).clone();
            owned.retain(|key, _| !edits.release.contains(key));
            for key in edits.set.keys() {
                if !is_current(&owned, key) {
                    owned.insert(key.clone(), self.revision);
                }
            }
            if self.put_owned_keys(&row, owned) || row.labels != before.row.labels {
                self.report_edit(&before.row, &row);
                self.put_node(row);
            }
        }
        Ok(())
    }

    /// Checks the edits, and returns the node's new row.
    fn with_edited_labels(&self, node: &NodeId, edits: &LabelEdits) -> Result<NodeRow, Rejection> {
        let mut row = self.node(node)?;
        check_match(edits.if_match, row.revision)?;
        check_range("labels", edits.set.len() as u64, 0, MAX_OWNED as u64)?;
        let owned = self.state.owned_keys(node);
        for key in edits.release.iter().filter(|key| owned.contains_key(*key)) {
            set_label(&mut row.labels, key, self.state.overridden_label(node, key));
        }
        for (key, value) in &edits.set {
            // The key of a removed label is stored too, so it has the same bounds.
            if value.is_none() {
                check_labels(&[(key.clone(), String::new())].into())?;
            }
            set_label(&mut row.labels, key, value.as_ref());
        }
        check_labels(&row.labels)?;
        Ok(row)
    }

    /// Records what a registration declares for the operator's keys. One that declares no label keeps all.
    pub(super) fn note_declared_labels(&mut self, node: &NodeId, declared: &Labels) {
        let owned = self.state.owned_keys(node);
        if declared.is_empty() || owned.is_empty() {
            return;
        }
        let mut overridden = declared.clone();
        overridden.retain(|key, _| owned.contains_key(key));
        self.put_overridden_labels(node, overridden);
    }

    fn put_overridden_labels(&mut self, node: &NodeId, overridden: Labels) {
        if self.state.command_version() >= RELEASES_LABELS {
            let overridden = if overridden.is_empty() { None } else { Some(overridden) };
            self.edit_facts(node, |facts| facts.overridden_labels = overridden);
        }
    }

    /// Returns the node's own values of the keys in `owned`. The state must not have the edit yet.
    fn own_values(&self, node: &NodeId, owned: &OwnedKeys) -> Labels {
        let mut values = Labels::new();
        for key in owned.keys() {
            let value = if self.state.owned_keys(node).contains_key(key) {
                self.state.overridden_label(node, key)
            } else {
                self.state.node(node).and_then(|row| row.labels.get(key))
            };
            set_label(&mut values, key, value);
        }
        values
    }

    /// Records the keys whose values differ. Allocates nothing if the operator owns them already.
    pub(super) fn own_changed_labels(&mut self, before: &NodeRow, now: &NodeRow) {
        if self.state.command_version() < OWNS_LABELS {
            return;
        }
        let owned = self.state.owned_keys(&now.id);
        let is_taken =
            |key: &&String| !is_current(owned, key) && before.labels.get(*key) != now.labels.get(*key);
        let taken: Vec<&String> = before.labels.keys().chain(now.labels.keys()).filter(is_taken).collect();
        if !taken.is_empty() {
            let mut owned = owned.clone();
            owned.extend(taken.into_iter().map(|key| (key.clone(), self.revision)));
            self.put_owned_keys(now, owned);
        }
    }

    /// Repeats the edits that a data node has stored. An edit since the restore is newer, and stays.
    pub(super) fn restore_labels(
        &mut self,
        node: &NodeId,
        values: &BTreeMap<String, Option<String>>,
    ) -> Result<(), Rejection> {
        let before = self.node(node)?;
        let mut row = before.clone();
        let mut owned = self.state.owned_keys(node).clone();
        // A key of the backup that the data node no longer has was released since.
        if self.state.command_version() >= RELEASES_LABELS {
            for (key, since) in self.state.owned_keys(node) {
                if *since == INHERITED && !values.contains_key(key) {
                    set_label(&mut row.labels, key, self.state.overridden_label(node, key));
                    owned.remove(key);
                }
            }
        }
        for (key, value) in values.iter().take(MAX_OWNED) {
            if key.len() <= MAX_NAME_BYTES && !is_current(&owned, key) {
                set_label(&mut row.labels, key, value.as_ref());
                owned.insert(key.clone(), INHERITED);
            }
        }
        check_labels(&row.labels)?;
        if self.put_owned_keys(&row, owned) || row.labels != before.labels {
            let about = About { node: Some(node), ..About::default() };
            self.emit(about, Message::LabelsRestored { node: node.clone() });
            self.with_changes(Edit::of_node(&before, &row));
            self.put_node(row);
        }
        Ok(())
    }

    /// Returns whether the keys have changed. Above the limit, the oldest keys of removed labels are forgotten. Call it
    /// before `node` is stored.
    fn put_owned_keys(&mut self, node: &NodeRow, mut owned: OwnedKeys) -> bool {
        while owned.len() > MAX_OWNED {
            let removed = owned.iter().filter(|(key, _)| !node.labels.contains_key(*key));
            let Some(oldest) = removed.min_by_key(|(_, since)| **since).map(|(key, _)| key.clone()) else {
                break;
            };
            owned.remove(&oldest);
        }
        let has_changed = owned != *self.state.owned_keys(&node.id);
        if has_changed {
            let overridden = self.own_values(&node.id, &owned);
            self.put_overridden_labels(&node.id, overridden);
            self.edit_facts(&node.id, |facts| facts.owned_labels = Some(owned));
        }
        has_changed
    }
}

/// Whether the key was edited in this cluster, as opposed to one that it was restored from.
fn is_current(owned: &OwnedKeys, key: &str) -> bool {
    owned.get(key).is_some_and(|since| *since != INHERITED)
}
