//! Applies the command that adds Raft elections and membership changes to the cluster's event log.

use std::sync::Arc;

use super::tx::{About, Tx, cut};
use crate::metadata::members::{MemberChange, MemberEvent, MembersRow, RecordMembers};
use crate::metadata::rows::RowKey;

impl Tx<'_> {
    pub(super) fn record_members(&mut self, command: &RecordMembers) {
        let actor = cut(self.actor.to_owned());
        let (row, events) = MembersRow::after(self.state.members(), command, &actor, self.now_ms());
        if events.is_empty() && command.requested.is_empty() {
            return;
        }
        Arc::make_mut(&mut self.state.policy).members = Some(Arc::new(row));
        // The row is stored again. The policy in it keeps its revision, which is its ETag.
        self.secured.insert(RowKey::Policy);
        for MemberEvent { kind, node, detail, actor, changes } in events {
            self.event(kind, About { node: Some(&node), ..About::default() }, detail);
            self.with_changes(changes);
            if let Some(event) = self.events.last_mut() {
                event.row.actor = actor;
            }
        }
        if !command.requested.is_empty() {
            let requested: Vec<String> = command.requested.iter().map(MemberChange::describe).collect();
            self.event("member_change_requested", About::default(), requested.join(", "));
        }
    }
}
