//! Applies the command that adds Raft elections and membership changes to the cluster's event log.

use std::sync::Arc;

use super::tx::{About, Tx, cut};
use crate::engine::metadata::members::{MemberChange, MemberEvent, MembersRow, RecordMembers};

impl Tx<'_> {
    pub(super) fn record_members(&mut self, command: &RecordMembers) {
        let actor = cut(self.actor.to_owned());
        let (row, events) = MembersRow::after(self.state.members(), command, &actor, self.log_ms());
        if events.is_empty() && command.requested.is_empty() {
            return;
        }
        let id = self.state.tables.members.put((), Arc::new(row));
        self.changed(id);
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
