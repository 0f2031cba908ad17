//! Gives the operator the label keys that an edit changes, and recovers them from a data node after a restore.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;

use super::registration::{MAX_NAME_BYTES, check_labels};
use super::tx::{About, Tx};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::labels::{INHERITED, MAX_OWNED, OwnedKeys, set_label};
use crate::engine::metadata::messages::Message;
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::versions::OWNS_LABELS;

impl Tx<'_> {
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

    /// Returns whether the keys have changed. Above the limit, the oldest keys of removed labels are forgotten.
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
            self.edit_facts(&node.id, |facts| facts.owned_labels = Some(owned));
        }
        has_changed
    }
}

/// Whether the key was edited in this cluster, as opposed to one that it was restored from.
fn is_current(owned: &OwnedKeys, key: &str) -> bool {
    owned.get(key).is_some_and(|since| *since != INHERITED)
}
